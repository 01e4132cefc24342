"""Every registered value type survives every way in which the server copies, saves and moves a value."""

from random import Random
from typing import Any

import pytest
from pyredis_cluster.node.persistence.rdb.load import load_entries
from pyredis_cluster.node.persistence.rdb.reader import SnapshotReader
from pyredis_cluster.node.persistence.rdb.writer import write_snapshot
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.keyspace.digest import value_digest
from pyredis_cluster.node.storage.types.base import VALUE_TYPES, DefaultLimits, ValueType, register
from pyredis_cluster.node.storage.types.payload import load_value, seal, unseal
from pyredis_cluster.node.storage.types.rewrite import rewrite_key
from pyredis_cluster.node.storage.types.string.format import StringType

from tests.node.modules.conftest import SAMPLE
from tests.support.node import Node
from tests.support.value_types import CREATE, GROW

SIZES = (1, 2000)

Node(SAMPLE)  # Registers the types of the modules.


@pytest.fixture
def node() -> Node:
    return Node(SAMPLE)


@pytest.fixture(params=VALUE_TYPES, ids=lambda each: each.name.decode())
def value_type(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture(params=[(size, is_packed) for size in SIZES for is_packed in (False, True)], ids=str)
def filled(node: Node, value_type: ValueType[Any], request: pytest.FixtureRequest) -> Node:
    size, is_packed = request.param
    for number in range(size):
        grow(node, value_type, number)
    assert node.ask("PEXPIRE", "key", 100_000) == 1
    if is_packed:
        node.client.db.pack(b"key")
    return node


def grow(node: Node, value_type: ValueType[Any], number: int) -> None:
    if value_type.name in CREATE and not node.client.db.exists(b"key"):
        assert not isinstance(node.ask(*CREATE[value_type.name].split()), Exception)
    assert not isinstance(node.ask(*GROW[value_type.name].format(n=number).split()), Exception)


def describe(node: Node, key: bytes = b"key") -> tuple[Any, ...]:
    return node.ask("TYPE", key), node.ask("PEXPIRETIME", key), value_digest(node.client.db, key)


def through_dump(source: Node, target: Node) -> None:
    assert target.ask("RESTORE", "key", source.ask("PTTL", "key"), source.ask("DUMP", "key")) == b"OK"


def through_snapshot(source: Node, target: Node) -> None:
    data = b"".join(write_snapshot(source.server.keyspace))
    reader = SnapshotReader(DefaultLimits(), len(target.server.keyspace.databases))
    for start in range(0, len(data), 7):
        load_entries(target.server.keyspace, reader.feed(data[start : start + 7]))
    reader.close()


def through_rewrite(source: Node, target: Node) -> None:
    database = source.client.db
    for args in rewrite_key(b"key", database.get_raw(b"key"), database.expiry_ms(b"key")):
        assert not target.run(*args).startswith(b"-")


def through_journal(source: Node, target: Node) -> None:
    for args in source.propagated():
        assert not target.run(*args).startswith(b"-")


def test_each_transfer_preserves_the_value(filled: Node) -> None:
    copies = {}
    for transfer in (through_dump, through_snapshot, through_rewrite, through_journal):
        transfer(filled, target := Node(SAMPLE))
        copies[transfer.__name__] = describe(target)
    assert copies == dict.fromkeys(copies, describe(filled))


def test_copy_is_equal_and_independent(filled: Node, value_type: ValueType[Any]) -> None:
    assert filled.ask("COPY", "key", "copy") == 1
    before = describe(filled)
    grow(filled, value_type, 9999)
    assert describe(filled, b"copy") == before != describe(filled)


def test_generic_commands_know_the_type(filled: Node, value_type: ValueType[Any]) -> None:
    assert filled.ask("TYPE", "key") == value_type.name
    assert filled.ask("SCAN", 0, "TYPE", value_type.name, "COUNT", 100)[1] == [b"key"]
    assert isinstance(filled.ask("OBJECT", "ENCODING", "key"), bytes)
    assert filled.ask("MEMORY", "USAGE", "key") > 0
    for other in VALUE_TYPES:
        if other is not value_type:
            assert filled.error(*GROW[other.name].format(n=0).split()).startswith("WRONGTYPE")
    assert filled.ask("UNLINK", "key") == 1
    filled.reclaim()


def test_acl_category_covers_its_commands(node: Node, value_type: ValueType[Any]) -> None:
    name = GROW[value_type.name].split()[0].lower().encode()
    category = value_type.acl_category or node.server.table.original[name].categories[0]
    assert name in node.ask("ACL", "CAT", category)


def test_event_class_enables_its_events(
    node: Node, value_type: ValueType[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    channels: list[bytes] = []
    recorder = type("Recorder", (), {"publish": lambda self, channel, message, subject: channels.append(channel)})
    monkeypatch.setattr(node.server.keyspace_events, "_pubsub", recorder())
    grow(node, value_type, 0)
    for letter in ("x", value_type.event_class):
        assert node.ask("CONFIG", "SET", "notify-keyspace-events", "K" + letter) == b"OK"
        grow(node, value_type, len(channels) + ord(letter))
    assert channels == [b"__keyspace@0__:key"]


def test_incomplete_or_conflicting_type_is_rejected() -> None:
    with pytest.raises(TypeError, match="abstract"):
        register(type("NoMethods", (ValueType,), {}))
    methods = {name: getattr(StringType, name) for name in ValueType.__abstractmethods__}
    with pytest.raises(TypeError, match="must define name, classes"):
        register(type("NoAttributes", (ValueType,), methods))
    with pytest.raises(ValueError, match="another value type"):
        register(type("SameClasses", (StringType,), {"name": b"other"}))


def test_corrupt_payload_is_rejected_or_usable(node: Node, value_type: ValueType[Any]) -> None:
    for number in range(5):
        grow(node, value_type, number)
    body, rng = unseal(node.ask("DUMP", "key")), Random(0)
    for length in rng.sample(range(len(body)), min(20, len(body))):
        with pytest.raises(RdbFormatError):
            load_value(seal(body[:length]), DefaultLimits())
    for _ in range(100):
        corrupt = bytearray(body)
        corrupt[rng.randrange(len(body))] ^= 1 << rng.randrange(8)
        requests = [("RESTORE", "key", 0, seal(bytes(corrupt)), "REPLACE"), ("DUMP", "key")]
        for args in (*requests, GROW[value_type.name].format(n=9).split()):
            assert "see the server's log" not in str(node.ask(*args))
