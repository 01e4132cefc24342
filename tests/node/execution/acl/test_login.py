"""A connection stays open only while its login would still succeed."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.node.execution.acl.certificate_login import log_in_by_certificate
from pyredis_cluster.node.execution.client import Client

from tests.support.node import Node
from tests.support.processes import Processes

Connect = Callable[..., Client]


@pytest.fixture
def node() -> Node:
    Path("users.acl").write_text("user app on >old ~* &* +@all")
    return Node(aclfile="users.acl")


@pytest.fixture
def connect(node: Node) -> Iterator[Connect]:
    """Provide a function that opens a connection and runs commands on it."""

    def open_connection(*commands: str) -> Client:
        own, _ = map(stack.enter_context, socket.socketpair())
        connection = node.server.build_connection(own)
        node.server.accept(connection, b"127.0.0.1:1")
        for command in commands:
            assert not node.run(*command.encode().split(), client=connection.client).startswith(b"-")
        return connection.client

    with ExitStack() as stack:
        yield open_connection


def is_open(client: Client) -> bool:
    return client.connection is not None and client.authenticated


def change(node: Node, caller: Client, command: str) -> None:
    assert node.ask(*command.split(), client=caller) == b"OK"


@pytest.mark.parametrize("rules", ["resetpass >new", "<old >new", "resetpass", "off", "reset"])
def test_revoked_login_closes_every_connection_but_the_callers(node: Node, connect: Connect, rules: str) -> None:
    states = "PING", "SUBSCRIBE c", "BLPOP list 0", "MONITOR", "MULTI", "CLIENT TRACKING ON BCAST"
    clients = [connect("AUTH app old", state) for state in states]
    caller, bystander = connect("HELLO 3 AUTH app old"), connect()
    change(node, caller, f"ACL SETUSER app {rules}")
    assert [client.connection for client in clients] == [None] * len(states)
    assert is_open(caller) and is_open(bystander)


def test_rotation_closes_only_the_connections_of_the_removed_password(node: Node, connect: Connect) -> None:
    admin, stayed, moved = connect(), connect("AUTH app old"), connect("AUTH app old")
    change(node, admin, "ACL SETUSER app >new -flushall")
    fresh = connect("AUTH app new")
    change(node, moved, "AUTH app new")
    assert is_open(stayed)
    change(node, admin, "ACL SETUSER app <old")
    assert [*map(is_open, (stayed, moved, fresh))] == [False, True, True]


@pytest.mark.parametrize(
    ("rules", "stays"), [("on >new >old", True), ("on nopass", True), ("on >new", False), ("off >old", False)]
)
def test_acl_load_closes_revoked_logins(node: Node, connect: Connect, rules: str, stays: bool) -> None:
    caller, other = connect("AUTH app old"), connect("AUTH app old")
    Path("users.acl").write_text(f"user app {rules} +@all")
    change(node, caller, "ACL LOAD")
    assert (is_open(caller), is_open(other)) == (True, stays)


@pytest.mark.parametrize("command", ["CONFIG SET requirepass ", "ACL SETUSER default resetpass >"])
def test_first_and_later_passwords_close_the_default_users_connections(
    node: Node, connect: Connect, command: str
) -> None:
    caller, anonymous, guesser, ready = connect(), connect(), connect("AUTH default x"), connect("AUTH default one")
    change(node, caller, f"{command}one")
    assert [*map(is_open, (caller, anonymous, guesser, ready))] == [True, False, False, True]
    stranger = connect()
    change(node, caller, f"{command}two")
    assert (is_open(caller), is_open(ready)) == (True, False)
    change(node, stranger, "AUTH two")


def test_caller_is_spared_only_until_the_password_that_it_set_is_replaced(node: Node, connect: Connect) -> None:
    admin, caller = connect(), connect("AUTH app old")
    change(node, caller, "ACL SETUSER app resetpass >own")
    change(node, admin, "ACL SETUSER app >new")
    assert is_open(caller)
    change(node, admin, "ACL SETUSER app <own")
    assert not is_open(caller)


@pytest.mark.parametrize(("is_vouched", "command"), [(False, "app off"), (True, "app off"), (True, "default >new")])
def test_certificate_login_ends_with_its_user_or_its_gateways_login(
    node: Any, connect: Connect, is_vouched: bool, command: str
) -> None:
    admin, client = connect(), connect()
    log_in_by_certificate(node.server.users, client, [b"app"], voucher=client.login if is_vouched else None)
    change(node, admin, "ACL SETUSER app resetpass >new")
    assert is_open(client)
    change(node, admin, f"ACL SETUSER {command}")
    assert not is_open(client)


def test_sentinel_closes_revoked_logins(processes: Processes) -> None:
    sentinel = processes.sentinel("")
    sentinel.call("ACL", "SETUSER", "app", "on", ">old", "+@all")
    with socket.create_connection(("127.0.0.1", sentinel.port), timeout=60) as sock:
        sock.sendall(b"AUTH app old\r\n")
        assert sock.recv(5) == b"+OK\r\n"
        sentinel.call("ACL", "SETUSER", "app", "resetpass", ">new")
        assert sock.recv(1) == b""
