"""Each fault by itself, as a client sees it that never retries. All topologies must show the same."""

import os
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

import pytest
import redis
from pyredis_cluster.local import processes
from pyredis_cluster.node.host.platform import _posix
from pyredis_cluster.testing import LocalCluster, LocalNode, LocalSentinel, Node

from tests.support.processes import wait_until

pytestmark = pytest.mark.system

PATIENT_S = 60
CLOSED = "closed"
TOPOLOGIES: dict[str, Callable[[], Any]] = {
    "node": LocalNode,
    "cluster": lambda: LocalCluster(2),
    "gateway": lambda: LocalCluster(2),
    "sync-tls": lambda: LocalCluster(2, durability="sync", tls=True, password="secret"),
    "sentinel": lambda: LocalSentinel(password="secret"),
}


@dataclass
class Site:
    """Servers, and connections to whichever has the key `a`."""

    topology: str
    servers: Any
    opened: ExitStack

    @property
    def primary(self) -> Node:
        if isinstance(self.servers, LocalCluster):
            return self.servers.primary_for("a", 0)
        return getattr(self.servers, "primary", self.servers)

    def connect(self, node: Node | None = None, **options: Any) -> redis.Connection:
        """Return a connection that resends nothing. The gateway's node does not have the key."""
        url = self.servers.gateway_url.removesuffix("/1") if self.topology == "gateway" else None
        url = node.url if node else url or self.primary.url
        pool = redis.ConnectionPool.from_url(url, socket_timeout=PATIENT_S, protocol=2, **options)
        connection = pool.make_connection()
        self.opened.callback(connection.disconnect)
        connection.connect()
        return connection

    def read(self) -> int:
        return int(self.primary.call("GET", "a") or 0)


def send(connection: redis.Connection, *lines: str) -> None:
    connection.send_packed_command([b"".join(connection.pack_commands([line.split() for line in lines]))])


def ask(connection: redis.Connection, *lines: str) -> list[object]:
    """Send a pipeline, and return the replies or their errors' classes, up to `CLOSED`."""
    send(connection, *lines)
    replies: list[object] = []
    for _ in lines:
        try:
            replies.append(connection.read_response())
        except redis.ResponseError as error:
            replies.append(type(error))
        except redis.ConnectionError:
            return [*replies, CLOSED]
    return replies


@pytest.fixture(scope="module", params=TOPOLOGIES)
def started(request: pytest.FixtureRequest, starts_processes: None) -> Iterator[tuple[str, Any]]:
    with TOPOLOGIES[request.param]() as servers:
        yield request.param, servers


@pytest.fixture
def site(started: tuple[str, Any]) -> Iterator[Site]:
    started[1].reset()
    with ExitStack() as opened:
        yield Site(*started, opened)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("fault", "runs"), [("disconnect", 0), ("unreachable", 0), ("lose-reply", 1), ("cut-reply", 1)]
)
def test_a_pipeline_is_cut_at_each_command(site: Site, fault: str, runs: int) -> None:
    lines = ["INCR a", "MULTI", "INCR a", "INCR a", "EXEC", "INCR a"]
    replies, counts = [1, b"OK", b"QUEUED", b"QUEUED", [2, 3], 4], [0, 1, 1, 1, 1, 3, 4]
    primary = site.primary
    for position, line in enumerate(lines):
        primary.call("DEL", "a")
        with site.servers.inject(fault, occurrence=position + 1) as injection:
            assert ask(site.connect(), *lines) == [*replies[:position], CLOSED]
        assert (injection.hits, int(primary.call("GET", "a") or 0)) == ([line], counts[position + runs])


def test_an_unreachable_server_answers_nothing_until_it_is_released(site: Site) -> None:
    idle, waiter = site.connect(), site.connect()
    send(waiter, "BLPOP {a}jobs 0")
    wait_until(lambda: b"blocked_clients:1" in site.primary.call("INFO", "clients"), "BLPOP has blocked")
    with site.servers.inject("unreachable", "GET"):
        assert ask(site.connect(), "GET a") == [CLOSED]
        for attempt in (site.connect, waiter.read_response):
            with pytest.raises(redis.ConnectionError):
                attempt()
    assert ask(idle, "INCR a") == [1]


