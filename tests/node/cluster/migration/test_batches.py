"""CLUSTER RESTOREBATCH stores all of a batch or nothing, and its journal entries recreate what it stored."""

from typing import Any

import pytest
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.commands.cluster import restore_batch
from pyredis_cluster.node.persistence.rdb.batch import MAX_BYTES, batch_command
from pyredis_cluster.node.persistence.rdb.load import load_entries

from tests.support.batches import assert_replica_follows, batch_of, serving_node
from tests.support.node import START_MS, Node


@pytest.fixture
def node() -> Node:
    return serving_node()


def test_batch_replaces_keys_and_deletes_those_that_have_expired(node: Node) -> None:
    replica = Node()
    for key in "abcd":
        node.ask("HSETEX", key, "PX", 5000, "FIELDS", 1, "old", 1)
        node.ask("PEXPIRE", key, 9000)
    node.ask("RPUSH", "list", "new")
    new_list = node.client.db.get_raw(b"list")
    keys = (b"a", b"0", 5), (b"a", b"1", None), (b"b", new_list, START_MS + 7), (b"c", b"", START_MS), (b"d", b"", 0)
    assert node.ask(*batch_of(*keys)) == b"OK"
    assert [node.ask("PTTL", key) for key in "abcd"] == [-1, 7, -2, -2]
    assert [args[0] for args in node.recorder.commands[-6:]] == b"MULTI UNLINK RPUSH PEXPIREAT EXEC MSET".split()
    assert_replica_follows(node, replica)


def test_batch_with_nx_stores_nothing_if_a_key_exists(node: Node) -> None:
    command = batch_of((b"a", b"1", None), (b"b", b"1", None))
    node.ask("SET", "b", "kept")
    assert node.error(*command, "nx").startswith("BUSYKEY")
    assert node.error(*command, "XX") == "ERR syntax error"
    assert [node.ask("GET", key) for key in "ab"] == [None, b"kept"]
    node.ask("DEL", "b")
    assert node.ask(*command, "NX") == b"OK"


def test_any_damaged_or_missing_byte_is_detected(node: Node) -> None:
    *command, batch = batch_of((b"a", b"1", None), (b"b", b"value", START_MS + 1))
    for at in range(len(batch)):
        for damaged in (batch[:at], b"%b%c%b" % (batch[:at], batch[at] ^ 1, batch[at + 1 :]), batch[:-8] + bytes(8)):
            assert node.error(*command, damaged) == "ERR The batch is corrupt: wrong checksum"
    assert node.ask("DBSIZE") == 0


@pytest.mark.parametrize(
    "extra",
    [b"\xfe\x01", b"\xf5\x01f", b"\x02\x01k\x00", b"\xff", b"\x00\x3f", bytes(3 * MAX_BYTES)],
    ids=["database", "function", "empty set", "early end", "truncated", "too large"],
)
def test_batch_with_anything_but_keys_is_rejected(node: Node, extra: bytes) -> None:
    assert "The batch is corrupt" in node.error(*batch_command(b"\x00\x01k\x01v" + extra))
    assert node.ask("DBSIZE") == 0


def test_every_key_must_be_served_and_permitted(node: Node) -> None:
    command = batch_of((b"a", b"1", None), (b"b", b"1", None))
    node.client.db.served[key_slot(b"b")] = 0
    assert node.error(*command).startswith("TRYAGAIN")
    node.client.db.served[key_slot(b"b")] = 1
    for rules in ("~a", "~a %R~b", "~* -restore"):
        node.ask("ACL", "SETUSER", "default", "resetkeys", *rules.split())
        assert node.error(*command).startswith("NOPERM")
    assert node.ask("DBSIZE") == 0


@pytest.mark.allow_internal_errors("MemoryError")
def test_replica_gets_the_keys_of_a_batch_that_fails_halfway(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def load_one(keyspace: Any, entries: list[Any]) -> None:
        load_entries(keyspace, entries[:1])
        raise MemoryError

    monkeypatch.setattr(restore_batch, "load_entries", load_one)
    node.ask("SET", "b", "old")
    node.error(*batch_of((b"a", b"1", None), (b"b", b"1", None)))
    assert_replica_follows(node, Node())
