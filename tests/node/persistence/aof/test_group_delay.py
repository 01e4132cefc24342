"""An fsync waits for returning writers only where that pays."""

from random import Random

import pytest
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.persistence.aof.group_delay import GroupDelay

FSYNC_US = 2000


def simulate(monkeypatch, *, writers=0, return_us=0, interval_us=0):
    """Return the mean latency of writes, in fsyncs. They come from waiting writers, or at a steady interval."""
    rng, delay, now_us = Random(0), GroupDelay(lambda seconds: None), 0
    monkeypatch.setattr(HOST, "monotonic_ns", lambda: now_us * 1000)
    arrivals = [rng.randrange(FSYNC_US) for _ in range(writers)]
    waiting, syncing, latencies, ends_us = [], [], [], 0
    for now_us in range(0, 1000 * FSYNC_US, 50):
        if interval_us and not now_us % interval_us:
            arrivals.append(now_us)
        waiting += [(each, rng.choice([100] if writers != 1 else [10, 100])) for each in arrivals if each <= now_us]
        arrivals = [each for each in arrivals if each > now_us]
        if syncing and now_us >= ends_us:
            delay.on_fsync(FSYNC_US * 1000, sum(size for _, size in syncing + waiting))
            latencies += [now_us - began_us for began_us, _ in syncing]
            arrivals += [now_us + rng.randint(1, return_us) for _ in syncing if writers]
            syncing = []
        if waiting and not syncing and not delay.is_waiting(sum(size for _, size in waiting)):
            syncing, waiting, ends_us = waiting, [], now_us + FSYNC_US
    return sum(latencies) / len(latencies) / FSYNC_US


@pytest.mark.parametrize(
    ("load", "fsyncs_max"),
    [
        ({"writers": 50, "return_us": 500}, 1.4),  # Without a delay, it is nearly 2.
        ({"writers": 1, "return_us": 500}, 1.03),
        ({"writers": 50, "return_us": 20_000}, 1.55),  # Without a delay, these two take 1.5.
        ({"interval_us": 100}, 1.55),
    ],
    ids=str,
)
def test_delay_joins_returning_writers_and_costs_others_little(monkeypatch, load, fsyncs_max):
    assert 1 <= simulate(monkeypatch, **load) < fsyncs_max
