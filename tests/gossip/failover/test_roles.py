"""Role changes after slots have changed owner, and the validity of a replica's data."""

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.deltas import record_rumor
from pyredis_cluster.gossip.model.effects import BecomeReplica, Send
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.position import LEADING

from tests.support.cores import Bench, of_type, record

KEPT, MOVED = slot_set.mask_of(range(100)), slot_set.mask_of(range(100, 120))


def test_returning_primary_follows_its_own_shard_despite_a_concurrent_reshard() -> None:
    """It died during a reshard, so its replica has some of its slots and the target has the rest."""
    successor = record(2, version=9, slots=KEPT, config_epoch=8, shard_id="1" * 40)
    target = record(3, version=9, slots=MOVED, config_epoch=9)
    for first, last in ((successor, target), (target, successor)):
        replica = record(2, primary_id="1" * 40, shard_id="1" * 40)
        bench = Bench(record(1, version=1, slots=KEPT | MOVED, config_epoch=4), replica, record(3))
        bench.core.merge(first)
        bench.core.merge(last)
        assert of_type(bench.effects(), BecomeReplica) == [BecomeReplica("2" * 40, "10.0.0.2", 7000)]


def test_primary_follows_the_new_owner_of_its_last_slots() -> None:
    bench = Bench(record(1, slots=MOVED, config_epoch=4), record(3))
    bench.core.merge(record(3, version=9, slots=MOVED, config_epoch=9))
    assert of_type(bench.effects(), BecomeReplica) == [BecomeReplica("3" * 40, "10.0.0.3", 7000)]


def replica() -> Bench:
    return Bench(record(2, primary_id="1" * 40, shard_id="1" * 40), record(1, slots=KEPT, config_epoch=4))


def test_replica_follows_the_new_owner_of_its_primarys_last_slots() -> None:
    bench = replica()
    bench.core.merge(record(3, slots=KEPT | MOVED, config_epoch=9))
    assert of_type(bench.effects(), BecomeReplica)[-1:] == [BecomeReplica("3" * 40, "10.0.0.3", 7000)]


def test_replica_stays_with_a_primary_that_has_no_slots_yet() -> None:
    """During cluster creation, a replica can be attached before it knows its primary's slots."""
    bench = Bench(record(2, primary_id="1" * 40, shard_id="1" * 40), record(1))
    bench.effects()
    bench.core.merge(record(3, slots=MOVED, config_epoch=3))
    assert not of_type(bench.effects(), BecomeReplica)


def test_restarted_replica_follows_the_successor_of_its_dead_primary() -> None:
    """Its nodes.conf already has the new owner, so no slot map change triggers the move."""
    gone = record(1, slots=KEPT, config_epoch=4)
    bench = Bench(record(2, primary_id="1" * 40, shard_id="1" * 40), gone, record(3, slots=KEPT, config_epoch=9))
    bench.core.merge(record(4))
    assert bench.core.myself.primary_id == "3" * 40


def test_replica_can_be_attached_to_a_primary_that_lost_its_slots() -> None:
    """It had followed that primary before, and left when the slots moved."""
    bench = replica()
    bench.core.merge(record(3, slots=KEPT, config_epoch=9))
    bench.core.merge(record(1, version=2, config_epoch=4))
    admin.replicate(bench.core, "1" * 40, has_keys=False, now_ms=bench.core.now_ms)
    bench.core.merge(record(3, version=2, slots=KEPT | MOVED, config_epoch=9))
    assert bench.core.myself.primary_id == "1" * 40


def test_replica_is_a_candidate_only_with_data_of_its_primarys_config_epoch() -> None:
    """Otherwise it may lack slots that the primary has imported."""
    bench = replica()
    bench.core.merge(record(1, version=2, slots=KEPT, config_epoch=9), failed=True)
    assert [copy.node_id for copy in bench.core.election.choice().awaited] == [record(1).id]
    assert bench.core.copies.offset_of(bench.core.myself) == bench.replication.current_offset
    bench.replication.epoch = 9
    assert bench.core.election.choice().winner


def test_epoch_collision_waits_for_the_handoff_to_end() -> None:
    bench = Bench(record(1, slots=KEPT, config_epoch=4), record(3))
    bench.replication.hands_over = True
    bench.core.merge(record(3, version=9, slots=MOVED, config_epoch=4))
    assert bench.core.myself.config_epoch == 4
    bench.replication.hands_over = False
    bench.receive(3, Kind.GOSSIP, epoch=4)
    bench.core.tick(bench.now_ms)
    bench.receive(3, Kind.AUTH_ACK, 5, False)
    bench.core.tick(bench.now_ms)
    assert bench.core.myself.config_epoch == 5


def test_release_of_slots_is_announced_together_with_the_claim() -> None:
    bench = Bench(record(1, slots=KEPT | MOVED, config_epoch=4), record(3), record(4))
    bench.effects()
    bench.core.merge(record(3, version=2, slots=MOVED, config_epoch=9))
    both = {record_rumor(bench.core.nodes[digit * 40]) for digit in "13"}
    assert [set(send.message.rumors) for send in of_type(bench.effects(), Send)] == [both, both]


def test_primary_without_slots_follows_the_leader_of_its_shard_despite_a_later_promotion() -> None:
    leader = record(2, slots=KEPT, config_epoch=4, promotion_epoch=4, shard_id="1" * 40)
    bench = Bench(record(1, config_epoch=9, promotion_epoch=9), leader)
    admin.set_durability(bench.core, is_sync=True, now_ms=bench.now_ms)
    bench.pass_time(200)
    assert bench.core.myself.is_primary
    bench.receive(2, Kind.GOSSIP, flags=LEADING)
    bench.pass_time(200)
    assert bench.core.myself.primary_id == leader.id
