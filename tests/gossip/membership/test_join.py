"""A MEET must not merge two clusters that have the same slots."""

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.config import MEET_TIMEOUT_MIN_MS, ClusterConfig
from pyredis_cluster.gossip.model.effects import Log
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.slot_set import ALL_SLOTS, mask_of, range_mask

from tests.support.cores import Bench, of_type, record

FRAGMENTED = mask_of(range(0, 16384, 2))
LONG_RANGES = sum(range_mask(first, first + 199) for first in range(200, 16000, 400))
SLOT_SETS = [0, 1, range_mask(0, 8191), range_mask(8192, 16383), FRAGMENTED, ALL_SLOTS]


def cluster_of(number: int, slots: int, *, is_replica: bool = False, config: ClusterConfig | None = None) -> Bench:
    """Return a node that owns `slots`, or whose primary does."""
    if not is_replica:
        return Bench(record(number, slots=slots, config_epoch=number), config=config)
    primary = record(number + 4, slots=slots, config_epoch=number)
    return Bench(record(number, primary_id=primary.id, shard_id=primary.shard_id), primary, config=config)


def invitation(inviter: Bench) -> tuple[object, ...]:
    """Run CLUSTER MEET with node 2's address, and return the datagram's body."""
    admin.meet(inviter.core, "10.0.0.2", 7000, None, inviter.now_ms)
    (sent,) = inviter.sent(Kind.MEET)
    return sent.message.body


def is_answered(inviter: Bench, invitee: Bench) -> bool:
    try:
        invitee.receive(1, Kind.MEET, *invitation(inviter))
    except Dropped:
        assert inviter.core.myself.id not in invitee.core.nodes
    return bool(invitee.sent(Kind.MEET_PONG))


@pytest.mark.parametrize("is_replica", [False, True])
def test_meet_is_rejected_if_a_slot_would_have_two_owners(is_replica: bool) -> None:
    for ours in SLOT_SETS:
        for theirs in SLOT_SETS:
            if ours == FRAGMENTED and not theirs & 1:
                continue  # Only the first ranges fit into the datagram.
            inviter, invitee = cluster_of(1, ours, is_replica=is_replica), cluster_of(2, theirs, is_replica=is_replica)
            assert is_answered(inviter, invitee) == (not ours & theirs)


@pytest.mark.parametrize("slots", [FRAGMENTED, LONG_RANGES], ids=["short", "long"])
def test_fragmented_slots_are_never_overstated(slots: int) -> None:
    assert is_answered(cluster_of(1, slots), cluster_of(2, ALL_SLOTS & ~slots))


def test_meet_is_answered_if_either_node_knows_the_other() -> None:
    first, second = record(1, slots=ALL_SLOTS, config_epoch=1), record(2, slots=ALL_SLOTS, config_epoch=2)
    assert is_answered(Bench(first, second), Bench(second))
    assert is_answered(Bench(first), Bench(second, first))


def test_stranger_at_the_address_of_a_member_rejects_the_meet() -> None:
    inviter = Bench(record(1, slots=ALL_SLOTS, config_epoch=1), record(3, ip="10.0.0.2"))
    assert not is_answered(inviter, cluster_of(2, ALL_SLOTS))


@pytest.mark.parametrize("ending", ["timeout", "reset"])
def test_empty_node_answers_one_cluster_at_a_time(ending: str) -> None:
    invitee, rival = cluster_of(2, 0), invitation(cluster_of(3, ALL_SLOTS))
    for _ in range(2):
        assert is_answered(cluster_of(1, ALL_SLOTS), invitee)
        with pytest.raises(Dropped):
            invitee.receive(3, Kind.MEET, *rival)
    if ending == "timeout":
        invitee.pass_time(MEET_TIMEOUT_MIN_MS)
    else:
        admin.reset(invitee.core, hard=False, has_keys=False, now_ms=invitee.now_ms)
    invitee.receive(3, Kind.MEET, *rival)
    assert invitee.sent(Kind.MEET_PONG)


def test_allow_data_loss_permits_the_merge() -> None:
    invitee = cluster_of(2, ALL_SLOTS, config=ClusterConfig(allow_data_loss=True))
    assert is_answered(cluster_of(1, ALL_SLOTS), invitee)


def test_both_nodes_log_a_rejected_meet_once() -> None:
    inviter, invitee = cluster_of(1, ALL_SLOTS), cluster_of(2, ALL_SLOTS)
    body = invitation(inviter)
    for _ in range(3):
        with pytest.raises(Dropped):
            invitee.receive(1, Kind.MEET, *body)
    (rejection,) = of_type(invitee.effects(), Log)
    assert "Rejected MEET" in rejection.text
    inviter.core.tick(inviter.now_ms + MEET_TIMEOUT_MIN_MS)
    (timeout,) = of_type(inviter.effects(), Log)
    assert "MEET to 10.0.0.2:17000 timed out" in timeout.text
