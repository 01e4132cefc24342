"""The slot map depends on the members' records, but not on their order of arrival."""

from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import ClusterNode, NodeRecord
from pyredis_cluster.gossip.model.slot_map import HINT_MAX_MS, SlotMap

from tests.support.cores import record

EPOCH = st.integers(0, 5)
CLAIM = st.tuples(st.integers(1, 4), EPOCH, EPOCH, st.sets(st.integers(0, 7)), st.booleans())


def strongest(records: list[NodeRecord], slot: int) -> str | None:
    claims = [one for one in records if not one.primary_id and one.slots >> slot & 1]
    latest = {one.shard_id: one for one in sorted(claims, key=lambda one: (-one.config_epoch, one.id), reverse=True)}
    return min(latest.values(), key=lambda one: (-one.claim_epoch, -one.config_epoch, one.id)).id if claims else None


@settings(max_examples=300)
@given(st.lists(CLAIM, max_size=30))
def test_each_slot_belongs_to_its_strongest_claimant(claims: list[tuple[int, int, int, set[int], bool]]) -> None:
    nodes = {number: ClusterNode(record(number)) for number in range(1, 5)}
    slot_map = SlotMap(nodes[1])
    for number, epoch, claim_epoch, slots, is_primary in claims:
        node, old = nodes[number], nodes[number].record
        config_epoch = max(epoch, old.config_epoch)
        node.record = record(
            number,
            shard_id=str(number % 2) * 40,
            config_epoch=config_epoch,
            claim_age=config_epoch - max(min(claim_epoch, config_epoch), old.claim_epoch),
            slots=slot_set.mask_of(slots),
            primary_id="" if is_primary else "f" * 40,
        )
        before = [*slot_map.owners]
        changed = slot_map.update(node, nodes.values(), old.slots)
        assert changed == slot_set.mask_of(
            slot for slot, owner in enumerate(slot_map.owners) if owner is not before[slot]
        )
        slot_map.check(nodes.values())
        records = [other.record for other in nodes.values()]
        owners = [owner.id if owner else None for owner in slot_map.owners[:31]]
        assert owners == [strongest(records, slot) for slot in range(31)]


def test_owned_table_is_updated_in_place() -> None:
    myself = ClusterNode(record(1, slots=0b11))
    slot_map = SlotMap(myself)
    owned = slot_map.owned
    slot_map.update(myself, [myself])
    assert owned is slot_map.owned
    assert owned[:3] == b"\x01\x01\x00"


def test_hint_lasts_until_it_is_confirmed_or_expires() -> None:
    myself, other = ClusterNode(record(1)), ClusterNode(record(2, slots=1, config_epoch=3))
    nodes = [myself, other]
    slot_map = SlotMap(myself)
    slot_map.update(other, nodes)
    slot_map.hint(1, myself, 100.0)
    assert slot_map.owners[0] is myself
    assert slot_map.expire_hints(100.0 + HINT_MAX_MS - 1, nodes) == 0
    assert slot_map.expire_hints(100.0 + HINT_MAX_MS, nodes) == 1
    assert slot_map.owners[0] is other


def test_forgotten_node_loses_its_slots_and_migrations() -> None:
    myself, other = ClusterNode(record(1)), ClusterNode(record(2, slots=1))
    slot_map = SlotMap(myself)
    slot_map.update(other, [myself, other])
    slot_map.importing[0] = other
    assert slot_map.forget(other, [myself]) == 1
    assert slot_map.owners[0] is None
    assert not slot_map.importing
