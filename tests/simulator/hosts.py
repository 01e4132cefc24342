"""A simulated host: a `ClusterCore`, its disk and the position of its data. It mirrors `node.cluster.driver`."""

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Any, Final

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import effects
from pyredis_cluster.gossip.model.effects import Effect, Send
from pyredis_cluster.gossip.model.interfaces import LocalReplication, OpenSlot
from pyredis_cluster.gossip.model.member import Address, NodeRecord, random_id
from pyredis_cluster.gossip.model.messages import Message
from pyredis_cluster.gossip.model.nodes_conf import SavedState, load

from .cpu import Process
from .disk import Dataset, NodesFile
from .prng import Prng
from .replication import Replication

if TYPE_CHECKING:
    from .cluster import Simulation

BUS_PORT = 17000
COMMAND_GAPS_MS: Final = (2.0, 500.0)
"""The range of the log-uniform time between two writes on a host."""
BACKUP_EVERY_MS: Final = 8000.0
"""The mean time between the copies that a fault can roll a disk back to."""


class SimNode(LocalReplication):
    """One host, which applies its core's effects as the real driver does. `core` is None while it is down."""

    def __init__(self, simulation: Simulation, index: int) -> None:
        self.simulation = simulation
        self.index = index
        self.ip = f"10.0.{index >> 8}.{index & 255}"
        self.address: Address = (self.ip, BUS_PORT)
        self.rng = Prng(simulation.rng.getrandbits(64))
        self.id = random_id(self.rng)
        self.nodes_file: NodesFile = NodesFile()
        self.diskless = False
        self.core: ClusterCore | None = None
        self.stopped = False
        self.stopped_at_ms = self.paused_until_ms = 0.0
        self.resumed_at_ms = -inf
        self.due_ms = self.tick_at_ms = inf
        self._deadline_ms = inf
        self.immediate_ticks = 0
        """How many ticks in a row have requested another one immediately."""
        self.clock_offset_ms = self.rng.random() * 1e6
        self.clock_rate = 1.0
        self.gone = False
        """Whether the machine is gone, so that datagrams to it are not even refused."""
        self.cut_off_from: dict[SimNode, float] = {}
        """Until when datagrams to each host are dropped."""
        self.refused_by: dict[SimNode, float] = {}
        """Until when datagrams to each host are refused by a firewall."""
        self.votes: dict[int, Address] = {}
        """The votes that it has sent, by epoch. They survive restarts."""
        self.acks: dict[int, set[str]] = {}
        """The voters whose votes it has received, by epoch."""
        self.took_over_epoch = -1
        """The config epoch that it gained by CLUSTER FAILOVER TAKEOVER, or -1."""
        self.epoch_floor = 0
        """The value below which its current epoch must not fall."""
        self._fail_marks_seen = 0
        self.persisted_vote = 0
        self.backlog: list[tuple[Address, Message]] = []
        """The datagrams that have arrived while the process is paused."""
        self.process = Process()
        self._is_applying = self._has_more_effects = False
        self._handlers = self._effect_handlers()
        self._shard = ""
        self.role_changes = 0
        self.load_ms = 0.0
        """How long it takes to load its data after a start."""
        self._is_loading = False
        self.is_writing = True
        """Whether it has clients that write."""
        self.data = self.backup = Dataset()
        """In memory while the process is up, and otherwise on disk."""
        self._has_journal_file = True
        self._full_disk: Dataset | None = None
        """What the data files had when the disk filled up."""
        self.served = self.held = 0
        """The slots that accept writes, and those that an export has paused."""
        self.writes_paused_until_ms = 0.0
        self._data_rng = Prng(simulation.seed << 16 ^ index)
        """Separate from the core's generator, so that the data model does not change the core's decisions."""
        self.replication = Replication(simulation, self, self._data_rng)
        simulation.at(simulation.now_ms, self._cron)

    # LocalReplication

    def offset(self) -> int:
        return 0 if self._is_loading else self.data.offset

    def count_keys(self, slot: int | None) -> int:
        return 0

    def has_partial_transaction(self) -> bool:
        return self.data.is_partial

    def has_disk_error(self) -> bool:
        return self._full_disk is not None

    def position(self) -> tuple[str, int, int, int]:
        data = Dataset() if self._is_loading else self.data
        return data.shard_id, data.config_epoch, data.epoch, data.offset if data.end_offset < 0 else data.end_offset

    def loading(self) -> bool:
        return self._is_loading

    def in_sync(self) -> bool:
        return self.replication.upstream is not None

    def is_handing_off(self) -> bool:
        return any(move.source is self and move.is_handing_off for move in self.simulation.moves)

    def open_slots(self) -> dict[int, OpenSlot]:
        return {}

    def age_ms(self) -> float:
        return self.replication.age_ms()

    # Process life cycle

    @property
    def running(self) -> bool:
        """Whether the process is up and not paused."""
        return self.core is not None and not self.stopped

    def live_core(self) -> ClusterCore:
        assert self.core is not None, f"{self.index} is down"
        return self.core

    def clock(self) -> float:
        """Return this host's clock, which has its own origin and drift."""
        return self.simulation.now_ms * self.clock_rate + self.clock_offset_ms

    def start(self, saved: SavedState | None = None) -> None:
        """Start the process from `saved` or from its disk. Raises CorruptedConfig."""
        if saved is None and (text := self.nodes_file.text):
            saved = load(text)
        record = saved.records[saved.my_id] if saved else self._fresh_record()
        self.epoch_floor = saved.current_epoch if saved else 0
        self._is_loading = True
        self.core = core = ClusterCore(replace(self.simulation.config), record, self.rng, self.clock(), self, saved)
        self._fail_marks_seen = core.stats.failures
        self.simulation.audits.on_start(self)
        self._deadline_ms = inf
        if self.load_ms:
            self.simulation.at(self.simulation.now_ms + self.load_ms, self._finish_loading, core)
        else:
            self._on_data_loaded(core)
        self.apply()

    def _finish_loading(self, core: ClusterCore) -> None:
        if self.core is core:
            self._on_data_loaded(core)
            self.update()
            self.simulation.relink()

    def _on_data_loaded(self, core: ClusterCore) -> None:
        self._is_loading = False
        core.on_data_loaded(self.clock(), is_from_journal=self._has_journal_file)
        self._has_journal_file = True
        if not core.myself.is_primary:
            return
        if self.replication.following is not None:
            self._become_primary(effects.BecomePrimary(""))
        else:
            self._end_epoch()

    def _cron(self) -> None:
        simulation, rng = self.simulation, self._data_rng
        low, high = simulation.command_gaps_ms
        gap_ms: float = low * (high / low) ** rng.random() if self.replication.following is None else high
        if self.running and not self._is_loading:
            self.write()
            if rng.random() < gap_ms / BACKUP_EVERY_MS and self.live_core().health.ok:
                self.backup = self.saved_data()
                self.nodes_file.back_up()
        if not self.diskless:
            simulation.at(simulation.now_ms + gap_ms, self._cron)

    def _fresh_record(self) -> NodeRecord:
        shard = random_id(self.rng)
        return NodeRecord(self.id, ip=self.ip, port=7000, bus_port=BUS_PORT, shard_id=shard)

    def on_hard_reset(self) -> None:
        """Adopt the core's new ID after CLUSTER RESET HARD."""
        self._change_identity(self.live_core().myself.id)

    def reinstall(self) -> None:
        """Erase the disk, and with it the node's identity."""
        self._change_identity(random_id(self._data_rng))

    def _change_identity(self, node_id: str) -> None:
        self.lose_data()
        self.id, self.nodes_file = node_id, NodesFile()
        self.votes.clear()
        self.acks.clear()
        self.epoch_floor = self.persisted_vote = 0
        self.took_over_epoch = -1

    def shard(self) -> str:
        """Return the ID of its primary, or its own. If the process is down, return the last value."""
        if self.core is not None:
            self._shard = self.core.myself.primary_id or self.id
        return self._shard

    def announce_stop(self) -> None:
        """Do what precedes the final save of a shutdown."""
        core = self.live_core()
        core.advance(self.clock())
        core.outbox.persist()
        core.roles.set_stopped(is_stopped=True)
        self.apply()

    def crash(self) -> None:
        self.shard()
        self.core = None
        self.stopped = False
        self.due_ms = inf
        self.writes_paused_until_ms = 0.0
        self.backlog.clear()
        self.replication.follow(None)
        self.refresh()
        self.data = self.saved_data()

    # Data files

    def saved_data(self) -> Dataset:
        """Return what a restart would load."""
        return self._full_disk or self.data

    def roll_back(self, data: Dataset, *, is_snapshot: bool = True) -> None:
        """Replace the data, but not nodes.conf."""
        self.data = self.backup = data
        self._has_journal_file = not is_snapshot
        if self._full_disk is not None:
            self._full_disk = data

    def lose_data(self) -> None:
        self.roll_back(Dataset())

    def lose_writes(self, count: int) -> None:
        offset = max(0, self.data.offset - count)
        self.roll_back(
            self.data._replace(offset=offset, end_offset=min(offset, self.data.end_offset)), is_snapshot=False
        )

    def set_disk_full(self, is_full: bool) -> None:
        """Make writes to the data files fail, or let them catch up. nodes.conf can still be saved."""
        self._full_disk = self.saved_data() if is_full else None
        self.refresh()

    # Effects

    def update(self) -> None:
        """Let the core react to a change of the data plane."""
        self.live_core().advance(self.clock())
        self.apply()

    def apply(self) -> None:
        """Apply the core's effects until none are left."""
        if self._is_applying:
            self._has_more_effects = True
            return
        self._is_applying = True
        try:
            self._apply()
            while self._has_more_effects:
                self._has_more_effects = False
                self._apply()
        finally:
            self._is_applying = False

    def apply_unless_batching(self) -> None:
        if not self.process.is_batching or self.live_core().outbox.affects_data_plane:
            self.apply()

    def _apply(self) -> None:
        core = self.core
        assert core is not None
        simulation = self.simulation
        pending = core.take_effects()
        if simulation.tap is not None:
            pending = simulation.tap(self, pending)
        for effect in pending:
            if isinstance(effect, Send):
                simulation.transmit(self, effect)
            else:
                self._handlers[effect.__class__](effect)
        if core.stats.failures != self._fail_marks_seen:
            self._fail_marks_seen = core.stats.failures
            self.simulation.audits.on_fail_mark(self)
        if core.current_epoch != self.epoch_floor:
            assert core.current_epoch > self.epoch_floor, f"{self.id}: the current epoch decreased"
            self.epoch_floor = core.current_epoch
        deadline_ms = core.next_deadline_ms()
        if deadline_ms != self._deadline_ms:
            self._deadline_ms = deadline_ms
            self.due_ms = (deadline_ms - self.clock_offset_ms) / self.clock_rate
            if self.due_ms < self.tick_at_ms:
                self.simulation.schedule_tick(self)

    def _effect_handlers(self) -> dict[type[Effect], Callable[[Any], None]]:
        ignore: Callable[[Any], None] = lambda effect: None  # noqa: E731
        return {
            effects.Persist: self._persist,
            effects.Sync: lambda sync: self.simulation.network.synchronise(self, sync),
            effects.BecomePrimary: self._become_primary,
            effects.BecomeReplica: self._become_replica,
            effects.PauseWrites: self._pause_writes,
            effects.ResumeWrites: self._resume_writes,
            effects.StateChanged: self._state_changed,
            effects.SlotMapChanged: lambda effect: self.refresh(),
            effects.DropCatalog: lambda effect: None,
            effects.DropData: lambda effect: self.lose_data(),
            effects.SlotsLost: ignore,
            effects.EpochStarted: self._start_epoch,
            effects.DiscardUncommitted: ignore,
            effects.Resolve: ignore,
            effects.RivalSeen: ignore,
            effects.DurabilityChanged: self._durability_changed,
            effects.UnshardedDatabasesChanged: ignore,
            effects.EpochReserved: ignore,
            effects.KeysCounted: ignore,
            effects.Log: lambda effect: self.simulation.trace_log(self, effect.text),
        }

    def _persist(self, effect: effects.Persist) -> None:
        assert self.core is not None
        self.process.spend_on_full_state(len(self.core.nodes))
        if not self.diskless:
            self.nodes_file.save(effect)
        self.persisted_vote = self.core.view.last_vote_epoch

    def check_vote(self, address: Address, epoch: int) -> None:
        """Check that a vote about to be sent has been saved and is the only one in its epoch."""
        assert self.persisted_vote >= epoch, f"{self.id}: a vote in epoch {epoch} was sent before it was saved"
        voted_for = self.votes.setdefault(epoch, address)
        assert voted_for == address, f"{self.id}: a second vote in epoch {epoch}"

    def check_candidacy(self, epoch: int) -> None:
        """Check this host's vote for itself, if it has cast one."""
        if self.core is not None and self.core.voter.voted_for(epoch) == self.id:
            self.check_vote(self.address, epoch)

    def _state_changed(self, effect: effects.StateChanged) -> None:
        assert self.core is not None
        self.simulation.trace_event(self, "state", "ok" if effect.ok else self.core.health.reason)
        self.refresh()

    # Data plane

    def failover_paused(self) -> bool:
        """Return whether a manual failover has paused writes."""
        return self.clock() < self.writes_paused_until_ms

    def accepts_writes(self) -> bool:
        core = self.core
        if core is None or self.stopped or self._is_loading or self.has_disk_error() or self.failover_paused():
            return False
        return core.myself.is_primary and self.replication.following is None and core.health.ok

    def serves_writes(self) -> bool:
        """Return whether the host accepts writes and has slots."""
        return self.accepts_writes() and bool(self.live_core().myself.owned)

    def is_in_sync(self) -> bool:
        """Return whether this host can commit as a primary, or is in its shard's in-sync set as a replica."""
        core = self.core
        if core is None or not core.durability.is_sync:
            return False
        return core.leadership.can_commit() if core.myself.is_primary else core.durability.is_intact()

    def refresh(self) -> None:
        """Recompute which slots accept writes."""
        before, core = self.served, self.core
        self.served = (
            core.myself.owned & ~core.slot_map.unreleased & ~self.held if core and self.accepts_writes() else 0
        )
        if self.served & ~before:
            self.simulation.audits.on_served(self, self.served & ~before)

    def hold(self, slots: int) -> None:
        """Pause writes to `slots` for a migration."""
        self.held |= slots
        self.refresh()

    def release(self, slots: int) -> None:
        self.held &= ~slots
        self.refresh()

    def _become_primary(self, effect: effects.BecomePrimary) -> None:
        if self._is_loading:
            return
        self.role_changes += 1
        self.replication.follow(None)
        if effect.replaces:
            self.simulation.on_promotion(self, effect.replaces)
        self._end_epoch()
        self.refresh()
        self.simulation.relink()

    def _become_replica(self, effect: effects.BecomeReplica) -> None:
        self.role_changes += 1
        self.writes_paused_until_ms = 0.0
        self.refresh()
        self.simulation.abort_for_role_change(self)
        self.replication.follow((effect.host, effect.node_id))
        self.simulation.relink()

    def _durability_changed(self, effect: effects.DurabilityChanged) -> None:
        self.replication.acknowledge()
        self.refresh()

    def _pause_writes(self, effect: effects.PauseWrites) -> None:
        self.writes_paused_until_ms = effect.until_ms
        self.simulation.abort_for_role_change(self)
        end_ms = (effect.until_ms - self.clock_offset_ms) / self.clock_rate
        self.simulation.at(max(end_ms, self.simulation.now_ms) + 0.01, self.refresh)
        self.refresh()

    def _resume_writes(self, effect: effects.ResumeWrites) -> None:
        self.writes_paused_until_ms = 0.0
        self.refresh()

    # The position

    def write(self) -> None:
        if self.is_writing and self.served and not self.held:
            self._append(self.data)

    def _append(self, data: Dataset) -> None:
        self.data = Dataset(data.shard_id, data.config_epoch, data.epoch, data.offset + 1, data.end_offset)
        self.replication.propagate()

    def _start_epoch(self, effect: effects.EpochStarted) -> None:
        self._append(Dataset(effect.shard_id, effect.config_epoch, effect.epoch, self.data.offset))
        self.live_core().leadership.followers.epoch_offset = self.data.offset
        if not self.live_core().durability.is_sync:
            self.replication.flush()

    def _end_epoch(self) -> None:
        if self.data.shard_id:
            self._append(self.data._replace(end_offset=self.position()[-1]))
