"""The benchmark sections that start their own servers, at minimal scale."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from pyredis_cluster.bench.measure import Load, Repeats, measure
from pyredis_cluster.bench.results import Section
from pyredis_cluster.bench.sections import eviction, memory, operations, reclaiming, stalls
from pyredis_cluster.bench.sections.cluster import PRIMARIES, reshard, running_cluster
from pyredis_cluster.bench.sections.scripts import measure_scripts
from pyredis_cluster.bench.sections.tls import measure_tls
from pyredis_cluster.bench.servers import OURS, Cores, Programs
from pyredis_cluster.bench.site import Scale, Site
from pyredis_cluster.bench.workloads import WORKLOADS

from tests.support.requirements import require

TINY = Scale(
    requests=200,
    keyspace=100,
    repeats=1,
    keys=300,
    keys_many=300,
    collections=200,
    collection_elements=600,
    large_collections=1,
    strings=2_000,
    reads=20_000,
)
ONCE = Repeats(1, 0.0)

pytestmark = pytest.mark.requires("redis-server", "redis-benchmark", "redis-cli")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    node = (sys.executable, "-P", "-m", "pyredis_cluster.node")
    tools = [require(name) for name in ("redis-server", "redis-benchmark", "redis-cli")]
    yield Site(Programs(node, (tools[0],), tools[1], tools[2]), Cores.choose(), tmp_path, lambda what: None)
    assert not [*tmp_path.iterdir()]


def assert_measured(section: Section) -> None:
    assert section.figures
    for figure in section.figures:
        assert len(figure.ours) == len(figure.redis) > 0, figure.what
        assert min(figure.ours + figure.redis) >= 0, figure.what


@pytest.mark.long
def test_memory_is_measured_for_each_type(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "KINDS", memory.KINDS[:1])
    section = memory.measure_memory(site, TINY, clustered=True)
    assert [figure.what.split()[0] for figure in section.figures] == ["an", "string,", "string", "hash", "hash"]
    assert all(len(figure.ours) == len(figure.redis) == 1 for figure in section.figures)


def test_hit_ratios_are_measured_against_redis_and_a_model(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "SHAPES", ((0.9, 20, True),))
    monkeypatch.setattr(eviction, "POLICIES", ("volatile-lfu", "allkeys-lrm"))
    monkeypatch.setattr(eviction, "BATCHES_PER_ADJUSTMENT", 1)
    section = eviction.measure_eviction(site, TINY)
    assert_measured(section)
    assert all(25 < percent < 80 for figure in section.figures for percent in figure.ours + figure.redis)


@pytest.mark.long
def test_reclaiming_is_measured(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reclaiming, "AT_REST_S", 0.0)
    assert_measured(reclaiming.measure_reclaiming(site, replace(TINY, keys=50_000)))


def test_scripts_are_measured(site: Site) -> None:
    assert_measured(measure_scripts(site, TINY, ONCE))


def test_tls_is_measured(site: Site) -> None:
    assert_measured(measure_tls(site, TINY, ONCE))


def test_operations_are_timed_in_both_servers(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operations, "START_REPEATS", 1)
    assert_measured(operations.measure_operations(site, TINY))


@pytest.mark.long
def test_stalls_are_measured_for_each_case(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("OBSERVED_AFTER_S", "IDLE_S", "WRITES_S", "FILL_MARGIN_S"):
        monkeypatch.setattr(stalls, name, 0.2)
    chosen = [case for case in stalls.CASES if case.what.split()[0] in ("nothing", "DEL", "BGSAVE", "{keys}")]
    monkeypatch.setattr(stalls, "CASES", chosen)
    section = stalls.measure_stalls(site, TINY, ONCE)
    assert_measured(section)
    assert len(chosen) == 4
    assert len(section.figures) == 2 * len(chosen) + 1


def test_sleeping_server_stalls_pings_for_its_duration(site: Site) -> None:
    with site.server(OURS, settings=operations.SETTINGS) as server:
        going_on = stalls.until_answered(0.0)
        assert stalls.ping_while(server, going_on, [b"DEBUG", b"SLEEP", b"0.2"]).wait_ms > 100


def test_the_work_that_a_ping_waits_for_is_counted(site: Site) -> None:
    with site.server(OURS, settings=operations.SETTINGS) as server:
        operations.populate(server, 100_000)
        stall = stalls.ping_while(server, stalls.until_answered(0.0), [b"DEBUG", b"DIGEST"])
        assert stall.wait_ms > stall.work_ms > 10


def test_a_cluster_is_made_loaded_and_resharded(site: Site, tmp_path: Path) -> None:
    with site.directory("reshard") as home, running_cluster(site, OURS) as (cluster, took_s):
        assert len(cluster.primaries) == len(cluster.replicas) == PRIMARIES
        assert took_s > 0
        load = Load(WORKLOADS["SET"], 1, 500, 100, cluster=True)
        sample = measure(cluster, load, site.programs.benchmark, one_slot=False)
        assert sample.all_cpu_us > sample.cpu_us > 0
        assert reshard(site, cluster, TINY.strings, home) > 0
