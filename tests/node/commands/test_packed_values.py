"""Every command in the table behaves the same on packed and unpacked collections."""

from collections.abc import Iterable
from random import Random
from typing import TYPE_CHECKING

import pytest
from pyredis_cluster.node.commands.docs import subcommands_of
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.storage.types.base import encoding, type_of
from pyredis_cluster.node.storage.types.packed import Packed, kind_of, packed, unpacked

pytestmark = pytest.mark.exhaustive

if TYPE_CHECKING:
    from tests.support.node import Node

WRITERS: dict[bytes, list[bytes]] = {
    b"hash": [b"HSET", b"hash", b"1", b"10", b"f", b"v"],
    b"list": [b"RPUSH", b"list", b"1", b"f", b"1", b"0"],
    b"longer": [b"RPUSH", b"longer", *(b"%064d" % number for number in range(200))],
    b"set": [b"SADD", b"set", b"1", b"f", b"g"],
    b"integers": [b"SADD", b"integers", b"1", b"30", b"2"],
    # In score order, because packing sorts the members, and random picks depend on their stored order.
    b"zset": [b"ZADD", b"zset", b"-3", b"g", b"1", b"1", b"2.5", b"f"],
    b"string": [b"SET", b"string", b"1"],
}
FILLERS = (b"1", b"f", b"0")
"""Values for non-key arguments. They serve as numbers, members, fields and invalid options."""

REST_MAX = 3
"""How many argument counts are tried for variadic commands, starting at the minimum."""

NOT_COMPARED = {"migrate", "debug", "memory|usage"}
"""Commands that need another node, report object addresses or are meant to show the difference."""


def prepared(node: Node, *, pack: bool, keys: Iterable[bytes] = WRITERS) -> Node:
    node.server.keyspace.rng = Random(1)
    for key in [*node.client.db.keys()]:
        node.client.db.remove(key)
    for key in keys:
        node.run(*WRITERS[key])
        value = node.client.db.get_raw(key)
        if pack:
            node.client.db.pack(key)
        elif isinstance(value, Packed):
            node.client.db.unpack_for_write(key, value, kind_of(value))
        assert isinstance(node.client.db.get_raw(key), Packed) is (pack and key != b"string")
    node.propagated()
    return node


def commands_with_keys(node: Node) -> list[Command]:
    table = node.server.table
    every = [each for parent in table for each in (parent, *subcommands_of(parent))]
    # Skip commands whose keys are channels.
    return [each for each in every if each.key_specs and each.name not in NOT_COMPARED and "pubsub" not in each.flags]


def variants(command: Command, key: bytes) -> list[list[bytes]]:
    """Generate requests for a command on a key, with the minimum number of arguments and a few more."""
    words = command.name.encode().split(b"|")
    found = []
    for rest in range(REST_MAX if command.arity < 0 else 1):
        for filler in FILLERS:
            args = words + [filler] * (abs(command.arity) + rest - len(words))
            try:
                positions = command.key_positions(args)
            except Exception:
                continue
            for position in positions:
                args[position] = key
            found.append(args)
            if len(positions) > 1:
                other = list(args)
                other[positions[-1]] = b"none"
                found.append(other)
    return found


def state(node: Node) -> dict[bytes, list[bytes]]:
    return {
        key: [node.run(b"OBJECT", b"ENCODING", key), node.run(b"TYPE", key), node.run(b"DUMP", key)]
        for key in sorted(node.client.db.keys())
    }


@pytest.mark.parametrize("key", [*WRITERS])
def test_each_command_does_the_same_to_packed_and_unpacked_values(make_node: type[Node], key: bytes) -> None:
    compared = set()
    unpacked_node, packed_node = make_node(), make_node()
    for command in commands_with_keys(unpacked_node):
        for args in variants(command, key):
            prepared(unpacked_node, pack=False, keys=[key])
            prepared(packed_node, pack=True, keys=[key])
            assert packed_node.run(*args) == unpacked_node.run(*args), args
            assert packed_node.propagated() == unpacked_node.propagated(), args
            if command.is_write:
                assert state(packed_node) == state(unpacked_node), args
            compared.add(command.name)
    packed_node.client.db._check()
    assert len(compared) > 100


def test_unpacking_does_not_count_as_a_change(node: Node) -> None:
    prepared(node, pack=True)
    other = node.connect()
    node.run(b"WATCH", b"hash", client=other)
    dirty = node.server.keyspace.dirty
    assert node.ask("HDEL", "hash", *range(2, 2000)) == 0
    assert not isinstance(node.client.db.get_raw(b"hash"), Packed)
    assert node.server.keyspace.dirty == dirty
    assert node.run(b"MULTI", client=other) == b"+OK\r\n"
    assert node.run(b"PING", client=other) == b"+QUEUED\r\n"
    assert node.run(b"EXEC", client=other) == b"*1\r\n+PONG\r\n"


def test_idle_collection_is_packed_and_unpacked_on_use(node: Node) -> None:
    prepared(node, pack=False)
    database, reclaimer = node.client.db, node.server.reclaimer
    while reclaimer.slice():
        pass
    node.advance(10_000)
    while reclaimer.slice():
        pass
    assert all(isinstance(database.get_raw(key), Packed) for key in WRITERS if key != b"string")
    assert len(database.unpacked) == 0
    assert node.ask("HSETNX", "hash", "g", "2" * 65) == 1
    assert [*database.unpacked.recent] == [b"hash"]


def test_every_new_collection_is_queued_for_packing(node: Node) -> None:
    for number in range(5):
        node.ask("HSET", f"{{a}}{number}", "f", "v" * 65)
        node.ask("SET", f"{{a}}s{number}", "v")
    assert len(node.client.db.unpacked) == 5


def test_large_collection_and_one_of_a_large_encoding_stay_unpacked(node: Node) -> None:
    node.ask("RPUSH", "list", *range(5000))
    node.ask("HSET", "hash", "f", "v" * 65)
    for key in (b"list", b"hash"):
        node.client.db.pack(key)
        assert not isinstance(node.client.db.get_raw(key), Packed)


def test_restored_and_copied_collections_come_packed(node: Node) -> None:
    prepared(node, pack=True)
    payload = node.ask("DUMP", "zset")
    node.ask("RESTORE", "other", 0, payload)
    node.ask("COPY", "zset", "third")
    for key in (b"zset", b"other", b"third"):
        assert isinstance(node.client.db.get_raw(key), Packed)
        assert node.ask("ZRANGE", key, 0, -1) == [b"g", b"1", b"f"]


def test_packed_value_unpacks_to_an_equal_one(node: Node) -> None:
    prepared(node, pack=False)
    for key in WRITERS:
        value = node.client.db.get_raw(key)
        again = packed(value)
        if key != b"string":
            assert isinstance(again, Packed)
            assert (kind_of(again), type_of(again).name, encoding(again)) == (
                type(value),
                type_of(value).name,
                value.encoding,
            )
            again = unpacked(again)
            again._check()
            assert again.encoding is value.encoding
            assert packed(again) == packed(value)
