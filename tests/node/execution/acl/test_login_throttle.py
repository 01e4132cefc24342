"""An address gets ten wrong passwords and then one per second, whatever connections and commands it uses."""

from random import Random

import pytest
from pyredis_cluster.node.execution.acl.auth import LOGIN_WAIT_MAX_MS
from pyredis_cluster.node.execution.acl.login_throttle import (
    FAILURE_INTERVAL_MS,
    FREE_FAILURES,
    RECORDS_MAX,
    LoginThrottle,
)
from pyredis_cluster.node.execution.client import Client

from tests.support.node import Node, served

USERS = [f"user{number}" for number in range(20)]


@pytest.fixture
def node() -> Node:
    node = Node()
    for name in (*USERS, "app"):
        node.ask("ACL", "SETUSER", name, "on", ">right", "+@all")
    return node


def send(node: Node, peer: str, *commands: str) -> Client:
    client = node.connect()
    client.peer = peer.encode()
    node.server.dispatcher.run(client, [each.encode().split() for each in commands])
    return client


def advance(node: Node, duration_ms: int) -> None:
    node.advance(duration_ms)
    node.server.blocking.expire(node.server.clock.monotonic_ms)


def use_up_attempts(node: Node, peer: str, name: str) -> None:
    for _ in range(FREE_FAILURES):
        assert served(send(node, peer, f"AUTH {name} wrong")).startswith("WRONGPASS")


@pytest.mark.parametrize("peer", ["10.0.0.1:{n}", "[2001:db8::{n}]:{n}"])
def test_guesses_are_limited_over_all_connections_users_and_commands(node: Node, peer: str) -> None:
    rng, seconds, clients = Random(0), 8, []
    for number in range(1, 10 * seconds + 1):
        address = peer.format(n=number)
        for _ in range(5):
            name = rng.choice([*USERS, f"unknown{number}"])
            attempts = [[f"AUTH {name} x"], [f"HELLO 3 AUTH {name} x"], ["MULTI", *[f"AUTH {name} x"] * 3, "EXEC"]]
            clients.append(send(node, address, *rng.choice(attempts)))
        if number == 1:
            advance(node, FREE_FAILURES * FAILURE_INTERVAL_MS)
            clients.clear()
            assert served(send(node, address, "AUTH app right")) == b"OK"
        clients.append(send(node, address, "AUTH app right"))
        advance(node, 100)
    assert FREE_FAILURES < sum(client.out.count(b"WRONGPASS") for client in clients) <= FREE_FAILURES + seconds


def test_correct_password_waits_for_the_next_attempt_and_restores_none(node: Node) -> None:
    use_up_attempts(node, "10.0.0.1:1", "app")
    pool = [send(node, "10.0.0.1:2", "AUTH app right") for _ in range(50)]
    guesses = [send(node, "10.0.0.1:3", "AUTH user1 wrong") for _ in range(2)]
    advance(node, FAILURE_INTERVAL_MS - 1)
    assert not any(client.out for client in pool)
    advance(node, 1)
    assert [served(client) for client in pool] == [b"OK"] * len(pool)
    assert [bool(client.out) for client in guesses] == [True, False]


def test_other_addresses_and_established_users_are_not_delayed(node: Node) -> None:
    assert served(send(node, "10.0.0.1:1", "AUTH app right")) == b"OK"
    use_up_attempts(node, "10.0.0.1:2", "user1")
    assert served(send(node, "10.0.0.2:1", "AUTH user1 right")) == b"OK"
    assert served(send(node, "10.0.0.1:3", "AUTH app right")) == b"OK"
    use_up_attempts(node, "10.0.0.1:4", "app")
    assert served(send(node, "10.0.0.1:5", "AUTH app right")) is None


def test_login_that_gets_no_attempt_fails_without_a_verdict(node: Node) -> None:
    use_up_attempts(node, "10.0.0.1:1", "app")
    for _ in range(100):
        send(node, "10.0.0.1:2", "AUTH app wrong")
    late, unblocked = (send(node, "10.0.0.1:3", "AUTH app right") for _ in range(2))
    node.server.blocking.unblock(unblocked, with_error=False)
    for _ in range(LOGIN_WAIT_MAX_MS // FAILURE_INTERVAL_MS):
        advance(node, FAILURE_INTERVAL_MS)
    assert served(late) == served(unblocked) == "ERR Too many failed logins, try again later"


def test_throttled_login_is_not_lost_in_a_pause(node: Node) -> None:
    use_up_attempts(node, "10.0.0.1:1", "app")
    client = send(node, "10.0.0.1:2", "AUTH app right")
    node.ask("CLIENT", "PAUSE", 2 * FAILURE_INTERVAL_MS)
    for _ in range(2):
        advance(node, FAILURE_INTERVAL_MS)
    assert served(client) == b"OK"


def test_number_of_tracked_addresses_is_bounded() -> None:
    throttle = LoginThrottle()
    for address in range(RECORDS_MAX + 5):
        throttle.record_failure(address, b"", 0)
        throttle.record_success(address, b"app")
    assert len(throttle._buckets) == len(throttle._known) == RECORDS_MAX
