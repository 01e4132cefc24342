"""MEET handshakes, FORGET, and the decision to run anti-entropy.

Every PONG carries a digest of its sender's state. If the digests keep differing, the two nodes exchange their full
state over TCP, which repairs any loss or partition.
"""

from dataclasses import dataclass
from itertools import islice
from math import inf
from struct import Struct
from typing import Any, NoReturn

from ..detection.cluster_state import Health
from ..model import slot_set
from ..model.config import ClusterConfig
from ..model.errors import Dropped
from ..model.interfaces import Rng
from ..model.member import LEARNER, Address, ClusterNode, NodeRecord, Removal, is_valid_host, unpack_record
from ..model.messages import MEET_PADDED_BYTES, MEET_RECORD_MAX_BYTES, Kind, Message, RumorKind
from ..model.view import ClusterView
from ..ownership.slot_handoff import SlotHandoff
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records
from ..state.registry import Registry
from .merging import Merger
from .removals import Removals
from .replay_protection import ReplayProtection
from .unsharded_databases import UnshardedDatabases

MEET_REPEAT_MS = 250
HANDSHAKES_MAX = 1024
SYNC_INTERVAL_MS = 400
SYNC_INTERVAL_MAX_MS = 2000
SYNC_PER_MEMBER_MS = 10
"""A sync takes O(members) time, so a large cluster has them less often."""
URGENT_SYNC_INTERVAL_MS = 50
"""A claim of fragmented slots may need a sync. Until then, a handoff pauses writes and a failover loses them."""
MISMATCHES_BEFORE_SYNC = 2
"""Digests differ briefly after every change, so a single mismatch starts no sync."""
_INVITER_VIEW = Struct("!20s60pQQ?")
"""The start of a MEET's padding: the ID of the member that the inviter expects to reach, the slots that have an
owner in its cluster, the digest of its unsharded databases or 0, its cluster's ID or 0, and whether it has peers.
"""
_VIEW_RANGES_MAX = 9
"""How many slot ranges are sure to fit. A cluster that serves all slots has one."""


@dataclass(slots=True)
class _Handshake:
    nonce: int
    deadline_ms: float
    repeat_at_ms: float
    answered_by: str = ""
    answered_at_ms: float = 0.0


@dataclass(slots=True)
class _Invitation:
    """A MEET that this node has answered, from a cluster with these assigned slots."""

    inviter_id: str
    slots: int
    deadline_ms: float


