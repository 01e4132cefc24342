"""Whom a node follows when others have taken its slots."""

from __future__ import annotations

from math import inf

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.effects import BecomeReplica
from pyredis_cluster.gossip.model.messages import Kind

from tests.support.cores import Bench, of_type, record

KEPT, MOVED = slot_set.mask_of(range(100)), slot_set.mask_of(range(100, 120))


def test_a_returning_primary_stays_in_its_shard_although_another_shard_took_slots_too() -> None:
    """It was killed in the middle of a reshard: its replica has its place, the reshard's target some slots."""
    successor = record(2, version=9, slots=KEPT, config_epoch=8, shard_id="1" * 40)
    target = record(3, version=9, slots=MOVED, config_epoch=9)
    for first, last in ((successor, target), (target, successor)):
        replica = record(2, primary_id="1" * 40, shard_id="1" * 40)
        bench = Bench(record(1, version=1, slots=KEPT | MOVED, config_epoch=4), replica, record(3))
        bench.core.merge(first)
        bench.core.merge(last)
        assert of_type(bench.effects(), BecomeReplica) == [BecomeReplica("2" * 40, "10.0.0.2", 7000)]


def test_a_primary_that_gave_its_last_slots_to_another_shard_follows_that_one() -> None:
    bench = Bench(record(1, slots=MOVED, config_epoch=4), record(3))
    bench.core.merge(record(3, version=9, slots=MOVED, config_epoch=9))
    assert of_type(bench.effects(), BecomeReplica) == [BecomeReplica("3" * 40, "10.0.0.3", 7000)]


def replica() -> Bench:
    return Bench(record(2, primary_id="1" * 40, shard_id="1" * 40), record(1, slots=KEPT, config_epoch=4))


def test_a_replica_goes_where_its_primarys_last_slots_went() -> None:
    bench = replica()
    bench.core.merge(record(3, slots=KEPT | MOVED, config_epoch=9))
    assert of_type(bench.effects(), BecomeReplica)[-1:] == [BecomeReplica("3" * 40, "10.0.0.3", 7000)]


def test_a_replica_stays_with_a_primary_that_has_no_slots_yet_when_others_claim_theirs() -> None:
    """A cluster is being made: a replica was told whom to follow before it has heard which slots that one got."""
    bench = Bench(record(2, primary_id="1" * 40, shard_id="1" * 40), record(1))
    bench.effects()
    bench.core.merge(record(3, slots=MOVED, config_epoch=3))
    assert not of_type(bench.effects(), BecomeReplica)


def test_a_restarted_replica_of_a_primary_that_is_gone_follows_who_has_its_slots() -> None:
    """Whose they are was on its disk already, so that nothing changes any more."""
    gone = record(1, slots=KEPT, config_epoch=4)
    bench = Bench(record(2, primary_id="1" * 40, shard_id="1" * 40), gone, record(3, slots=KEPT, config_epoch=9))
    bench.core.merge(record(4))
    assert bench.core.myself.primary_id == "3" * 40


def test_a_replica_that_is_told_to_follow_an_emptied_primary_stays_with_it() -> None:
    """It followed that one before, and left when its last slots went."""
    bench = replica()
    bench.core.merge(record(3, slots=KEPT, config_epoch=9))
    bench.core.merge(record(1, version=2, config_epoch=4))
    admin.replicate(bench.core, "1" * 40, has_keys=False, now_ms=bench.core.now_ms)
    bench.core.merge(record(3, version=2, slots=KEPT | MOVED, config_epoch=9))
    assert bench.core.myself.primary_id == "1" * 40


def test_data_from_before_the_primarys_new_epoch_is_stale_but_keeps_its_offset() -> None:
    """It may have been another's replica in between, or been given slots."""
    bench = replica()
    assert bench.core.roles.history() == ("1" * 40, 4)
    bench.replication.synced = False
    bench.core.merge(record(1, version=2, slots=KEPT, config_epoch=9))
    assert bench.core.roles.data_age_ms() == inf
    assert bench.core.roles.offset() == bench.replication.position
    bench.core.roles.on_synced()
    assert bench.core.roles.history() == ("1" * 40, 9)


def test_an_epoch_that_the_replication_stream_told_of_goes_with_the_data_before_it() -> None:
    """The primary died then, and the bus told of the epoch when the link was down."""
    bench = replica()
    bench.core.roles.on_stream_epoch(9)
    assert bench.core.roles.history() == ("1" * 40, 4)
    bench.replication.synced = False
    bench.core.merge(record(1, version=2, slots=KEPT, config_epoch=9))
    assert bench.core.roles.history() == ("1" * 40, 9)
    bench.core.merge(record(1, version=3, slots=KEPT, config_epoch=10))
    assert bench.core.roles.data_age_ms() == inf


def test_data_of_a_primary_that_takes_an_epoch_while_it_feeds_the_replica_go_on_counting() -> None:
    bench = replica()
    bench.core.merge(record(1, version=2, slots=KEPT, config_epoch=9))
    assert bench.core.roles.history() == ("1" * 40, 9)


def test_loaded_data_count_for_the_primary_and_the_epoch_that_they_were_saved_under() -> None:
    bench = replica()
    for epoch, counts in ((3, False), (4, True)):
        bench.core.roles.restore_history("1" * 40, epoch)
        assert (bench.core.roles.data_age_ms() == 0) is counts


def test_a_colliding_epoch_waits_until_slots_have_been_handed_over() -> None:
    bench = Bench(record(1, slots=KEPT, config_epoch=4), record(3))
    bench.replication.hands_over = True
    bench.core.merge(record(3, version=9, slots=MOVED, config_epoch=4))
    assert bench.core.myself.config_epoch == 4
    bench.replication.hands_over = False
    bench.receive(3, Kind.GOSSIP, epoch=4)
    bench.core.tick(bench.now_ms)
    bench.receive(3, Kind.AUTH_ACK, 5)
    bench.core.tick(bench.now_ms)
    assert bench.core.myself.config_epoch == 5
