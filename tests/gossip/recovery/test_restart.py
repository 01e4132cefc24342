"""A restarted primary must not serve, or allow a full sync, while a replica may have more data."""

import pytest
from pyredis_cluster.gossip.model.effects import EpochStarted
from pyredis_cluster.gossip.model.messages import PING_PADDING, Keyring, Kind, decode, encode
from pyredis_cluster.gossip.model.nodes_conf import SavedState
from pyredis_cluster.gossip.model.position import CAN_LEAD, UNHEALTHY
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from tests.support.cores import Bench, of_type, record

PRIMARY = record(1, slots=(1 << SLOT_COUNT) - 1, config_epoch=1)
REPLICA = record(2, primary_id=PRIMARY.id)
VOTER = record(3)


def promise(bench: Bench) -> None:
    bench.receive(3, Kind.PROMISE, bench.core.current_epoch, True, bench.core.current_epoch)


def restart_primary(offset: int, *failed: str) -> Bench:
    records = {one.id: one for one in (PRIMARY, REPLICA, VOTER)}
    bench = Bench(PRIMARY, saved=SavedState(PRIMARY.id, records, set(failed)))
    bench.replication.current_offset = offset
    bench.hear_from(3)
    assert bench.core.health.confirmed
    promise(bench)
    return bench


def run_for(bench: Bench, duration_ms: int) -> None:
    for _ in range(duration_ms // 100):
        bench.pass_time(100)
        bench.hear_from(3)


def assert_yields_to_replica(bench: Bench) -> None:
    bench.effects()
    assert bench.core.leadership.is_recovering
    bench.receive(2, Kind.GOSSIP, offset=100)
    bench.effects()
    assert bench.core.myself.is_behind


def test_empty_primary_waits_for_replica_that_starts_late() -> None:
    bench = restart_primary(0)
    run_for(bench, 10_000)
    assert_yields_to_replica(bench)


def test_empty_primary_waits_only_the_rejoin_delay_for_failed_replica() -> None:
    bench = restart_primary(0, REPLICA.id)
    assert bench.core.leadership.is_recovering
    run_for(bench, 3000)
    assert bench.core.health.ok


def test_primary_with_data_serves_without_silent_replica() -> None:
    bench = restart_primary(50)
    run_for(bench, 3000)
    assert bench.core.health.ok


@pytest.mark.parametrize(
    ("kind", "body"), [(Kind.PONG, (1, 77, 0)), (Kind.CHALLENGE, (77, False)), (Kind.PROOF, (77,))]
)
def test_bare_datagram_does_not_report_an_offset(kind: Kind, body: tuple[int, ...]) -> None:
    bench = restart_primary(0)
    bench.receive(2, kind, *body, flags=None)
    assert_yields_to_replica(bench)


@pytest.mark.parametrize("offset", [0, 50])
def test_primary_waits_for_loading_replica(offset: int, monkeypatch: pytest.MonkeyPatch) -> None:
    bench, replica = restart_primary(offset), Bench(REPLICA, PRIMARY, VOTER)
    replica.replication.current_offset = 0
    monkeypatch.setattr(replica.replication, "loading", lambda: True)
    replica.receive(1, Kind.PING, 1, PING_PADDING)
    (sent,) = replica.sent(Kind.PONG)
    pong = decode(encode(sent.message, Keyring()), Keyring())
    assert pong.copy is not None
    for _ in range(10):
        bench.receive(2, Kind.PONG, *pong.body, flags=pong.copy.flags)
        run_for(bench, 500)
    assert_yields_to_replica(bench)


def test_primary_with_the_best_copy_writes_under_a_new_epoch_and_keeps_its_config_epoch() -> None:
    bench = restart_primary(100)
    bench.receive(2, Kind.GOSSIP, offset=100)
    assert of_type(bench.effects(), EpochStarted) == [EpochStarted(PRIMARY.shard_id, 1, 2, may_drop_tail=False)]
    assert bench.core.health.ok and bench.core.myself.config_epoch == 1


@pytest.mark.parametrize(("offset", "is_nominated"), [(100, False), (101, True)])
def test_unhealthy_replica_is_nominated_only_with_more_data(offset: int, is_nominated: bool) -> None:
    bench = restart_primary(100)
    bench.receive(2, Kind.GOSSIP, offset=offset, flags=CAN_LEAD | UNHEALTHY)
    assert bool(bench.sent(Kind.NOMINATE)) is is_nominated
    assert bench.core.health.ok is not is_nominated


def test_primary_names_the_better_replica_that_cannot_lead() -> None:
    bench = restart_primary(50)
    bench.receive(2, Kind.GOSSIP, offset=100, flags=0)
    run_for(bench, 5000)
    assert [copy.node_id for copy in bench.core.leadership.awaited] == [REPLICA.id]
    assert bench.core.health.reason == "a replica has more data"


def test_leader_wins_a_later_epoch_before_it_overwrites_a_replica_that_outranks_it() -> None:
    bench = restart_primary(100)
    bench.receive(2, Kind.GOSSIP, offset=100, epoch=9)
    bench.effects()
    assert not bench.core.leadership.admit_replica(REPLICA.id, 9)
    run_for(bench, 200)
    promise(bench)
    assert of_type(bench.effects(), EpochStarted) == [EpochStarted(PRIMARY.shard_id, 1, 10, may_drop_tail=False)]
    assert bench.core.leadership.admit_replica(REPLICA.id, 9)