@pytest.mark.parametrize(("fault", "early"), [("hold-request", 0), ("hold-reply", 1), ("silence", 1)])
def test_a_held_command_stalls_only_its_own_connection(site: Site, fault: str, early: int) -> None:
    held = site.connect()
    with site.servers.inject(fault, "INCR") as injection:
        send(held, "INCR a", "PING")
        injection.wait(PATIENT_S)
        assert ask(site.connect(), "INCRBY a 10") == [10 + early]
        assert not held.can_read(0)
    if fault == "silence":
        with pytest.raises(redis.ConnectionError):
            held.read_response()
    else:
        assert [held.read_response(), held.read_response()] == [1 if early else 11, b"PONG"]


def test_a_held_request_runs_after_its_client_has_left(site: Site) -> None:
    with site.servers.inject("hold-request") as injection:
        send(late := site.connect(), "INCR a")
        injection.wait(PATIENT_S)
        late.disconnect()
    wait_until(lambda: site.read() == 1, "the late write has run")


def test_a_blocked_pop_loses_its_reply_when_it_is_served(site: Site) -> None:
    with site.servers.inject("lose-reply", "BLPOP"):
        send(waiter := site.connect(), "BLPOP a 0")
        wait_until(lambda: b"blocked_clients:1" in site.primary.call("INFO", "clients"), "BLPOP has blocked")
        site.primary.call("RPUSH", "a", "job")
        with pytest.raises(redis.ConnectionError):
            waiter.read_response()
    assert site.primary.call("LLEN", "a") == 0


def test_the_selectors_combine(site: Site) -> None:
    worker, other = site.connect(client_name="worker-1"), site.connect()
    with site.servers.inject(
        "flush-scripts", "set", key="{a}a*", client="worker-*", occurrence=2, count=2
    ) as injection:
        for number in range(4):
            ask(other, "SET {a}a other")
            ask(worker, "GET {a}a", "SET {a}b other", f"SET {{a}}a {number}")
    assert injection.hits == ["SET {a}a 1", "SET {a}a 2"]


def test_faults_change_the_server_before_the_command(site: Site) -> None:
    client, subscriber = site.connect(), site.connect()
    ask(subscriber, "SUBSCRIBE news")
    digest = ask(client, "SCRIPT LOAD return(1)", "SET a 1 EX 100", "SET {a}sooner 1 EX 50", "SET {a}kept 1")[
        0
    ].decode()
    for fault, lines, replies in [
        ("expire", ["GET {a}kept", "GET a", "GET {a}sooner"], [b"1", None, None]),
        ("evict", ["GET {a}kept"], [None]),
        ("flush-scripts", [f"EVALSHA {digest} 1 a"], [redis.exceptions.NoScriptError]),
        ("out-of-memory", ["INCR a", "DEL a"], [redis.exceptions.OutOfMemoryError, 0]),
        ("drop-subscribers", ["INCR a"], [1]),
    ]:
        with site.servers.inject(fault):
            assert ask(client, *lines) == replies
    with pytest.raises(redis.ConnectionError):
        subscriber.read_response()
    assert not [words for words in site.servers.commands_seen if words[0] == "PTTL" or "FLUSH" in words]


def test_a_cut_handshake_hides_the_password(site: Site) -> None:
    with site.servers.inject("cut-handshake") as injection, pytest.raises(redis.ConnectionError):
        site.connect()
    assert "secret" not in injection.hits[0]


def test_a_demoted_server_takes_no_write(site: Site) -> None:
    errors = redis.exceptions
    expected = {"node": errors.ReadOnlyError, "gateway": 1, "sentinel": CLOSED}.get(site.topology, errors.MovedError)
    with site.servers.inject("demote"):
        assert ask(site.connect(), "INCR a") == [expected]
    assert ask(site.connect(), "INCR a") == [1 + (expected == 1)]


@pytest.mark.exhaustive
@pytest.mark.parametrize(("fault", "reply", "kept"), [("failover", CLOSED, 2), ("lossy-failover", 2, 1)])
def test_a_failover_keeps_or_loses_exactly_the_last_write(site: Site, fault: str, reply: object, kept: int) -> None:
    old, client = site.primary, site.connect()
    with site.servers.inject(fault, occurrence=2) as injection:
        replies = ask(client, "INCR a", "INCR a")
    if site.topology == "node" or (site.topology, fault) == ("sync-tls", "lossy-failover"):
        assert (replies, injection.hits) == ([1, 2], [])
        with pytest.raises(AssertionError):
            site.servers.assert_failures_used()
    else:
        assert (replies, site.read()) == ([1, reply], kept)
        assert site.primary is not old
        site.servers.reset()
        assert (site.primary, ask(site.connect(), "INCR a")) == (old, [1])


