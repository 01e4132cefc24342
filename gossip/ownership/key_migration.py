"""Keep a migration with CLUSTER SETSLOT and MIGRATE from losing keys at its end, or when either side fails over.

The operator's tool moves the keys, and the target then claims the slot under a new epoch. Whichever side loses the slot
deletes the keys that it has left, unless it marks the slot as importing. So the target claims it only once the source
has none, and keeps claiming it until the source has released it.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

from ..detection.cluster_state import Health
from ..model import slot_set
from ..model.effects import KeysCounted, SlotMapChanged
from ..model.interfaces import LocalReplication, OpenSlot, Rng
from ..model.member import ClusterNode
from ..model.messages import Kind, Message
from ..model.slot_map import drop_moves
from ..model.slots import SLOT_COUNT
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox
from .config_epoch import ConfigEpoch
from .slot_handoff import SlotHandoff

ANY_SLOT: Final = SLOT_COUNT
"""Asks for the number of keys in all slots."""
REPEAT_MS: Final = 50.0
QUERY_TIMEOUT_MS: Final = 1000.0


class KeyCount(NamedTuple):
    """Another node's answer about a slot, or about all slots."""

    keys: int
    is_moving_elsewhere: bool
    """Whether the slot is migrating to a third shard, which may have more of its keys."""


@dataclass(slots=True)
class _Query:
    """A request for the number of keys that another node has."""

    nonce: int
    expires_at_ms: float
    repeat_at_ms: float
    answer: KeyCount | None = None


class KeyMigration:
    """Maintains `SlotMap.migrating` and `SlotMap.importing`.

    Attributes:
        imported: The source of each slot that this node has claimed, until the source releases it.
    """

    def __init__(
        self, rng: Rng, replication: LocalReplication, clock: Clock, view: ClusterView, outbox: Outbox, health: Health,
        handoff: SlotHandoff, config_epoch: ConfigEpoch,
    ) -> None:  # fmt: skip
        self._rng = rng
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._health = health
        self._handoff = handoff
        self._config_epoch = config_epoch
        self._myself = view.myself
        self._slot_map = view.slot_map
        self.imported: dict[int, ClusterNode] = {}
        self._queries: dict[tuple[ClusterNode, int], _Query] = {}
        self._unresolved: dict[int, OpenSlot] = {}
        """The open slots in the data that do not fit the slot map, which may come from an old nodes.conf."""

    # Before the claim

    def count_keys_at(self, owner: ClusterNode, slot: int) -> KeyCount | None:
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
            target = self._slot_map.migrating.get(slot)
            is_moving_elsewhere = (
                target is not None and not target.failed and target.record.shard_id != sender.record.shard_id
            )
            self._outbox.send_to(sender, Kind.KEYS_ANSWER, (slot, nonce, keys, is_moving_elsewhere))

    def on_answer(self, sender: ClusterNode, message: Message) -> None:
        slot, nonce, keys, is_moving_elsewhere = message.body
        query = self._queries.get((sender, slot))
        if query is not None and query.nonce == nonce:
            query.answer = KeyCount(keys, is_moving_elsewhere)
            query.expires_at_ms = self._clock.now_ms + QUERY_TIMEOUT_MS
            self._outbox.emit(KeysCounted())

    # After the claim

    def reopen(self, lost: int) -> int:
        """Import again the `lost` slots whose source took a new epoch before it heard of the claim, and return them.

        That happens if the source imports a slot itself or fails over. It no longer has the keys, so they must be kept.
        """
        slot_map, reopened = self._slot_map, 0
        for slot, source in self.imported.items():
            owner = slot_map.owners[slot]
            if lost >> slot & 1 and owner is not None and owner.record.shard_id == source.record.shard_id:
                slot_map.importing[slot] = owner
                reopened |= 1 << slot
        return reopened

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

    def finish_imports(self) -> None:
        """Claim the importing slots whose first claim was overridden, or was made by this node's predecessor."""
        myself = self._myself
        slot_map = self._slot_map
        if self.imported:
            self._forget_released()
        if not slot_map.importing or not self._health.confirmed or self._handoff.is_in_progress():
            return
        shard = self._view.member_index.shard(myself.record.shard_id)
        if any(node.is_primary and node.promotion_epoch > myself.promotion_epoch for node in shard):
            return
        predecessors = [node for node in shard if node.is_primary and node.promotion_epoch < myself.promotion_epoch]
        slots = [slot for slot in slot_map.importing if slot in self.imported or slot_map.owners[slot] in predecessors]
        claimed = slot_set.mask_of(slots)
        if claimed and (epoch := self._config_epoch.request_claim_epoch(claimed)):
            drop_moves(slot_map.importing, claimed)
            self._config_epoch.raise_epoch(epoch, claimed)

    def _forget_released(self) -> None:
        for slot, source in [*self.imported.items()]:
            self.imported[slot] = owner = self._view.current_primary(source)
            # 1. The source overrides the claim, and this node gives the slot up. 2. The source hears of that claim, and
            # releases the slot. 3. The slot would have no owner, unless this node still repeats its claim.
            if slot in self._slot_map.importing and self._slot_map.owners[slot] is None:
                continue
            if owner is self._myself or (owner.is_primary and not owner.record.slots >> slot & 1):
                del self.imported[slot]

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
        for moves in (self._slot_map.migrating, self._slot_map.importing):
            partners = {partner.id: partner for partner in moves.values()}
            successors = {node_id: self._view.current_primary(partner) for node_id, partner in partners.items()}
            for slot, partner in moves.items():
                if successors[partner.id] not in (partner, self._myself):
                    moves[slot] = successors[partner.id]
                    self._outbox.emit(SlotMapChanged())

    def abandon(self) -> None:
        """Forget all migrations."""
        self._slot_map.migrating.clear()
        self._slot_map.importing.clear()
        self.imported.clear()
        self._unresolved.clear()
