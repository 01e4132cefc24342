"""Carry out what the core decides about this node's role and slots."""

import logging
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol

from pyredis_cluster.gossip.model import effects, slot_set

from ..execution.blocking import Blocking
from ..execution.context import NodeContext
from ..execution.pausing import FOREVER_MS, PausePurpose
from ..replication.replication import Replication
from .bus_report import FailoverTimeline
from .driver import CoreDriver
from .durability import Durability
from .loaded_slots import claim_unassigned, list_unowned_slots
from .local_data import LocalData
from .routing import ClusterRouter

log = logging.getLogger("pyredis")

_DURABILITY_CHANGED = effects.DurabilityChanged()


class SlotMigrations(Protocol):
    """What the core's decisions mean for atomic slot migrations. See `migration.migrations`."""

    def advance_outgoing(self) -> None: ...
    def on_slot_map_changed(self) -> None: ...
    def on_slots_lost(self, slots: Iterable[int]) -> None: ...
    def on_promotion(self) -> None: ...
    def abort_for_role_change(self, reason: str) -> None: ...


@dataclass(eq=False, kw_only=True)
class DataEffects:
    """Handles the effects to which replication, migrations and routing must react in a fixed order."""

    driver: CoreDriver
    context: NodeContext
    blocking: Blocking
    replication: Replication
    data: LocalData
    router: ClusterRouter
    durability: Durability
    migrations: SlotMigrations

    def __post_init__(self) -> None:
        self._core = self.driver.core
        self._config = self.context.config
        self._journal = self.context.journal
        self._keyspace = self.context.keyspace
        self._slots_to_claim: list[int] = []
        self._timeline = FailoverTimeline(self.driver, self._journal)
        self._adopt_unsharded_databases()
        handle = self.driver.handle
        handle(effects.BecomePrimary, lambda effect: self._become_primary())
        handle(effects.BecomeReplica, self._become_replica)
        handle(effects.PauseWrites, self._pause_writes)
        handle(effects.ResumeWrites, lambda effect: self._resume_writes())
        handle(effects.SlotsLost, self._delete_slots)
        handle(effects.SlotMapChanged, lambda effect: self._slot_map_changed())
        handle(effects.EpochReserved, self._on_epoch_reserved)
        handle(effects.KeysCounted, lambda effect: self.blocking.check_conditions())
        handle(effects.StateChanged, lambda effect: self.router.refresh())
        handle(effects.DurabilityChanged, lambda effect: self.migrations.advance_outgoing())
        handle(effects.DropData, self._drop_data)
        handle(effects.UnshardedDatabasesChanged, lambda effect: self._adopt_unsharded_databases())
        self.driver.before_effects.append(self._prepare)
        self.driver.after_effects.append(self._claim_loaded_slots)
        self.replication.on_link_change.append(self._link_changed)
        self.replication.on_replica_lost.append(self._replica_lost)

    def _prepare(self, pending: list[effects.Effect]) -> None:
        self._update_halt()
        # 1. A pauses writes, and votes for B. 2. B wins, but its claim does not reach A. 3. A must not answer reads.
        if self._core.election.pause.is_active and self._core.may_have_unseen_successor():
            self.blocking.read_pauses.add(PausePurpose.FAILOVER)
        if _DURABILITY_CHANGED in pending:
            self.durability.apply()

    def _update_halt(self) -> None:
        """Freeze the data and the journal while this primary cannot commit writes, or may lack some."""
        rule = self.context.expiry_rule
        is_halted = bool(self._core.leadership.halt_reason) or self._core.leadership.is_recovering
        if is_halted != rule.is_halted:
            rule.is_halted = is_halted
            rule.update()
            self._replicate_open_slots()

    # Roles

    def _become_primary(self) -> None:
        if not self.data.has_loaded:
            return  # The load replaces the journal's state, so `on_data_loaded` does this afterwards.
        self.replication.promote()
        self.durability.end_epoch()
        self._replicate_open_slots()
        self.migrations.on_promotion()
        self.router.refresh()
        self._timeline.on_promotion()

    def _become_replica(self, effect: effects.BecomeReplica) -> None:
        self.replication.follow(effect.host, effect.port, effect.node_id)
        self.migrations.abort_for_role_change("this node is a replica now")
        self.router.refresh()
        self._timeline.cancel()
        self._resume_writes()

    def _pause_writes(self, effect: effects.PauseWrites) -> None:
        self.migrations.abort_for_role_change("a manual failover has started")
        until_ms = FOREVER_MS if effect.is_final else int(effect.until_ms)
        self.blocking.pause(PausePurpose.FAILOVER, until_ms, writes_only=True)

    def _resume_writes(self) -> None:
        self.blocking.unpause(PausePurpose.FAILOVER)

    # Slots

    def _on_epoch_reserved(self, effect: effects.EpochReserved) -> None:
        self.migrations.advance_outgoing()
        self.blocking.check_conditions()

    def _slot_map_changed(self) -> None:
        self.router.refresh()
        self._replicate_open_slots()
        self.migrations.on_slot_map_changed()

    def _replicate_open_slots(self) -> None:
        is_primary = self._core.myself.is_primary and not self.context.state.is_replica
        if self.data.has_loaded and is_primary and not self._core.leadership.is_recovering:
            for entry in self._journal.open_slots.update(self._core.slot_map.open_slots()):
                self._journal.append_control(entry)

    def _delete_slots(self, effect: effects.SlotsLost) -> None:
        """Delete the keys of lost slots here and on the replicas (Redis: delKeysInSlot)."""
        self.durability.journal_slots(effect.slots)
        self.migrations.on_slots_lost([*slot_set.slots_of(effect.slots)])

    def _adopt_unsharded_databases(self) -> None:
        """Replace the configured `cluster-unsharded-databases` with the cluster's."""
        unsharded = tuple(slot_set.slots_of(self._core.unsharded_databases.databases))
        self._config.cluster_unsharded_databases = unsharded
        changed = self._keyspace.set_unsharded(frozenset(unsharded))
        for database in changed:
            database.served = self.router.served_in(database)
        if any(database.size for database in changed):
            log.warning(
                "The cluster has another cluster-unsharded-databases, so some keys are now in the wrong "
                "slots. This node sets its data aside. Run `pyredis-cluster check` to find the copy."
            )
            self.durability.set_data_aside()
        if changed:
            self.router.refresh()

    def _drop_data(self, effect: effects.DropData) -> None:
        self._keyspace.flush()
        self._journal.epoch.clear()
        self._journal.append(0, [b"FLUSHALL"])  # Otherwise a restart would bring the keys back.
        self.replication.persistence.on_flushall()
        self.replication.persistence.finish_flush()

    # Inputs to the core

    def _link_changed(self) -> None:
        with self.driver.changing() as core:
            if self.replication.link_up:
                core.copies.on_synced()
            elif core.myself.primary_id:
                core.on_link_lost(core.myself.primary_id, self.driver.now_ms())

    def _replica_lost(self) -> None:
        if self._core.is_serving() and self.driver.can_take_input:
            with self.driver.changing() as core:
                core.on_replica_lost(self.driver.now_ms())

    def record_aof(self) -> None:
        """Let nodes.conf say whether this node's next start should find an AOF."""
        had_aof = self._core.copies.has_aof
        has_aof = self.replication.append_only.is_on or (had_aof and self._config.appendonly)
        if has_aof != had_aof and self.data.has_loaded and self.driver.can_take_input:
            with self.driver.changing() as core:
                core.copies.on_aof_changed(has_aof=has_aof)

    def on_data_loaded(self) -> None:
        self.data.has_loaded = True
        core = self._core
        self.durability.on_files_loaded()
        core.on_data_loaded(
            self.driver.now_ms(), is_from_journal=self._config.appendonly and not self.data.is_damaged()
        )
        if core.myself.is_primary:
            if self.context.state.is_replica:
                self._become_primary()
            else:
                self.durability.end_epoch()
            unowned = list_unowned_slots(core, self._keyspace)
            self.migrations.on_slots_lost(unowned)
            self._slots_to_claim = [slot for slot in unowned if core.slot_map.owners[slot] is None]
        self.driver.apply_effects()
        self.record_aof()

    def _claim_loaded_slots(self) -> None:
        if self._slots_to_claim and self._core.health.confirmed:
            slots, self._slots_to_claim = self._slots_to_claim, []
            with self.driver.changing() as core:
                claim_unassigned(core, filter(self._keyspace.count_in_slot, slots))