def test_paused_replicas_are_stale_and_then_catch_up(site: Site) -> None:
    client = site.connect()
    with site.servers.inject("pause-replication") as injection:
        replies = ask(client, "INCR a", "WAIT 1 50")
    assert bool(injection.hits) == (site.topology not in ("node", "sync-tls"))
    if injection.hits:
        assert replies == [1, 0]
        assert ask(client, "WAIT 1 0") != [0]


@pytest.mark.exhaustive
@pytest.mark.parametrize(("fault", "error"), [("move-slot", "MovedError"), ("half-move-slot", "AskError")])
def test_a_slot_moves_with_its_keys(site: Site, fault: str, error: str) -> None:
    old, client = site.primary, site.connect()
    with site.servers.inject(fault, "GET"):
        replies = ask(client, "INCR a", "GET a")
    if site.topology == "gateway":
        with site.servers.inject(fault, "GET"):
            assert ask(client, "SELECT 1", "INCR b", "GET c", "GET b") == [b"OK", 1, None, b"1"]
    assert replies == [1, getattr(redis.exceptions, error) if site.topology in ("cluster", "sync-tls") else b"1"]
    assert (site.read(), site.primary is not old) == (1, isinstance(site.servers, LocalCluster))
    site.servers.reset()
    assert (site.primary, site.read()) == (old, 0)


def test_interception_comes_and_goes_without_changing_any_reply(site: Site) -> None:
    client, is_done = site.connect(), threading.Event()

    def toggle() -> None:
        try:
            for _ in range(15):
                with site.servers.inject("hold-reply") as injection:
                    injection.wait(PATIENT_S)
                    site.primary.call("CLIENT", "PAUSE", 5, "WRITE")
        finally:
            is_done.set()

    thread = threading.Thread(target=toggle)
    thread.start()
    count, large = 0, "x" * 100_000
    while not is_done.is_set():
        replies = ask(client, "INCR a", "BLPOP {a}none 0.001", "NONSENSE", f"ECHO {large}", "INCR a")
        assert replies == [count + 1, None, redis.ResponseError, large.encode(), count := count + 2]
    thread.join()


def test_fail_next_aborts_a_transaction_and_takes_subcommands(redis_node: LocalNode, redis_client: redis.Redis) -> None:
    redis_node.slow(1)
    redis_node.fail_next("GET", "OOM no")
    redis_node.fail_next("CLIENT|ID", "no")
    with suppress(redis.exceptions.OutOfMemoryError):
        redis_client.pipeline().set("a", 1).get("a").execute()
    assert redis_client.get("a") is None
    with pytest.raises(redis.ResponseError):
        redis_client.client_id()


def test_a_fault_leaves_memory_full_if_it_was(redis_node: LocalNode, redis_client: redis.Redis) -> None:
    redis_node.fill_memory()
    with redis_node.inject("out-of-memory"):
        assert redis_client.eval("#!lua flags=allow-oom\nreturn redis.call('INCR', KEYS[1])", 1, "a") == 1
    with pytest.raises(redis.exceptions.OutOfMemoryError):
        redis_client.incr("a")


def test_a_fault_outlives_a_restart(redis_node: LocalNode, redis_client: redis.Redis) -> None:
    redis_node.inject("lose-reply")
    redis_node.restart()
    assert redis_client.incr("a") == 2, "the client fixtures resend, as Redis(host=...) does"


@pytest.mark.parametrize("is_portable", [False, True])
def test_a_connection_is_traced_to_its_process(monkeypatch: pytest.MonkeyPatch, is_portable: bool) -> None:
    if is_portable:
        monkeypatch.setattr(processes, "owns_connection", _posix.owns_connection)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sock:
        assert processes.has_connection([os.getpid()], sock.getsockname(), sock.getpeername())
        assert not processes.has_connection([os.getppid()], sock.getsockname(), sock.getpeername())
