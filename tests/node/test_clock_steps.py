"""A step of the wall clock neither fires nor postpones a timeout, but does move TTLs and dates."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.gossip.model.effects import PauseWrites
from pyredis_cluster.node.execution.acl.auth import login_delay_ms
from pyredis_cluster.node.execution.acl.login_throttle import FAILURE_INTERVAL_MS, FREE_FAILURES
from pyredis_cluster.node.host.system import HOST

from tests.support.node import START_MS, Node, wait

from .cluster.test_routing import ClusterNode
from .replication.test_primary import Wire, follow

HOUR_MS = 3_600_000
TICK_MS = 100
STEPS = pytest.mark.parametrize("step_ms", [5 * HOUR_MS, -5 * HOUR_MS], ids=["forward", "back"])

Timeout = Iterator[tuple[int, Callable[[], object]]]
"""Starts a timeout, and yields its duration and a function that returns whether it has fired."""


class Host:
    """The operating system's clocks."""

    unix_ms = START_MS
    monotonic_ms = 1000

    def run(self, node: Node, duration_ms: int) -> None:
        """Let time pass, and run the node's timers."""
        for _ in range(duration_ms // TICK_MS):
            self.unix_ms += TICK_MS
            self.monotonic_ms += TICK_MS
            node.server.blocking.expire(node.server.clock.update())
            for hook in node.server.cron:
                hook()


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host()
    monkeypatch.setattr(HOST, "unix_ns", lambda: host.unix_ms * 1_000_000)
    monkeypatch.setattr(HOST, "monotonic_ns", lambda: host.monotonic_ms * 1_000_000)
    return host


def attach_replica(node: Any) -> Wire:
    node.server.replication.primary.open_backlog()
    return follow(node, node.server.journal.offset + 1)[0]


def blocking_pop(node: Any) -> Timeout:
    client = wait(node, "BLPOP", "k", "2")
    yield 2000, lambda: client.blocked is None


def client_pause(node: Any) -> Timeout:
    node.ask("CLIENT", "PAUSE", 2000)
    yield 2000, lambda: not node.server.blocking.pauses.active


def idle_client(node: Any) -> Timeout:
    node.ask("CONFIG", "SET", "timeout", 2)
    wire = Wire(node.server)
    yield 2000, lambda: wire.closed


def soft_output_limit(node: Any) -> Timeout:
    node.ask("CONFIG", "SET", "client-output-buffer-limit", "normal 0 1 2")
    wire = Wire(node.server)
    wire.send(b"unread")
    yield 2000, lambda: wire.closed


def login_throttling(node: Any) -> Timeout:
    for _ in range(FREE_FAILURES):
        node.ask("AUTH", "nobody", "wrong")
    yield FAILURE_INTERVAL_MS, lambda: not login_delay_ms(node.server.users, node.client, b"nobody")


def silent_replica(node: Any) -> Timeout:
    node.ask("CONFIG", "SET", "repl-timeout", 2)
    wire = attach_replica(node)
    yield 2000, lambda: wire.closed


def min_replicas_lag(node: Any) -> Timeout:
    attach_replica(node)
    node.ask("CONFIG", "SET", "min-replicas-to-write", 1, "min-replicas-max-lag", 2)
    yield 2000, lambda: node.ask("SET", "k", "v") != b"OK"


def shutdown(node: Any) -> Timeout:
    node.ask("CONFIG", "SET", "shutdown-timeout", 2)
    attach_replica(node)
    node.ask("SET", "k", "v")
    wait(node, "SHUTDOWN", "NOSAVE")
    yield 2000, lambda: node.server.state.is_stopping


def save_point(node: Any) -> Timeout:
    node.server.persistence.bgsave = bgsave = Mock()
    node.ask("CONFIG", "SET", "save", "2 1")
    node.ask("SET", "k", "v")
    yield 2000, lambda: bgsave.called


@STEPS
@pytest.mark.parametrize(
    "timeout",
    [
        blocking_pop,
        client_pause,
        idle_client,
        soft_output_limit,
        login_throttling,
        silent_replica,
        min_replicas_lag,
        shutdown,
        save_point,
    ],
)
def test_timeout_fires_on_time(host: Host, timeout: Callable[[Node], Timeout], step_ms: int) -> None:
    node = Node()
    with contextmanager(timeout)(node) as (duration_ms, has_fired):
        host.run(node, TICK_MS)
        host.unix_ms += step_ms
        host.run(node, duration_ms - 2 * TICK_MS)
        assert not has_fired()
        host.run(node, 3 * TICK_MS)
        assert has_fired()


@STEPS
def test_data_and_dates_follow_the_wall_clock_and_ages_do_not(host: Host, step_ms: int) -> None:
    node = Node()
    node.ask("SET", "k", "v", "PX", 10 * HOUR_MS)
    host.unix_ms += step_ms
    host.run(node, 1000)
    assert node.ask("PTTL", "k") == 10 * HOUR_MS - step_ms - 1000
    assert node.ask("XADD", "s", "*", "f", "v") == b"%d-0" % host.unix_ms
    assert node.ask("LASTSAVE") == START_MS // 1000
    assert b"uptime_in_seconds:1\r\n" in node.ask("INFO", "server")


@STEPS
def test_cluster_core_and_node_agree_on_pauses_and_ages(
    step_ms: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(ClusterNode(tmp_path)) as node:
        server = node.server
        server.replication.follow("127.0.0.1", 1, connect=False)
        server._data_effects._pause_writes(PauseWrites(node.cluster.driver.now_ms() + HOUR_MS))
        monkeypatch.setattr(HOST, "unix_ns", lambda: time.time_ns() + step_ms * 1_000_000)
        server.blocking.expire(server.clock.update())
        assert server.blocking.pauses.active
        assert 0 < node.core.replication.age_ms() < HOUR_MS
        server.blocking.expire(server.clock.update() + HOUR_MS)
        assert not server.blocking.pauses.active
