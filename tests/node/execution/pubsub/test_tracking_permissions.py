"""Invalidations name only keys that their recipient may read, and no cache is left stale because of that."""

from collections import defaultdict
from typing import Any

import hiredis
import pytest
from pyredis_cluster.node.execution.client import Client
from pyredis_cluster.node.networking.reactor import Reactor


class Listeners:
    """RESP3 clients, and the invalidations that each has received."""

    def __init__(self, node: Any) -> None:
        self._node = node
        self.readers: defaultdict[Client, hiredis.Reader] = defaultdict(hiredis.Reader)

    def connect(self, rules: str, options: str | None = "BCAST") -> Client:
        client: Client = self._node.connect()
        self._node.server.clients[client.id] = client
        self._node.ask("ACL", "SETUSER", client.id, "on", "nopass", "+@all", *rules.split())
        self._node.ask("HELLO", 3, "AUTH", client.id, "", client=client)
        if options is not None:
            assert self._node.ask("CLIENT", "TRACKING", "ON", *options.split(), client=client) == b"OK"
        return client

    def read(self, client: Client) -> list[list[bytes] | None]:
        self._node.server.tracking.flush()
        return [message[1] for message in iter(self.readers[client].gets, False)]


@pytest.fixture
def listeners(node: Any, monkeypatch: pytest.MonkeyPatch) -> Listeners:
    found = Listeners(node)
    monkeypatch.setattr(Client, "push", lambda client, message: found.readers[client].feed(message))
    monkeypatch.setattr(Reactor, "schedule", lambda reactor, handler: None)  # An iteration lasts until `read`.
    return found


def write(node: Any) -> None:
    for command in ("MSET shop:0 1 secret:0 1", "SELECT 1", "MSET shop:1 1 secret:1 1", "SELECT 0"):
        node.ask(*command.split())


@pytest.mark.parametrize("options", ["BCAST", "BCAST NOLOOP", "BCAST PREFIX s"])
def test_broadcast_names_only_readable_keys(node: Any, listeners: Listeners, options: str) -> None:
    expected = {
        "~*": b"shop:0 secret:0 shop:1 secret:1",
        "~shop:*": b"shop:0 shop:1",
        "%R~shop:* %W~secret:*": b"shop:0 shop:1",
        "~* db=0": b"shop:0 secret:0",
        "~shop:* db=0 (~secret:* db=1)": b"shop:0 secret:1",
        "resetkeys": b"",
    }
    clients = {rules: listeners.connect(rules, options) for rules in expected}
    write(node)
    for rules, keys in expected.items():
        assert listeners.read(clients[rules]) == ([keys.split()] if keys else []), rules


@pytest.mark.parametrize("is_login", [False, True])
def test_change_is_reported_under_the_permissions_of_its_time(node: Any, listeners: Listeners, is_login: bool) -> None:
    client, other = listeners.connect("~secret:*"), listeners.connect("~shop:*", None)
    write(node)
    if is_login:
        node.ask("AUTH", other.id, "", client=client)
    else:
        node.ask("ACL", "SETUSER", client.id, "resetkeys", "~shop:*")
    write(node)
    assert listeners.read(client) == [[b"secret:0", b"secret:1"], None, [b"shop:0", b"shop:1"]]


@pytest.mark.parametrize("rules", ["resetkeys ~shop:*", "resetkeys %W~*", "-get", "db=1"])
def test_lost_permission_invalidates_the_cache(node: Any, listeners: Listeners, rules: str) -> None:
    client, bystander = listeners.connect("~shop:* ~secret:*", ""), listeners.connect("~*", "")
    for each in (client, bystander):
        node.ask("GET", "secret:0", client=each)
    node.ask("ACL", "SETUSER", client.id, "~more:*", ">password", "nopass")
    assert listeners.read(client) == []
    node.ask("ACL", "SETUSER", client.id, *rules.split())
    write(node)
    assert (listeners.read(client), listeners.read(bystander)) == ([None], [[b"secret:0"]])
    node.ask("ACL", "SETUSER", client.id, "allkeys", "+get", "alldbs")
    listeners.read(client)
    node.ask("GET", "shop:0", client=client)
    node.ask("DEL", "shop:0")
    assert listeners.read(client) == [[b"shop:0"]]


@pytest.mark.parametrize("mode", ["", "BCAST"])
@pytest.mark.parametrize(("rules", "keys"), [("~secret:*", [b"secret:0"]), ("~shop:*", None), ("~* db=1", None)])
def test_redirect_invalidates_everything_if_the_target_may_not_read_a_key(
    node: Any, listeners: Listeners, mode: str, rules: str, keys: list[bytes] | None
) -> None:
    target = listeners.connect(rules, None)
    node.ask("GET", "secret:0", client=listeners.connect("~secret:*", f"{mode} REDIRECT {target.id}"))
    node.ask("SET", "secret:0", 1)
    assert listeners.read(target) == [keys]
