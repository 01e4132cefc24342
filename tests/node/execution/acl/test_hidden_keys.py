"""A user learns neither the names nor the values of keys that it may not read."""

from collections import defaultdict
from types import SimpleNamespace
from typing import Any

import pytest
from pyredis_cluster.node.execution.client import Client

from tests.support.node import Node

READABLE = {
    "~app:*": {b"app:1", b"app:2"},
    "%R~app:1 %W~*": {b"app:1"},
    "~app:1 (~secret:7 +get) (~* db=1)": {b"app:1", b"secret:7"},
    "~nothing": set(),
}


def log_in(node: Node, rules: str) -> Client:
    client = node.connect()
    assert node.ask("ACL", "SETUSER", client.id, "on", "nopass", "&*", "+@all", *rules.split()) == b"OK"
    node.ask("AUTH", client.id, "", client=client)
    return client


@pytest.mark.usefixtures("plane")
@pytest.mark.parametrize("in_script", [False, True])
@pytest.mark.parametrize("rules", READABLE)
def test_listings_have_exactly_the_readable_keys(node: Node, rules: str, in_script: bool) -> None:
    for name in ("app:1", "app:2", *(f"secret:{number}" for number in range(500))):
        node.ask("SET", name, 1)
    client, prefix = log_in(node, rules), ("EVAL", "return redis.call(unpack(ARGV))", 0) * in_script

    def ask(*args: str | int) -> Any:
        return node.ask(*prefix, *args, client=client)

    assert {*ask("KEYS", "*")} == {*ask("SCAN", 0, "COUNT", 1000, "TYPE", "string")[1]} == READABLE[rules]
    assert ask("KEYS", "secret:1") == ask("SCAN", 0, "MATCH", "secret:1*", "COUNT", 1000)[1] == []
    assert ask("RANDOMKEY") in (READABLE[rules] or {None})


def test_notifications_reach_only_those_who_may_read_the_key(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    received = defaultdict[Client, list[bytes]](list)
    monkeypatch.setattr(Client, "push", lambda client, message: received[client].append(message))
    node.ask("CONFIG", "SET", "notify-keyspace-events", "KEASTIVmn")
    app, elsewhere, admin = clients = [log_in(node, rules) for rules in ("~app:*", "~* db=1", "~*")]
    for client in clients:
        node.ask("PSUBSCRIBE", "*", client=client)
        node.ask("SUBSCRIBE", "__keyevent@0__:hset", client=client)
    for command in ("HSET app:1 field 1", "HSET secret field 1", "GET secret:missing", "RENAME secret app:2"):
        node.ask(*command.split())
    assert received[app] == [message for message in received[admin] if b"secret" not in message] != []
    assert len(received[admin]) > len(received[app])
    assert not received[elsewhere]


def test_channel_listing_hides_the_channels_of_unreadable_keys(node: Node) -> None:
    forms = "__keyspace@0__:{}", "__subkeyspace@0__:{}", "__subkeyspaceitem@0__:{}\nf", "__subkeyspaceevent@0__:hset|{}"
    allowed = ["news", "__keyevent@0__:set", *(form.format("app") for form in forms)]
    node.ask("SUBSCRIBE", *allowed, *(form.format("secret") for form in forms), client=node.connect())
    assert node.ask("PUBSUB", "CHANNELS", client=log_in(node, "~app")) == [name.encode() for name in allowed]


def test_function_stats_hides_the_arguments_of_another_user(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    app, other, args = log_in(node, "~app:*"), log_in(node, "~secret"), [b"FCALL", b"f", b"1", b"secret", b"value"]
    running = SimpleNamespace(caller=other, name=b"f", args=args, duration_ms=1)
    monkeypatch.setattr(type(node.server.scripting), "running", running)
    shown = [node.ask("FUNCTION", "STATS", client=client)[1][3] for client in (app, other, node.client)]
    assert shown == [args[:2], args, args]
