"""The recipes' guarantees hold between processes, and through crashes, resharding and failovers."""

import json
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import redis
from pyredis_cluster import ClusterClient
from pyredis_cluster.errors import NodeUnreachable
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.recipes import WriteBehindCache
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import wait_until
from tests.support.requirements import ROOT

from . import application
from .support import PATIENT_S

pytestmark = pytest.mark.system

KINDS = ["bundled", "bundled-trio", "redis-py-cluster", "redis-py-cluster-asyncio"]


class Application:
    """A process that runs a scenario of application.py."""

    def __init__(self, output: Path, *arguments: str) -> None:
        self._output = output
        with output.open("w") as file:
            command = [sys.executable, "-m", "tests.client.recipes.application", *arguments]
            self.process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=file)

    def reports(self) -> list[tuple[Any, ...]]:
        assert self.process.poll() in (None, 0)
        return [tuple(json.loads(line)) for line in self._output.read_text().split("\n")[:-1]]


Start = Callable[[str, str, str], Application]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    with ExitStack() as stack:

        def start_application(scenario: str, kind: str, url: str) -> Application:
            started = Application(tmp_path / kind, scenario, kind, url)
            stack.enter_context(started.process)
            stack.callback(started.process.kill)
            return started

        yield start_application


def test_200_concurrent_misses_call_the_loader_once(redis_cluster: LocalCluster, start: Start) -> None:
    applications = [start("miss", kind, redis_cluster.url) for kind in KINDS]
    wait_until(lambda: all(each.reports() for each in applications), "the processes are ready", PATIENT_S)
    owner = redis_cluster.primary_for("cache:test:k")
    with redis.Redis.from_url(owner.url, socket_timeout=PATIENT_S) as client, client.monitor() as monitor:
        for each in applications:
            each.process.stdin.close()
        leases: set[str] = set()
        while len(leases) < 200:  # Each caller that misses asks for a lease of its own.
            leases.update(re.findall(r"\?[0-9a-f]{32}", monitor.next_command()["command"]))
    queue = redis_cluster.primary_for("loads")
    queue.call("RPUSH", "loads", *range(200))
    assert [each.process.wait(PATIENT_S) for each in applications] == [0] * len(KINDS)
    assert [report for each in applications for report in each.reports()[1:]] == [("loads", "0")] * 200
    assert queue.call("LLEN", "loads") == 199


@pytest.mark.long
def test_limiters_never_admit_too_many_through_reshards_and_failovers(
    redis_cluster_factory: Callable[..., LocalCluster], start: Start
) -> None:
    cluster = redis_cluster_factory(shards=2, replicas=1, durability="sync")
    applications = [start("hit", kind, cluster.url) for kind in KINDS]

    def wait_for_progress(what: str) -> None:
        for each in applications:
            goal = len(each.reports()) + 6  # more than were allowed but not yet reported
            wait_until(lambda each=each, goal=goal: len(each.reports()) > goal, f"hits are allowed {what}", PATIENT_S)

    wait_for_progress("at first")
    first = cluster.primary_for("hot")
    second = next(node for node in cluster.nodes[:2] if node is not first)
    cluster.move_slot("hot", second)
    wait_for_progress("after a key-by-key migration")

    slot = key_slot(b"hot")
    second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", first.call("CLUSTER", "MYID"))
    wait_until(lambda: second.call("CLUSTER", "COUNTKEYSINSLOT", slot) == 0, "the slot has moved", PATIENT_S)
    wait_for_progress("after an atomic migration")

    # With asynchronous replication, this primary would go on allowing hits that its successor never sees.
    cluster.wait_until_ok()
    (successor,) = cluster.replicas_of(first)
    with suppress(NodeUnreachable):  # The primary holds back its reply if a hit has not reached the replica.
        cluster.partition([first])
    wait_until(lambda: successor.call("ROLE")[0] == b"master", "the replica takes over", PATIENT_S)
    first.kill()
    wait_for_progress("after a failover")

    allowed = Counter(report for each in applications for report in each.reports())
    # A key has only LIMIT values of `remaining`, so one hit too many would repeat a value.
    assert {remaining for _, _, remaining in allowed} == set(range(application.LIMIT))
    assert [report for report, times in allowed.items() if times > 1] == []


def test_a_killed_workers_key_is_written_after_a_reshard_and_a_failover(
    redis_cluster: LocalCluster, start: Start
) -> None:
    database: dict[str, int] = {}
    with ClusterClient.from_url(redis_cluster.url, socket_timeout=PATIENT_S) as client:
        cache = WriteBehindCache(
            client,
            "test",
            ttl=3600,
            writer=lambda key, value, version: database.update({key: value}),
            redeliver_after=0.001,
            timeout=PATIENT_S,
        )
        cache.set("k", 1)
        worker = start("write_forever", "bundled", redis_cluster.url)
        assert wait_until(worker.reports, "the worker has taken the key", PATIENT_S) == [("k", 1)]
        worker.process.kill()
        (stream,) = client.keys("*:stream")
        owner = redis_cluster.primary_for(stream)
        redis_cluster.move_slot(stream, next(node for node in redis_cluster.nodes[:3] if node is not owner))
        redis_cluster.failover(stream)
        wait_until(cache.flush, "the key is delivered again")
        assert (database, cache.backlog()) == ({"k": 1}, 0)
