"""Under faults the cluster recovers, clients see at most an outage, and no key is on two primaries.

A killed primary may lose writes that it had not replicated yet. These are counted but allowed.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest
from pyredis_cluster.chaos.arena import Arena, Injection
from pyredis_cluster.chaos.cpu_load import CpuLoad
from pyredis_cluster.chaos.faults import FAULTS
from pyredis_cluster.chaos.outage import CALM, measure_outages

from tests.cluster.cli.test_cli import run

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("revived")]

# Far above the targets (1 s after a kill, 4 s after a freeze), because other tests share the machine.
KILL_OUTAGE_MAX_S = 6.0
FREEZE_OUTAGE_MAX_S = 10.0
HANDOVER_OUTAGE_MAX_S = 3.0
# The share of a shard's writes that may be unreplicated when its primary dies.
LOST_MAX_PERCENT = 2.0
RATE_PER_S = 500


def count_chaos_keys(arena: Arena) -> int:
    with arena.read() as topology:
        return sum(len(primary.connection.call("KEYS", "chaos:*")) for primary in topology.primaries)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("name", "outage_max_s"),
    [
        ("kill-primary", KILL_OUTAGE_MAX_S),
        ("kill-replica", HANDOVER_OUTAGE_MAX_S),
        ("kill-two", KILL_OUTAGE_MAX_S),
        ("freeze", FREEZE_OUTAGE_MAX_S),
        ("reshard", HANDOVER_OUTAGE_MAX_S),
        ("reshard-kill-source", FREEZE_OUTAGE_MAX_S),
        pytest.param("kill-both", KILL_OUTAGE_MAX_S, marks=pytest.mark.long),
        pytest.param("restart", FREEZE_OUTAGE_MAX_S, marks=pytest.mark.long),
        pytest.param("reshard-kill-target", FREEZE_OUTAGE_MAX_S, marks=pytest.mark.long),
    ],
)
def test_clients_see_only_a_short_outage(arena: Arena, name: str, outage_max_s: float) -> None:
    fault = FAULTS[name]
    outage = next(measure_outages(arena, [fault], 2, RATE_PER_S))
    assert (outage.violations, outage.errors, outage.false_failovers) == ([], [], 0)
    assert outage.writes > 0
    assert outage.outage_ms
    assert max(outage.outage_ms, outage.client_outage_ms, outage.other_outage_ms) < 1000 * outage_max_s
    assert outage.lost <= (0 if fault.is_lossless else outage.writes * LOST_MAX_PERCENT / 100)
    assert count_chaos_keys(arena) == 0


def test_manual_failover_is_counted_and_loses_nothing(arena: Arena) -> None:
    result = run("chaos", "--dir", arena.cluster.directory, "--fault", "failover", "--runs", 1, "--json")
    assert result.exit_code == 0, result.output
    (outage,) = json.loads(result.output)
    assert (outage["failovers"], outage["lost"], outage["errors"]) == (1, 0, [])
    assert outage["client_outage_ms"] < 1000 * HANDOVER_OUTAGE_MAX_S


def test_loss_of_replicated_writes_is_a_violation_even_under_a_lossy_fault(arena: Arena) -> None:
    @contextmanager
    def flush_and_kill(injection: Injection) -> Iterator[None]:
        injection.shards[0].primary.connection.call("FLUSHALL")
        injection.checkpoint()
        with FAULTS["kill-primary"].inject(injection):
            yield

    outage = next(measure_outages(arena, [replace(FAULTS["kill-primary"], inject=flush_and_kill)], 2, RATE_PER_S))
    assert outage.lost >= len(outage.violations) > 0


@pytest.mark.requires("redis-benchmark")
def test_load_without_faults_causes_no_failover(arena: Arena) -> None:
    with CpuLoad() as cpu_load:
        outage = next(measure_outages(arena, [replace(CALM, hold_s=(0.5, 0.5))], 2, RATE_PER_S, cpu_load))
    assert outage.writes > 0
    assert (outage.failovers, outage.lost, outage.errors, outage.violations) == (0, 0, [], [])