class Membership:
    """Adds and removes members, and compares state with peers."""

    def __init__(
        self, config: ClusterConfig, rng: Rng, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry,
        records: Records, health: Health, removals: Removals, merger: Merger,
        replay_protection: ReplayProtection, unsharded_databases: UnshardedDatabases, handoff: SlotHandoff,
    ) -> None:  # fmt: skip
        self._config = config
        self._rng = rng
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._records = records
        self._health = health
        self._removals = removals
        self._merger = merger
        self._replay_protection = replay_protection
        self._unsharded_databases = unsharded_databases
        self._handoff = handoff
        self._myself = view.myself
        self._slot_map = view.slot_map
        self._handshakes: dict[Address, _Handshake] = {}
        self._rejected_nonce: int | None = None
        self._invitation: _Invitation | None = None
        self._mismatches = 0
        self._urgent_peer: ClusterNode | None = None
        self._next_sync_at_ms = self._next_urgent_sync_at_ms = clock.now_ms

    def deadline_ms(self) -> float:
        sync_at_ms = inf if self._urgent_peer is None else self._next_urgent_sync_at_ms
        return min([sync_at_ms, *(handshake.repeat_at_ms for handshake in self._handshakes.values())])

    def tick(self) -> None:
        now_ms = self._clock.now_ms
        if self._urgent_peer is not None:
            self.schedule_sync(self._urgent_peer)
        for address, handshake in list(self._handshakes.items()):
            if self._is_accepted(handshake):
                del self._handshakes[address]
            elif now_ms >= handshake.deadline_ms:
                del self._handshakes[address]
                self._outbox.log(
                    "warning", f"MEET to {address[0]}:{address[1]} timed out. If a node runs there, see its log."
                )
            elif now_ms >= handshake.repeat_at_ms:
                self._send_meet(address, handshake)

    # MEET

    def start_handshake(self, address: Address) -> None:
        """Send MEET to a bus address until it is accepted or times out."""
        if address in self._handshakes or len(self._handshakes) >= HANDSHAKES_MAX:
            return
        now_ms = self._clock.now_ms
        handshake = _Handshake(self._rng.getrandbits(32), now_ms + self._config.meet_timeout_ms, now_ms)
        self._handshakes[address] = handshake
        self._send_meet(address, handshake)

    def _is_accepted(self, handshake: _Handshake) -> bool:
        """Return whether the invited node has started to treat this one as a member."""
        node = self._view.nodes.get(handshake.answered_by)
        return node is not None and node.heard_at_ms > handshake.answered_at_ms

    def _send_meet(self, address: Address, handshake: _Handshake) -> None:
        handshake.repeat_at_ms = self._clock.now_ms + self._clock.retry_delay_ms(MEET_REPEAT_MS, len(self._handshakes))
        record = self._records.introduction()
        padding = self._pack_view(address, handshake).ljust(MEET_PADDED_BYTES - len(record), b"\0")
        self._outbox.send(address, Kind.MEET, (handshake.nonce, address[0], record, padding))

    def _pack_view(self, address: Address, handshake: _Handshake) -> bytes:
        member_id = handshake.answered_by or next((n.id for n in self._view.nodes.values() if n.address == address), "")
        ranges = islice(slot_set.ranges(slot_set.ALL_SLOTS & ~self._slot_map.unassigned), _VIEW_RANGES_MAX)
        assigned = sum(slot_set.range_mask(first, last) for first, last in ranges)
        cluster = self._unsharded_databases.digest, self._view.find_cluster_id(), len(self._view.nodes) > 1
        return _INVITER_VIEW.pack(bytes.fromhex(member_id), slot_set.encode(assigned), *cluster)

    def on_meet(self, sender: ClusterNode | None, message: Message, source: Address) -> None:
        record = unpack_record(message.body[2])
        if (
            record.id != message.sender
            or len(message.body[2]) > MEET_RECORD_MAX_BYTES
            or not is_valid_host(message.body[1])
        ):
            raise Dropped("malformed")
        if message.kind == Kind.MEET:
            self._on_invitation(sender, message, source)
        else:
            self._on_acceptance(message, source)

    def _on_invitation(self, sender: ClusterNode | None, message: Message, source: Address) -> None:
        """Answer a MEET with a challenge. Nothing in it is trusted yet, because it may be a replay."""
        nonce, dialled, packed, padding = message.body
        if len(packed) + len(padding) < MEET_PADDED_BYTES:
            raise Dropped("truncated")
        if not self._config.allow_data_loss:
            self._admit_inviter(sender, message, source)
        known = sender is not None and sender.boot == message.boot
        challenge = 0 if known else self._replay_protection.challenge(message.sender, met_at=dialled).nonce
        self._outbox.send(source, Kind.MEET_PONG, (nonce, source[0], self._records.introduction(), challenge))

    def _admit_inviter(self, sender: ClusterNode | None, message: Message, source: Address) -> None:
        """Raise Dropped unless this node and the inviter may be in one cluster now."""
        padding = message.body[3].ljust(_INVITER_VIEW.size, b"\0")
        expected_id, assigned, unsharded_digest, their_id, has_peers = _INVITER_VIEW.unpack_from(padding)
        our_id = self._view.find_cluster_id()
        if their_id and our_id and their_id != our_id:
            self._reject(message, source, f"its cluster has the ID {their_id:016x}, and this one {our_id:016x}")
        # 1. A member is reset, keeps its node ID, and joins another cluster. 2. The first cluster still knows that ID,
        # and one invites the other. So a node ID shows membership only until a reset, which changes the generation.
        has_same_id, generation = bool(their_id and our_id), unpack_record(message.body[2]).generation
        if sender is not None and (has_same_id or sender.record.generation == generation):
            return
        if expected_id.hex() == self._myself.id and (has_same_id or not self._myself.record.generation):
            return
        slots, earlier, now_ms = slot_set.decode(assigned), self._invitation, self._clock.now_ms
        if conflict := self._find_conflict(slots, unsharded_digest):
            self._reject(message, source, f"its cluster {conflict}, so one side would delete its keys")
        # A group would bring its own mode, removals and voters, and another cluster may be inviting one of its nodes.
        if their_id != our_id and (has_peers if our_id else len(self._view.nodes) > 1):
            self._reject(message, source, "a node that has already met others cannot join an existing cluster")
        # 1. This node answers A. 2. Before it has A's slots, it answers B of another cluster. 3. Both add it, and learn
        # of each other. So B has to repeat its MEET, until this node knows either B or the conflict.
        if earlier and now_ms < earlier.deadline_ms and earlier.inviter_id != message.sender and earlier.slots & slots:
            raise Dropped("unknown_sender")
        if slots:
            self._invitation = _Invitation(message.sender, slots, now_ms + self._config.meet_timeout_ms)

    def _reject(self, message: Message, source: Address, reason: str) -> NoReturn:
        if (nonce := message.body[0]) != self._rejected_nonce:
            self._rejected_nonce = nonce
            self._outbox.log(
                "warning",
                f"Rejected MEET from {message.sender} at {source[0]}: {reason}. Use CLUSTER RESET on the node that is "
                "to join, or CONFIG SET cluster-allow-data-loss yes on this node.",
            )
        raise Dropped("unknown_sender")

    def _find_conflict(self, theirs: int, unsharded_digest: int) -> str:
        """Return why this cluster cannot merge with one that has assigned the slots `theirs`, or ""."""
        ours = slot_set.ALL_SLOTS & ~self._slot_map.unassigned
        if theirs & ours:
            return "has assigned slots that are assigned here too"
        if theirs and ours and len({unsharded_digest, self._unsharded_databases.digest} - {0}) == 2:
            return "has a different cluster-unsharded-databases"
        return ""

    def _on_acceptance(self, message: Message, source: Address) -> None:
        nonce, my_ip, packed, challenge = message.body
        ours = [address for address, handshake in self._handshakes.items() if handshake.nonce == nonce]
        if not ours:
            raise Dropped("unknown_sender")
        self._records.observe_epoch(message.epoch)
        record = self._records.unpack(packed)
        if challenge:
            handshake = self._handshakes[ours[0]]
            handshake.answered_by, handshake.answered_at_ms = record.id, self._clock.now_ms
        else:
            del self._handshakes[ours[0]]
        self._welcome(record.id, my_ip)
        self._merger.merge(record)
        node = self._view.nodes[record.id]
        self._replay_protection.mark_verified(node, message, source)
        if challenge:
            self._replay_protection.answer(challenge, source)
        self._next_sync_at_ms = self._clock.now_ms
        self.schedule_sync(node)
        self._outbox.persist()

    def on_proof(self, sender: ClusterNode | None, message: Message, source: Address) -> None:
        """Accept a new process or member that has answered its challenge."""
        challenge = self._replay_protection.take_challenge(message)
        self._records.observe_epoch(message.epoch)
        if challenge.met_at:
            self._welcome(message.sender, challenge.met_at)
        for rumor in message.rumors:
            if rumor[0] == RumorKind.RECORD:
                record = self._records.unpack(rumor[1])
                if record.id == message.sender and (sender or challenge.met_at or self._is_of_this_cluster(record)):
                    self._merger.merge(record)
        node = self._view.nodes.get(message.sender)
        if node is None:
            return
        self._replay_protection.mark_verified(node, message, source)
        if challenge.peer_nonce:
            self._replay_protection.answer(challenge.peer_nonce, source)
        if sender is None:
            self._outbox.announce(node, origin=True)
            self._outbox.persist()

    def _is_of_this_cluster(self, newcomer: NodeRecord) -> bool:
        # 1. This node is reset, and joins another cluster. 2. The first cluster still knows it. 3. A new member of the
        # first cluster introduces itself, and the two clusters merge.
        if cluster_id := self._view.find_cluster_id():
            return newcomer.catalog.origin == cluster_id
        may_have_missed_id = not self._health.confirmed and not self._myself.is_learner
        return not self._myself.record.generation and (not newcomer.catalog.origin or may_have_missed_id)

    def _welcome(self, node_id: str, my_ip: str) -> None:
        """Complete a MEET with the given node, which reached this one at `my_ip`."""
        self._learn_my_ip(my_ip)
        if self._view.is_unassigned():
            self._withdraw_settings()
            self._records.change_self(flags=self._myself.record.flags | LEARNER)
            self._health.require_confirmation()
        self._removals.set_removed(node_id, is_removed=False)
        self._replay_protection.on_join()

    def _withdraw_settings(self) -> None:
        """Keep the cluster-wide settings that this node made while it was alone from overriding a cluster's."""
        self._records.drop_catalog()
        self._removals.clear()
        if self._registry.mode_epoch or self._unsharded_databases.epoch:
            self._outbox.rumors.clear()
            self._registry.withdraw_mode()
            self._unsharded_databases.forget()

    def _learn_my_ip(self, ip: str) -> None:
        """Adopt `ip` as this node's address if it has none."""
        if not self._myself.record.ip and not self._config.announce_ip and ip:
            self._records.change_self(ip=ip)

    # FORGET

    def forget(self, node: ClusterNode) -> None:
        """Remove `node` from the cluster until it is invited again, or turns out to own slots in a later record."""
        void_from = 0 if self._config.allow_data_loss else node.record.version + 1
        self._removals.set_removed(node.id, is_removed=True, void_from=void_from)
        self._drop_removed()

    def on_removal(self, entry: Removal, digest_before: int, sender: ClusterNode) -> None:
        """Apply a REMOVAL rumor, or sync with its sender if their earlier entries differ."""
        if not self._removals.is_new(entry):
            return
        if digest_before == self._removals.digest:
            self._removals.publish(entry, origin=False)
            self._drop_removed()
        else:
            self.schedule_sync(sender)

    def reset(self) -> None:
        """Drop all handshakes and removals, which belong to the cluster that this node is leaving."""
        self._handshakes.clear()
        self._invitation = None
        self._removals.clear()

    def _drop_removed(self) -> None:
        """Drop the members that have been removed, or revoke the removal of one that owns slots in a later record.

        A replica needs its primary's record to take over or to find the successor. Its digest then differs from the
        others', so a later sync completes the removal.
        """
        for node in [node for node in self._view.nodes.values() if self._removals.is_removed(node.id)]:
            if node is self._myself:
                continue
            # 1. A removes its replica B, and crashes before it has told any member. 2. B replaces A, and serves.
            # 3. A returns. If the removal counted, the slots would go back to A, which lacks B's writes.
            if node.owned and 0 < self._removals.entries[node.id].void_from <= node.record.version:
                self._removals.set_removed(node.id, is_removed=False)
                self._outbox.log("warning", f"Node {node.label} owns slots, so its removal is revoked.")
                continue
            if node is self._view.my_primary():
                continue
            for address, handshake in list(self._handshakes.items()):
                if handshake.answered_by == node.id or address == node.address:
                    del self._handshakes[address]  # Otherwise the node would be invited again.
            self._replay_protection.forget(node.id)
            self._merger.remove_node(node)
            self._outbox.persist()
            self._outbox.log("notice", f"Node {node.label} is no longer a member.")

    # Anti-entropy

    def compare_digest(self, sender: ClusterNode, digest: int) -> bool:
        """Return whether `digest` matches the local one, and schedule a sync after repeated mismatches."""
        if digest == self._view.digest:
            self._mismatches = 0
            return True
        self._mismatches += 1
        if self._mismatches >= MISMATCHES_BEFORE_SYNC or not self._health.confirmed:
            self.schedule_sync(sender)
        return False

    def fetch_record(self, subject: ClusterNode | None, sender: ClusterNode) -> None:
        """Sync with the sender of a rumor that announces a record of `subject`, but does not contain it."""
        # 1. B replaces A, and its slots fit into no datagram. 2. A has just synced, and skips this sync.
        # 3. A still reaches a majority, so it acknowledges writes that B never gets.
        if subject is not None and subject.record.shard_id == self._myself.record.shard_id:
            self._urgent_peer = sender
            self._clock.mark_dirty()
        self.schedule_sync(sender)

    def schedule_sync(self, node: ClusterNode) -> None:
        is_urgent = self._urgent_peer is not None or self._handoff.is_in_progress()
        if self._clock.now_ms < (self._next_urgent_sync_at_ms if is_urgent else self._next_sync_at_ms):
            return
        node, self._urgent_peer = self._urgent_peer or node, None
        self._next_urgent_sync_at_ms = self._clock.now_ms + self._clock.retry_delay_ms(URGENT_SYNC_INTERVAL_MS)
        wait_ms = self._clock.retry_delay_ms(max(SYNC_INTERVAL_MS, SYNC_PER_MEMBER_MS * len(self._view.nodes)))
        self._next_sync_at_ms = self._clock.now_ms + min(wait_ms, SYNC_INTERVAL_MAX_MS) * (
            0.75 + self._rng.random() / 2
        )
        self._outbox.stats.syncs += 1
        self._outbox.request_sync(node)

    def summary(self) -> list[tuple[bytes, int, bool, int]]:
        """Return the ID, version, FAIL mark and digest of each member."""
        return [
            (bytes.fromhex(node.id), node.record.version, node.failed, node.digest)
            for node in self._view.nodes.values()
        ]

    def answer_summary(self, theirs: list[Any]) -> tuple[list[Any], list[bytes]]:
        """Compare a peer's summary, and return the records that it lacks and the IDs of those that this node lacks."""
        known = {raw.hex(): (version, failed, digest) for raw, version, failed, digest in theirs}
        wanted = []
        for node_id, (version, failed, digest) in known.items():
            node = self._view.nodes.get(node_id)
            if node is None or (digest != node.digest and (version, failed) >= (node.record.version, node.failed)):
                wanted.append(bytes.fromhex(node_id))
        lacking = []
        for node in self._view.nodes.values():
            version, failed, digest = known.get(node.id, (-1, False, 0))
            if digest != node.digest and (node.record.version, node.failed) >= (version, failed):
                lacking.append((node.record.packed, node.failed))
        return lacking, wanted

    def records(self, wanted: list[bytes]) -> list[tuple[bytes, bool]]:
        """Return the packed record and FAIL mark of each wanted member that is known."""
        nodes = (self._view.nodes.get(raw.hex()) for raw in wanted)
        return [(node.record.packed, node.failed) for node in nodes if node is not None]

    def merge_all(self, epoch: int, records: list[tuple[NodeRecord, bool]], removals: list[Removal]) -> None:
        """Merge the epoch, the records and the removals received in a sync."""
        if epoch > self._view.current_epoch:
            self._view.current_epoch = epoch
            self._outbox.persist_lazily()
        self._removals.merge(removals, is_confirmed=self._health.confirmed)
        for record, failed in records:
            self._merger.merge(record, failed=failed)
        self._drop_removed()
        if self._myself.is_learner:
            self._health.probe_for_confirmation()
