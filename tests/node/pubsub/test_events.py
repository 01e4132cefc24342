"""Keyspace events beyond single commands, which tests/interop/test_effects.py holds against redis-server."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import hiredis
import pytest
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.journal.stream import StreamReplayer
from pyredis_cluster.node.keyspace.expiry_rule import ExpiryPolicy

from tests.node.migration.fakes import OTHER, with_cluster

Events = Callable[[], list[str]]


@pytest.fixture
def heard(node: Any) -> Events:
    """heard() -> "event key" for what a subscriber to __keyevent@0__:* was sent since the last call."""
    node.ask("CONFIG", "SET", "notify-keyspace-events", "EAnm")
    reader = hiredis.Reader()
    subscriber = node.connect()
    subscriber.connection = SimpleNamespace(push=reader.feed, kind="normal", messages=())
    node.ask("PSUBSCRIBE", "__keyevent@0__:*", client=subscriber)

    def events() -> list[str]:
        found = []
        while message := reader.gets():
            found.append(f"{message[2].decode().removeprefix('__keyevent@0__:')} {message[3].decode()}")
        return found

    return events


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ("", ""),
        ("KEA", "AKE"),
        ("gKE", "gKE"),
        ("mEnKx$", "$xnKEm"),
        ("Kg$lshzxetd", "AK"),
        ("KEAnm", "AKEm"),
        ("AgK", "AK"),
    ],
)
def test_the_classes_are_shown_as_redis_spells_them(node: Any, given: str, shown: str) -> None:
    assert node.ask("CONFIG", "SET", "notify-keyspace-events", given) == b"OK"
    assert node.ask("CONFIG", "GET", "notify-keyspace-events") == [b"notify-keyspace-events", shown.encode()]


def test_an_unknown_class_is_refused(node: Any) -> None:
    assert node.error("CONFIG", "SET", "notify-keyspace-events", "KEq").endswith(
        "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."
    )


def test_nobody_observes_the_keys_while_nothing_is_wanted(node: Any) -> None:
    keyspace = node.server.keyspace
    for classes, wanted in {"KEA": (True, False), "A": (False, False), "Km": (False, True), "": (False, False)}.items():
        node.ask("CONFIG", "SET", "notify-keyspace-events", classes)
        assert (keyspace.databases[0].listener is not None, keyspace.on_miss is not None) == wanted


def test_only_the_wanted_classes_are_told(node: Any, heard: Events) -> None:
    node.ask("CONFIG", "SET", "notify-keyspace-events", "El")
    node.ask("SET", "s", "v")
    node.ask("RPUSH", "l", "a")
    node.ask("LPOP", "l")
    assert heard() == ["rpush l", "lpop l"]


def test_a_key_that_expired_is_told_by_who_meets_it_first(node: Any, heard: Events) -> None:
    node.ask("SET", "read", "v", "PX", 10)
    node.ask("SET", "written", "v", "PX", 10)
    node.ask("SET", "left", "v", "PX", 10)
    heard()
    node.advance(1000)
    node.ask("GET", "read")
    node.ask("SET", "written", "v")
    assert heard() == ["expired read", "keymiss read", "expired written", "new written", "set written"]
    node.server.reclaimer.slice()
    assert heard() == ["expired left"]


def test_a_replica_tells_what_its_primary_sends(node: Any, heard: Events) -> None:
    link = node.connect()
    with node.server.expiry_rule.applying():
        StreamReplayer(node.server, link).apply([[b"SET", b"k", b"v", b"PXAT", b"1700000000100"], [b"INCR", b"n"]])
    assert heard() == ["new k", "set k", "expire k", "new n", "incrby n"]
    node.advance(1000)
    node.server.keyspace.expiry_policy = ExpiryPolicy.HIDE
    node.ask("GET", "k")
    assert heard() == ["keymiss k"]
    StreamReplayer(node.server, link).apply([[b"DEL", b"k"]])
    assert heard() == ["del k"]


def test_each_command_of_a_transaction_and_of_a_script_has_its_events(node: Any, heard: Events) -> None:
    node.ask("MULTI")
    node.ask("SET", "a", "1")
    node.ask("RENAME", "a", "b")
    assert heard() == []
    node.ask("EXEC")
    assert heard() == ["new a", "set a", "new b", "rename_from a", "rename_to b"]
    node.ask("EVAL", "redis.call('HSET', KEYS[1], 'f', 1) return redis.call('DEL', KEYS[1])", 1, "h")
    assert heard() == ["new h", "hset h", "del h"]


def test_a_client_that_waited_pops_with_the_event_of_its_command(node: Any, heard: Events) -> None:
    for args in (("BLPOP", "l", 0), ("BLMOVE", "l", "m", "RIGHT", "LEFT", 0)):
        node.ask(*args, client=node.connect())
    node.ask("RPUSH", "l", "a", "b")
    assert heard() == ["new l", "rpush l", "lpop l", "new m", "lpush m", "rpop l", "del l"]


def test_loading_tells_nothing(node: Any, heard: Events) -> None:
    node.ask("SET", "k", "v")
    heard()
    node.ask("CONFIG", "SET", "enable-debug-command", "yes")
    node.ask("DEBUG", "RELOAD")
    assert heard() == []


def test_keys_that_live_on_at_another_node_go_without_an_event(node: Any, heard: Events) -> None:
    cluster = with_cluster(node)
    node.ask("SET", "k", "v")
    heard()
    cluster.give([key_slot(b"k")], OTHER)
    node.server.migrations.purge.add([key_slot(b"k")])
    assert node.server.migrations.purge.run_slice()
    assert len(node.server.keyspace.databases[0]) == 0
    assert heard() == []
