"""Keep the marks of CLUSTER SETSLOT current, and protect the keys of a slot that moves key by key.

Such a move needs `cluster-migrate-key-by-key`, or was begun by an earlier release. The operator's tool moves the keys,
and the target then claims the slot under a new epoch. Whichever side loses the slot deletes the keys that it has left,
unless it marks the slot as importing. So the target claims the slot only once the source has no keys.
"""

from dataclasses import dataclass
from typing import Final

from ..detection.cluster_state import Health
from ..model.effects import KeysCounted, SlotMapChanged
from ..model.interfaces import LocalReplication, OpenSlot, Rng
from ..model.member import ClusterNode
from ..model.messages import Kind, Message
from ..model.slots import SLOT_COUNT
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox

ANY_SLOT: Final = SLOT_COUNT
"""Asks for the number of keys in all slots."""
REPEAT_MS: Final = 50.0
QUERY_TIMEOUT_MS: Final = 1000.0


@dataclass(slots=True)
class _Query:
    """A request for the number of keys that another node has."""

    nonce: int
    expires_at_ms: float
    repeat_at_ms: float
    answer: int | None = None


class KeyMigration:
    """Maintains `SlotMap.marks`."""

    def __init__(
        self, rng: Rng, replication: LocalReplication, clock: Clock, view: ClusterView, outbox: Outbox, health: Health
    ) -> None:
        self._rng = rng
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._health = health
        self._myself = view.myself
        self._slot_map = view.slot_map
        self._queries: dict[tuple[ClusterNode, int], _Query] = {}
        self._unresolved: dict[int, OpenSlot] = {}
        """The open slots in the data that do not fit the slot map, which may come from an old nodes.conf."""

    # Before the claim

    def count_keys_at(self, owner: ClusterNode, slot: int) -> int | None:
        """Return how many keys `owner` has in a slot or ANY_SLOT, in all databases, or None if it has not answered yet.

        Poll regularly and after `KeysCounted`. Each answer is returned once.
        """
        self._queries = {at: query for at, query in self._queries.items() if self._clock.now_ms < query.expires_at_ms}
        query = self._queries.get((owner, slot))
        if query is None:
            expires_at_ms = self._clock.now_ms + self._clock.stretch_ms(QUERY_TIMEOUT_MS)
            query = _Query(self._rng.getrandbits(32), expires_at_ms, self._clock.now_ms)
            self._queries[owner, slot] = query
        if query.answer is not None:
            del self._queries[owner, slot]
        elif self._clock.now_ms >= query.repeat_at_ms:
            query.repeat_at_ms = self._clock.now_ms + REPEAT_MS
            self._outbox.send_to(owner, Kind.KEYS_REQUEST, (slot, query.nonce))
        return query.answer

    def on_request(self, sender: ClusterNode, message: Message) -> None:
        slot, nonce = message.body
        if not self._replication.loading():
            keys = self._replication.count_keys(slot if slot < ANY_SLOT else None)
            self._outbox.send_to(sender, Kind.KEYS_ANSWER, (slot, nonce, keys, False))

    def on_answer(self, sender: ClusterNode, message: Message) -> None:
        slot, nonce, keys, _ = message.body
        query = self._queries.get((sender, slot))
        if query is not None and query.nonce == nonce:
            query.answer = keys
            query.expires_at_ms = self._clock.now_ms + QUERY_TIMEOUT_MS
            self._outbox.emit(KeysCounted())

    # After the claim

    def keep_unmoved_keys(self, lost: int) -> int:
        """Mark the `lost` slots that were taken halfway through their migration as importing, and return them.

        `redis-cli --cluster fix` forces a slot over to the side with more keys, and moves the rest afterwards. A node
        that has been out of contact keeps nothing, because its successor may have moved the same keys.
        """
        kept = 0
        for slot in self._slot_map.migrating if self._health.ok else ():
            owner = self._slot_map.owners[slot]
            if not lost >> slot & 1 or owner is None or owner.record.shard_id == self._myself.record.shard_id:
                continue
            if self._replication.count_keys(slot):
                self._slot_map.importing[slot] = owner
                kept |= 1 << slot
        return kept

    # Role changes

    def inherit(self) -> None:
        """Continue the migrations that the data records, after a promotion or a restart."""
        open_slots = self._replication.open_slots()
        self._unresolved = {slot: each for slot, each in open_slots.items() if not self._open(slot, each)}

    def finish_inheriting(self) -> None:
        """Try the remaining ones again, now that the slot map is current."""
        while self._unresolved:
            self._open(*self._unresolved.popitem())

    def _open(self, slot: int, mark: OpenSlot) -> bool:
        slot_map = self._slot_map
        owner, partner = slot_map.owners[slot], self._view.nodes.get(mark.node_id)
        if partner is not None:
            partner = self._view.current_primary(partner)
        if mark.is_importing and owner is not self._myself and (source := partner or owner) is not None:
            slot_map.importing[slot] = source
        elif not mark.is_importing and owner is self._myself and partner is not None and partner is not owner:
            slot_map.migrating[slot] = partner
        else:
            return False
        self._outbox.log("notice", f"Slot {slot} is still {'importing' if mark.is_importing else 'migrating'}.")
        self._outbox.emit(SlotMapChanged())
        self._outbox.persist()
        return True

    def follow_failovers(self) -> None:
        """Point migrating and importing slots at the new primary after their peer's shard has failed over."""
        for moves in self._slot_map.marks:
            partners = {partner.id: partner for partner in moves.values()}
            successors = {node_id: self._view.current_primary(partner) for node_id, partner in partners.items()}
            for slot, partner in moves.items():
                if successors[partner.id] not in (partner, self._myself):
                    moves[slot] = successors[partner.id]
                    self._outbox.emit(SlotMapChanged())

    def abandon(self) -> None:
        """Forget all migrations."""
        for moves in self._slot_map.marks:
            moves.clear()
        self._unresolved.clear()
