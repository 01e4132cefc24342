"""Keyspace notifications. tests/interop/test_effects.py compares those of single commands with redis-server."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import hiredis
import pytest
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.storage.keyspace.expiry_rule import ExpiryPolicy

Events = Callable[[], list[str]]


@pytest.fixture
def heard(node: Any) -> Events:
    """Return a function that lists the key events in database 0 since its last call, each as "event key"."""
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
        ("Kg$lshzxetda", "AK"),
        ("KEAnm", "AnKEm"),
        ("AgK", "AK"),
        ("VITSmEKconA", "AnocKEmSTIV"),
        ("VITSmEKconh", "hnocKEmSTIV"),
    ],
)
def test_event_classes_are_normalized_without_losing_any(node: Any, given: str, shown: str) -> None:
    assert node.ask("CONFIG", "SET", "notify-keyspace-events", given) == b"OK"
    assert node.ask("CONFIG", "GET", "notify-keyspace-events") == [b"notify-keyspace-events", shown.encode()]


def test_unknown_event_class_is_rejected(node: Any) -> None:
    assert node.error("CONFIG", "SET", "notify-keyspace-events", "KEq").endswith(
        "Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'."
    )


def test_keyspace_listeners_are_installed_only_when_needed(node: Any) -> None:
    keyspace = node.server.keyspace
    for classes, wanted in {"KEA": (True, False), "A": (False, False), "Km": (False, True), "": (False, False)}.items():
        node.ask("CONFIG", "SET", "notify-keyspace-events", classes)
        assert (keyspace.databases[0].listener is not None, keyspace.on_miss is not None) == wanted


def test_only_enabled_classes_are_published(node: Any, heard: Events) -> None:
    node.ask("CONFIG", "SET", "notify-keyspace-events", "El")
    node.ask("SET", "s", "v")
    node.ask("RPUSH", "l", "a")
    node.ask("LPOP", "l")
    assert heard() == ["rpush l", "lpop l"]


def test_lazy_and_active_expiry_publish_expired(node: Any, heard: Events) -> None:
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


def test_replica_publishes_events_for_replicated_commands(node: Any, heard: Events) -> None:
    link = node.connect()
    with node.server.context.expiry_rule.applying():
        Replayer(link, lambda reply, name: None).apply(
            [[b"SET", b"k", b"v", b"PXAT", b"1700000000100"], [b"INCR", b"n"]]
        )
    assert heard() == ["new k", "set k", "expire k", "new n", "incrby n"]
    node.advance(1000)
    node.server.keyspace.expiry_policy = ExpiryPolicy.HIDE
    node.ask("GET", "k")
    assert heard() == ["keymiss k"]
    Replayer(link, lambda reply, name: None).apply([[b"DEL", b"k"]])
    assert heard() == ["del k"]


def test_commands_in_transactions_and_scripts_publish_events(node: Any, heard: Events) -> None:
    node.ask("MULTI")
    node.ask("SET", "a", "1")
    node.ask("RENAME", "a", "b")
    assert heard() == []
    node.ask("EXEC")
    assert heard() == ["new a", "set a", "new b", "rename_from a", "rename_to b"]
    node.ask("EVAL", "redis.call('HSET', KEYS[1], 'f', 1) return redis.call('DEL', KEYS[1])", 1, "h")
    assert heard() == ["new h", "hset h", "del h"]


def test_unblocked_client_publishes_the_events_of_its_command(node: Any, heard: Events) -> None:
    for args in (("BLPOP", "l", 0), ("BLMOVE", "l", "m", "RIGHT", "LEFT", 0)):
        node.ask(*args, client=node.connect())
    node.ask("RPUSH", "l", "a", "b")
    assert heard() == ["new l", "rpush l", "lpop l", "new m", "lpush m", "rpop l", "del l"]


def test_loading_publishes_no_events(node: Any, heard: Events) -> None:
    node.ask("SET", "k", "v")
    heard()
    node.ask("CONFIG", "SET", "enable-debug-command", "yes")
    node.ask("DEBUG", "RELOAD")
    assert heard() == []
