"""No visitor or user can exhaust a limit of the dashboard that others depend on."""

import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from urllib.parse import urlsplit

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.dashboard.security import LOGINS_MAX, Logins
from pyredis_cluster.dashboard.server import CONNECTIONS_MAX
from pyredis_cluster.node.host.platform import IS_LINUX
from pyredis_cluster.testing import LocalCluster

from tests.support.dashboard import TIMEOUT_S, Api, serve_dashboard
from tests.support.processes import wait_until

pytestmark = pytest.mark.skipif(not IS_LINUX, reason="needs Linux, where 127.0.0.2 is a loopback address")


@pytest.fixture(scope="module")
def cluster(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(1, 0, password="admin") as cluster:
        cluster.nodes[0].call("ACL", "SETUSER", "greedy", "on", ">secret", "~*", "+@all")
        yield cluster


@pytest.fixture(scope="module")
def api(cluster: LocalCluster) -> Iterator[Api]:
    """A dashboard in which only a limit can end a connection or a wait, however slow the machine is."""
    with serve_dashboard("--cluster", cluster.url, "--login", has_timeouts=False) as api:
        yield api


def connect(api: Api, source: str) -> socket.socket:
    return socket.create_connection(("127.0.0.1", urlsplit(api.url).port), TIMEOUT_S, (source, 0))


def wait_for_close(sock: socket.socket) -> None:
    with suppress(ConnectionResetError):
        while sock.recv(65536):
            pass


def test_wrong_logins_throttle_only_their_address(api: Api, cluster: LocalCluster) -> None:
    guesser, started_s = replace(api, source="127.0.0.2"), time.monotonic()
    with ThreadPoolExecutor(4) as pool:
        guesses = [pool.submit(guesser.post, "login", username="default", password="wrong") for _ in range(4)]
        wait_until(lambda: cluster.nodes[0].call("ACL", "LOG"), "a guess fails")
        api.log_in("default", "admin")
    assert {guess.result()[0] for guess in guesses} == {401}
    assert time.monotonic() - started_s >= 2


def test_sessions_displace_only_those_of_their_user() -> None:
    logins = Logins()
    admin = logins.add(Access("admin"), (0,))
    first, *_, last = (logins.add(Access("greedy"), (address,)) for address in range(LOGINS_MAX))
    assert logins.find(admin) and logins.find(last) and not logins.find(first)


def test_blocked_commands_delay_only_their_user(api: Api, cluster: LocalCluster) -> None:
    greedy = api.log_in("greedy", "secret")
    with ThreadPoolExecutor(40) as pool:
        pops = [pool.submit(greedy.post, "command", line="BLPOP queue 0", database=0) for _ in range(40)]
        wait_until(lambda: b"cmd=blpop" in cluster.nodes[0].call("CLIENT", "LIST"), "a command blocks")
        greedy.call("cluster")
        api.log_in("default", "admin").call("command", line="RPUSH queue" + " x" * 40, database=0)
    assert {pop.result()[0] for pop in pops} == {200}


@pytest.mark.parametrize(
    "stall",
    [
        b"",
        b"GET / HT",
        b"POST /api/login HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{",
    ],
    ids=["idle", "headers", "body"],
)
def test_stalled_connections_displace_only_those_of_their_address(api: Api, stall: bytes) -> None:
    with connect(api, "127.0.0.1") as browser, ExitStack() as stack:
        stalled = []
        for _ in range(CONNECTIONS_MAX):
            stalled.append(stack.enter_context(connect(api, "127.0.0.2")))
            stalled[-1].sendall(stall)
        api.log_in("default", "admin")
        wait_for_close(stalled[0])
        browser.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert browser.recv(12) == b"HTTP/1.1 200"


def test_malformed_upgrade_ends_only_its_connection(api: Api) -> None:
    with connect(api, "127.0.0.2") as sock:
        sock.sendall(
            b"GET / HTTP/1.1\r\nHost: localhost\r\n"
            b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: A\r\n\r\n"
        )
        wait_for_close(sock)
    api.log_in("default", "admin")
