"""The cluster state machine of one node.

Inputs are datagrams, ICMP refusals, ticks and admin commands, each with the driver's time in milliseconds.
`take_effects` returns the resulting actions in order. The core uses no clock, socket or global randomness, so it is
deterministic.

The core builds the components, each from earlier ones, routes inputs to them and runs them in order. None of them
knows the core.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from math import inf
from typing import Any, Final

from .catalog.agreement import CatalogAgreement
from .detection.cluster_state import Health
from .detection.convergence import ConvergenceCheck
from .detection.detector import Detector
from .durability.acceptor import Acceptor
from .durability.claims import ClaimConfirmation
from .durability.followers import Followers
from .durability.leadership import Leadership
from .failover.election import Election
from .failover.handover import Handover
from .failover.manual import FailoverPause
from .failover.replica_migration import ReplicaMigration
from .failover.roles import Roles
from .membership.anti_entropy import SyncExchange
from .membership.apply_update import RumorHandler
from .membership.join import Membership
from .membership.merging import Merger
from .membership.rediscovery import Rediscovery
from .membership.removals import Removals
from .membership.replay_protection import ReplayProtection, new_boot
from .membership.unsharded_databases import UnshardedDatabases
from .model import nodes_conf
from .model.config import ClusterConfig
from .model.effects import Effect, SlotMapChanged
from .model.errors import Dropped
from .model.interfaces import LocalReplication, Rng
from .model.member import NEVER, Address, ClusterNode, NodeRecord, check_step
from .model.messages import EPOCH_FIELDS, Keyring, Kind, Message
from .model.nodes_conf import CatalogVote, SavedState
from .model.position import CANDIDATE, CopyStatus
from .model.protocol import PROTOCOL_VERSION
from .model.view import ClusterView
from .ownership.config_epoch import ConfigEpoch
from .ownership.epoch_reservation import EpochReservation
from .ownership.key_migration import KeyMigration
from .ownership.slot_handoff import SlotHandoff
from .ownership.voting import Voter
from .recovery.copies import Copies
from .state.clock import Clock
from .state.outbox import Outbox
from .state.records import Records
from .state.registry import Registry

LATE_MS: Final = 100
"""A tick that is overdue by more than this means that the process was paused or starved."""
BATCH_MAX: Final = 64
"""The most datagrams that a driver passes in before it takes their effects, and serves its clients."""
_OLD_NODES_CONF: Final = (
    "nodes.conf is older than the data. Until another node has corrected it, this node counts toward a majority only "
    "if all voters agree. If the missing voters are gone, set `cluster-allow-data-loss yes` on the waiting nodes."
)
_PING: Final = int(Kind.PING)
_PONG: Final = int(Kind.PONG)
_GOSSIP: Final = int(Kind.GOSSIP)
_DETECTOR_KINDS: Final = (int(Kind.PING_REQ), int(Kind.REPORT))
"""Message kinds for which the detector marks the core dirty itself, if needed."""
_BUSY: Final = int(Kind.BUSY)
_CHALLENGE: Final = int(Kind.CHALLENGE)
_MEET: Final = int(Kind.MEET)
_MEET_PONG: Final = int(Kind.MEET_PONG)


class ClusterCore:
    """The state machine of one node.

    The data plane reads `slot_map` to route commands, and `health.ok` for `cluster_state`.
    """

    def __init__(
        self,
        config: ClusterConfig,
        myself: NodeRecord,
        rng: Rng,
        now_ms: float,
        replication: LocalReplication,
        saved: SavedState | None = None,
    ) -> None:
        self._is_quiescent = False
        """Whether no election or confirmation is pending, so that a routine PONG can skip the full update."""
        self._is_electing = True
        """Whether an election or a recovery is pending, which the header of any datagram can affect."""
        self.config: Final = config
        self.rng = rng
        self.replication = replication
        self.clock = clock = Clock(config, now_ms)
        self.view = view = ClusterView(replace(myself, boot=new_boot(rng), protocol=PROTOCOL_VERSION))
        self.outbox = outbox = Outbox(rng, clock, view, self._copy_status)
        self.myself, self.nodes, self.failed = view.myself, view.nodes, view.failed
        self.member_index, self.slot_map, self.stats = view.member_index, view.slot_map, outbox.stats
        has_restarted = saved is not None and len(saved.records) != 1

        self.durability = registry = Registry(config, replication, view, outbox, saved, self._on_mode_changed)
        self.records = records = Records(clock, view, outbox, registry)
        self.detector = detector = Detector(config, rng, clock, view, outbox, records)
        if saved is not None:
            self._restore(saved)
        self.health = health = Health(
            config, clock, view, outbox, records, detector, self.start_convergence_check, confirmed=not has_restarted
        )
        self.copies = copies = Copies(
            config, rng, replication, clock, view, outbox, registry, self._may_be_leading,
            has_aof=saved is not None and saved.has_aof,
        )  # fmt: skip

        self.handoff = handoff = SlotHandoff(replication, clock, view, outbox, registry, self.start_convergence_check)
        self.voter = voter = Voter(
            clock, view, outbox, registry, detector, handoff, saved, self._is_standing, restarted=has_restarted
        )
        self.reservation = EpochReservation(rng, clock, view, outbox, handoff, voter)
        self.config_epoch = ConfigEpoch(view, records, handoff, self.reservation)
        self.key_migration = KeyMigration(rng, replication, clock, view, outbox, health)

        self.acceptor = acceptor = Acceptor(view, outbox, registry, voter)
        followers = Followers(config, replication, clock, view, outbox, registry)
        claims = ClaimConfirmation(clock, view, outbox, registry, handoff, voter, self.config_epoch)
        self.leadership = Leadership(
            config, rng, replication, clock, view, outbox, registry, records, health, copies, self.key_migration,
            acceptor, followers, claims, has_restarted=has_restarted,
        )  # fmt: skip

        self.roles = Roles(
            config, replication, clock, view, outbox, records, copies, handoff, self.key_migration, self.leadership,
            self._on_role_changing,
        )  # fmt: skip
        pause = FailoverPause(replication, clock, view, outbox, health, copies, handoff, voter, self.leadership)
        self.election = Election(
            config, rng, replication, clock, view, outbox, registry, detector, health, copies, handoff, voter,
            self.leadership, self.roles, pause,
        )  # fmt: skip
        self.replica_migration = ReplicaMigration(
            config, clock, view, outbox, registry, detector, health, self.copies, self.roles, self.election
        )
        self.handover = Handover(replication, clock, view, detector, health, self.leadership, self.election)

        self.removals = Removals(view, outbox, saved)
        self.merger = Merger(
            clock, view, outbox, registry, records, detector, self.config_epoch, self.roles, self.removals
        )
        self.replay_protection = ReplayProtection(config, rng, clock, view, outbox, records, detector, self.removals)
        self.unsharded_databases = UnshardedDatabases(config, replication, view, outbox, saved)
        self.membership = Membership(
            config, rng, clock, view, outbox, registry, records, health, self.removals, self.merger,
            self.replay_protection, self.unsharded_databases, handoff,
        )  # fmt: skip
        self.rediscovery = Rediscovery(config, clock, view, outbox, records, detector, health)
        self._rumor_handler = RumorHandler(
            view, registry, records, detector, self.merger, self.unsharded_databases, self.membership, self.rediscovery
        )
        catalog_vote = saved.catalog_vote if saved is not None else CatalogVote()
        self.catalog = CatalogAgreement(rng, clock, view, outbox, records, self.removals, catalog_vote)
        self._handlers = self._message_handlers()

        self.slot_map.update(self.myself, self.nodes.values())
        self.handoff.restore_offers(saved.offers if saved is not None else [])
        self.handoff.await_release(self.myself.owned)
        self.outbox.announce(self.myself, origin=True)
        self.roles.follow_primary()
        if myself.slots:
            self.durability.establish()
        self.outbox.persist()

    def _restore(self, saved: SavedState) -> None:
        self.view.current_epoch = saved.current_epoch
        self.view.last_vote_epoch = saved.last_vote_epoch
        for node_id, record in saved.records.items():
            if node_id != self.myself.id:
                node = self.records.add_node(record)
                if node_id in saved.failed:
                    self.detector.set_failed(node, failed=True)
        self.slot_map.restore_moves(saved.migrating, saved.importing, self.nodes)

    # Callbacks, through which a component reaches one that is built on it

    def _copy_status(self) -> CopyStatus:
        status = self.copies.status()
        status.flags |= CANDIDATE if self.election.is_standing else 0
        return status

    def _is_standing(self) -> bool:
        return self.election.is_standing

    def _may_be_leading(self) -> bool:
        return self.leadership.may_be_leading

    def _on_mode_changed(self) -> None:
        self.leadership.reset()

    def _on_role_changing(self) -> None:
        self.election.reset()

    # Inputs

    def receive(self, message: Message, source: Address, now_ms: float) -> None:
        """Handle a decoded datagram.

        Raises:
            Dropped: If the datagram is replayed or malformed, or its sender is not a member.
        """
        self._move_clock(now_ms)
        sender = self.nodes.get(message.sender)
        if sender is self.myself:
            raise Dropped("own")
        kind = message.kind
        self.stats.received[kind] += 1
        if kind in (_MEET, _MEET_PONG):
            self.clock.is_dirty = True
            self.membership.on_meet(sender, message, source)
            return
        if sender is not None and sender.boot == message.boot:
            if kind == _BUSY:
                self.replay_protection.check_fresh_busy(sender, message.sequence)
            else:
                self.replay_protection.check_fresh(sender, message.sequence)
        if kind == _CHALLENGE and sender is not None and self.detector.is_awaiting(sender, message.body[0]):
            self.health.on_disowned(sender)
            return
        if sender is None or sender.boot != message.boot:
            if kind == Kind.PROOF:
                self.clock.is_dirty = True
                self.membership.on_proof(sender, message, source)
                return
            if not self.replay_protection.admit(sender, message, source) or sender is None:
                return
        sender.source = source
        sender.heard_at_ms = self.detector.heard_at_ms = now_ms
        if message.copy is not None and message.sequence == sender.sequence:  # It has not been overtaken.
            sender.copy, sender.copy_at_ms = message.copy, now_ms
        if message.rumors or not self._is_quiescent or message.epoch > self.view.current_epoch:
            self._apply_updates(sender, message)
        if kind == _PING:
            self.outbox.send(source, _PONG, (message.body[0], 0, sender.successor_epoch))
            if sender.suspected or sender.failed:
                self.clock.is_dirty = True
                self.detector.on_ping(sender)
        elif kind == _PONG:
            is_routine = self.detector.on_pong(sender, message)
            if message.body[1]:
                self.replay_protection.answer(message.body[1], source)
            self.voter.successors.on_pong(sender, message)
            if self.membership.compare_digest(sender, message.digest) and is_routine and self._is_quiescent:
                self._plan_tick()
            else:
                self.clock.is_dirty = True
        elif kind != _GOSSIP:
            if kind not in _DETECTOR_KINDS:
                self.clock.is_dirty = True
            if kind in EPOCH_FIELDS:
                check_step(self.view.current_epoch, message.body[EPOCH_FIELDS[kind]])
            self._handlers[kind](sender, message)

    def _apply_updates(self, sender: ClusterNode, message: Message) -> None:
        if self._is_electing:
            self.clock.is_dirty = True  # Otherwise only a real change marks the core dirty.
        self.records.observe_epoch(message.epoch)
        for rumor in message.rumors:
            self._rumor_handler.on_rumor(rumor, sender)
        if message.kind == _PING and sender.contact_at_ms == NEVER and self.myself.is_learner:
            self.clock.is_dirty = True
            self.detector.probe(sender)  # The sender knows this learner, and its PONG will confirm that.

    def _message_handlers(self) -> dict[int, Callable[[ClusterNode, Message], None]]:
        """Return the handler for each message kind that `receive` does not handle itself."""
        return {
            Kind.PING_REQ: self.detector.on_ping_req,
            Kind.RELAY: self.detector.on_relay,
            Kind.REPORT: self.detector.on_report,
            Kind.BUSY: self.detector.on_busy,
            Kind.AUTH_REQUEST: self._on_vote_request,
            Kind.AUTH_ACK: self._on_ack,
            Kind.AUTH_NACK: self._on_nack,
            Kind.EPOCH_REQUEST: self.voter.on_epoch_request,
            Kind.MF_REQUEST: self.election.on_manual_request,
            Kind.MF_START: self.election.pause.on_start,
            Kind.MF_OFFSET: self.election.on_manual_offset,
            Kind.MF_CANCEL: self.election.pause.on_cancel,
            Kind.CHALLENGE: self.replay_protection.on_challenge,
            Kind.PROOF: lambda sender, message: None,
            Kind.PREPARE: self.acceptor.on_prepare,
            Kind.PROMISE: self.leadership.on_promise,
            Kind.SYNC_PROPOSE: self.acceptor.on_propose,
            Kind.SYNC_ACCEPTED: self.leadership.on_accepted,
            Kind.NOMINATE: self.election.on_nomination,
            Kind.CLAIM_REQUEST: self.leadership.claims.on_request,
            Kind.CLAIM_ANSWER: self.leadership.claims.on_answer,
            Kind.LEASE_REQUEST: self.leadership.followers.on_lease_request,
            Kind.LEASE_GRANT: self.leadership.followers.on_lease_grant,
            Kind.KEYS_REQUEST: self.key_migration.on_request,
            Kind.KEYS_ANSWER: self.key_migration.on_answer,
            Kind.CATALOG_REQUEST: self.catalog.on_request,
            Kind.CATALOG_VOTE: self.catalog.on_vote,
        }

    def _on_vote_request(self, sender: ClusterNode, message: Message) -> None:
        self.voter.on_request(sender, message, active_pause=self.election.pause.nonce)

    def _on_ack(self, sender: ClusterNode, message: Message) -> None:
        requester = self.reservation if self.reservation.has_ballot(message.body[0]) else self.election
        requester.on_ack(sender, message)

    def _on_nack(self, sender: ClusterNode, message: Message) -> None:
        requester = self.reservation if self.reservation.has_ballot(message.body[0]) else self.election
        requester.on_nack(sender, message)

    def start_exchange(self, keyring: Keyring, *, initiator: bool) -> SyncExchange:
        """Return this node's side of a new exchange of full state."""
        return SyncExchange(
            self.rng, self.view, self.durability, self.unsharded_databases, self.removals, self.membership,
            self.advance, keyring, initiator=initiator,
        )  # fmt: skip

    def on_refused(self, address: Address, probe: int, now_ms: float) -> None:
        """Handle an ICMP "port unreachable" error that quotes a datagram of this node, with its `Message.probe`."""
        self.advance(now_ms)
        self.detector.on_refused(address, probe, is_isolated=self.health.is_isolated)

    def on_resolved(self, node_id: str, ips: Sequence[str], now_ms: float) -> None:
        """Handle the result of a `Resolve` effect."""
        self.advance(now_ms)
        self.rediscovery.on_resolved(node_id, ips)

    def on_link_lost(self, node_id: str, now_ms: float) -> None:
        """Probe a member at once because the replication link to it broke. That alone is no evidence of failure."""
        self.advance(now_ms)
        self.election.on_link_lost()
        node = self.nodes.get(node_id)
        if node is not None and node is not self.myself:
            self.detector.probe(node)

    def on_replica_lost(self, now_ms: float) -> None:
        """Probe the replicas and the quorum: if a firewall has reset a replica's link, it can stand for election."""
        self.advance(now_ms)
        self.detector.probe_some(self.member_index.replicas_of(self.myself.id))
        self.detector.probe_voters()

    def on_data_loaded(self, now_ms: float, *, is_from_journal: bool) -> None:
        """Handle the end of the initial load. `is_from_journal` means an AOF rather than a snapshot or no data.

        An AOF has the open slots as of its last write. A snapshot may be older than nodes.conf, so both count.
        """
        self.advance(now_ms)
        self.copies.announce()
        if self.copies.has_old_nodes_conf():
            self.outbox.log("warning", _OLD_NODES_CONF)
        if self.myself.is_primary:
            if is_from_journal:
                self.key_migration.abandon()
            self.key_migration.inherit()
            self.outbox.emit(SlotMapChanged())

    def tick(self, now_ms: float) -> None:
        """Run timers. Call this no later than `next_deadline_ms`."""
        self._move_clock(now_ms)
        if not self._is_quiescent or now_ms >= self.clock.update_due_ms:
            self.clock.is_dirty = True
        health = self.health
        self.detector.tick(None if health.confirmed else health.probe_for_confirmation, is_isolated=health.is_isolated)
        self.replica_migration.tick()
        self.handover.tick()
        self.rediscovery.tick()
        self.roles.tick()
        self.config_epoch.tick()
        if self.clock.is_dirty:
            self.membership.tick()
        else:
            self._plan_tick()

    def advance(self, now_ms: float) -> None:
        """Set the time before an input. After a long stall, the node needs to be confirmed again."""
        self.clock.is_dirty = True
        self._move_clock(now_ms)

    def _move_clock(self, now_ms: float) -> None:
        lag_ms = now_ms - self.clock.expected_tick_ms
        self.clock.now_ms = now_ms
        if lag_ms > LATE_MS:
            self.clock.is_dirty = True
            self.clock.expected_tick_ms = now_ms
            absence_max_ms = self.config.node_timeout_ms - self.detector.period_ms()
            if lag_ms < absence_max_ms:
                self.clock.record_delay(lag_ms)
            # A shorter stall is enough if this node was already isolated when it began.
            silent = len(self.detector.silent_for(absence_max_ms))
            is_isolated = silent > 0 and len(self.view.voter_ids()) - silent < self.view.blocking_quorum(0)
            self.detector.shift_clocks(lag_ms)
            if (lag_ms >= absence_max_ms or is_isolated) and len(self.nodes) > 1:
                self.health.require_confirmation()

    def next_deadline_ms(self) -> float:
        """Return when the next tick is due, as of the last `take_effects`."""
        return self.clock.expected_tick_ms

    def _plan_tick(self) -> None:
        """Set the next deadline. It is never in the past, so that a stall is compensated only once."""
        self.clock.expected_tick_ms = max(self.clock.now_ms, min(self.clock.update_due_ms, self.detector.deadline_ms()))

    def take_effects(self) -> list[Effect]:
        """Return the effects of all inputs since the last call, in execution order."""
        if not self.clock.is_dirty:
            return self.outbox.take_routine()
        self.voter.update()
        self.election.tick()
        self.catalog.tick()
        self.update_health()
        halt_reason, was_recovering = self.leadership.halt_reason, self.leadership.is_recovering
        self.leadership.tick()
        if was_recovering or self.leadership.halt_reason != halt_reason:
            self.update_health()
        effects = self.outbox.take_all(self.snapshot)
        idle = self.election.is_idle()
        due_ms = min(
            self.outbox.deadline_ms(), self.catalog.deadline_ms(), inf if idle else self.election.deadline_ms()
        )
        self.clock.update_due_ms = min(
            due_ms, self.membership.deadline_ms(), self.health.deadline_ms(), self.leadership.deadline_ms()
        )
        primary = self.view.my_primary()
        self._is_electing = not idle or self.leadership.is_recovering or (primary is not None and primary.failed)
        self._is_quiescent = self.health.confirmed and not self._is_electing
        self.clock.is_dirty = False
        self._plan_tick()
        return effects

    # Confirmation

    def start_convergence_check(self) -> ConvergenceCheck:
        return ConvergenceCheck(self.config, self.clock, self.view, self.durability, self.detector, self._copy_status)

    def update_health(self) -> None:
        """Confirm this node if possible, and recompute `cluster_state`."""
        if self.health.confirmed and self._may_have_lost_slots():
            self.health.require_confirmation()
        may_vote = self.catalog.has_caught_up or not self.myself.is_learner
        if self.health.check_quorum() and may_vote and self._override_granted_epoch():
            self.confirm()
        leadership = self.leadership
        reason = leadership.recovery_reason() if leadership.is_recovering else leadership.halt_reason
        self.health.update_state(reason, has_caught_up=self.catalog.has_caught_up)

    def _may_have_lost_slots(self) -> bool:
        """Return whether this primary could acknowledge writes that an unannounced claim would undo."""
        return self.may_have_unseen_successor() and not self.election.pause.is_active

    def may_have_unseen_successor(self) -> bool:
        """Return whether another node may have taken this primary's slots without announcing it."""
        return self.voter.granted_epoch > self.myself.config_epoch and self.myself.is_primary

    def _override_granted_epoch(self) -> bool:
        """Take an epoch above `Voter.granted_epoch` if necessary, and return whether this node may be confirmed."""
        if not self._may_have_lost_slots():
            return True
        self.voter.on_confirmed()
        return not self.replication.is_handing_off() and self.config_epoch.renew_epoch()

    def confirm(self) -> None:
        """Trust the local view again, and vote."""
        self.voter.on_confirmed()
        self.health.on_confirmed()

    # CLUSTER NODES and nodes.conf

    def describe(self, node: ClusterNode, wall: Callable[[float], int], *, tls: bool = False) -> str:
        """Return one line of CLUSTER NODES. See `nodes_conf.describe`."""
        return nodes_conf.describe(self.view, node, wall, is_suspect=bool(self.detector.evidence(node)), tls=tls)

    def nodes_text(self, wall: Callable[[float], int], *, tls: bool = False) -> str:
        """Return the reply to CLUSTER NODES."""
        return "".join(self.describe(node, wall, tls=tls) + "\n" for node in self.nodes.values())

    def dump(self) -> str:
        """Return the contents of nodes.conf."""
        return self.snapshot()()

    def snapshot(self) -> Callable[[], str]:
        """Capture the current state, and return a function that renders it as nodes.conf."""
        registry, unsharded = self.durability, self.unsharded_databases
        is_configured = not unsharded.epoch and unsharded.databases == self.config.unsharded_databases
        optional_vars = nodes_conf.render_optional_vars(
            offers=self.handoff.offers(),
            durability=(registry.mode_epoch, registry.is_sync) if registry.mode_epoch else None,
            sync_sets=[*registry.sets.values()],
            promises={shard_id: epoch for shard_id, (epoch, _) in registry.promises.items()},
            offered_epoch=max(self.voter.saved_offer_epoch, self.handoff.offered_epoch(self.myself)),
            successor_votes=self.voter.successors.list_votes(),
            unsharded_databases=None if is_configured else (unsharded.epoch, unsharded.databases),
            removals=[*self.removals.entries.values()],
            catalog_vote=self.catalog.vote,
            has_aof=self.copies.has_aof,
        )
        return nodes_conf.snapshot(self.view, optional_vars)

    # Shortcuts for drivers

    @property
    def now_ms(self) -> float:
        return self.clock.now_ms

    @property
    def current_epoch(self) -> int:
        return self.view.current_epoch

    def my_primary(self) -> ClusterNode | None:
        return self.view.my_primary()

    def is_serving(self) -> bool:
        return self.view.is_serving()

    def merge(self, record: NodeRecord, *, failed: bool = False) -> None:
        self.merger.merge(record, failed=failed)

    def change_self(self, **fields: Any) -> int:
        return self.records.change_self(**fields)
