"""Timeouts follow the delays that a node has seen."""

import pytest
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.state.clock import Clock

from tests.support.cores import Bench, record


@pytest.mark.parametrize(("delay_ms", "expected_ms"), [(5, 3000), (1000, 10_000), (3000, 20_000)])
def test_delay_stretches_timeouts_for_a_while(delay_ms: int, expected_ms: int) -> None:
    clock = Clock(ClusterConfig(), 0)
    clock.record_delay(delay_ms)
    clock.now_ms += 20_000
    clock.record_delay(1)
    assert clock.stretch_ms(3000) == expected_ms
    clock.now_ms += 40_000
    clock.record_delay(1)
    assert clock.stretch_ms(3000) == 3000


@pytest.mark.parametrize(("stall_ms", "counts"), [(1000, True), (3000, False)])
def test_outage_is_no_delay(stall_ms: int, counts: bool) -> None:
    bench = Bench(record(1), record(2))
    bench.core.tick(bench.now_ms + stall_ms)
    assert bool(bench.core.clock.delay_ms) is counts


def test_backoff_doubles_a_timeout_up_to_its_limit() -> None:
    clock = Clock(ClusterConfig(), 0)
    for expected_ms in (6000, 12_000, 20_000, 20_000):
        clock.back_off(3000)
        assert clock.stretch_ms(3000) == expected_ms
