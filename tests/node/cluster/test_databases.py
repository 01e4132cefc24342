"""Several databases in a cluster (`cluster-databases`), and CLUSTERSCAN, between real processes."""

import signal
from collections.abc import Iterator
from typing import Any

import pytest
from pyredis_cluster.client.protocol.errors import MovedError, ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, SlotTags, key_slot

from tests.support.processes import Processes, ServerProcess, wait_for_cluster_ok, wait_until

HALF = SLOT_COUNT // 2
KEY = "{x}key"
SLOT = key_slot(KEY.encode())
DATABASES = 3


@pytest.fixture(scope="module")
def pair(module_processes: Processes) -> Iterator[list[ServerProcess]]:
    """Two primaries of half the slots each."""
    nodes = [module_processes.node(cluster_enabled="yes", cluster_databases=str(DATABASES)) for _ in range(2)]
    for node, first in zip(nodes, (0, HALF), strict=True):
        node.call("CLUSTER", "ADDSLOTSRANGE", first, first + HALF - 1)
    nodes[1].call("CLUSTER", "MEET", "127.0.0.1", nodes[0].port)
    wait_for_cluster_ok(*nodes)
    yield nodes


def owner(nodes: list[ServerProcess], slot: int) -> ServerProcess:
    port = next(row[2][1] for row in nodes[0].call("CLUSTER", "SLOTS") if row[0] <= slot <= row[1])
    return next(node for node in nodes if node.port == port)


def in_database(node: ServerProcess, index: int, *args: str | bytes | int) -> Any:
    with Connection("127.0.0.1", node.port) as link:
        return link.pipeline([("SELECT", index), args])[1]


def test_keys_of_all_databases_move_with_their_slot(pair: list[ServerProcess]) -> None:
    source = owner(pair, SLOT)
    target = next(node for node in pair if node is not source)
    for index in range(DATABASES):
        in_database(source, index, "RPUSH", KEY, index, "x")
    assert in_database(source, 1, "MOVE", KEY, 2) == 0
    assert source.call("COPY", KEY, "{x}copy", "DB", 2) == 1
    assert isinstance(in_database(source, DATABASES, "PING"), bytes)
    with pytest.raises(ResponseError, match="out of range"):
        source.call("SELECT", DATABASES)
    assert [in_database(source, index, "CLUSTER", "COUNTKEYSINSLOT", SLOT) for index in range(DATABASES)] == [1, 1, 2]

    for node, result in ((source, 1), (target, 2)):
        node.call("FUNCTION", "LOAD", f"#!lua name=f\nredis.register_function('f', function() return {result} end)")
    source.call("FUNCTION", "LOAD", "#!lua name=g\nredis.register_function('g', function() return 3 end)")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))
    wait_until(lambda: owner(pair, SLOT) is target, "the slot has moved")
    for index in range(DATABASES):
        assert in_database(target, index, "LRANGE", KEY, 0, -1) == [b"%d" % index, b"x"]
    assert in_database(target, 2, "LLEN", "{x}copy") == 2
    assert [target.call("FCALL", name, 0) for name in "fg"] == [2, 3], "functions go along, unless the target has them"
    wait_until(
        lambda: not any(in_database(source, index, "DBSIZE") for index in range(DATABASES)), "the source is empty"
    )


def test_clusterscan_finds_every_key_once(pair: list[ServerProcess]) -> None:
    tags = SlotTags()
    names = {b"scan{%b}" % tags[slot] for slot in range(0, SLOT_COUNT, 100)}
    for name in names:
        in_database(owner(pair, key_slot(name)), 1, "SET", name, "1")
    found: list[bytes] = []
    cursor, node = b"0", pair[0]
    while True:
        reply = in_database(node, 1, "CLUSTERSCAN", cursor, "MATCH", "scan*", "COUNT", 50)
        if isinstance(reply, MovedError):
            node = next(each for each in pair if each is not node)
            continue
        assert isinstance(reply, list), reply
        cursor = reply[0]
        found += reply[1]
        if cursor == b"0":
            break
    assert sorted(found) == sorted(names)


def test_clusterscan_count_limits_the_keys_examined(pair: list[ServerProcess]) -> None:
    node, tags = owner(pair, 0), SlotTags()
    for slot in range(30):
        in_database(node, 2, "SET", tags[slot], 1)
    cursor, _ = in_database(node, 2, "CLUSTERSCAN", 0)
    cursor, names = in_database(node, 2, "CLUSTERSCAN", cursor, "MATCH", "nothing", "COUNT", 10)
    assert (key_slot(cursor), names) == (10, [])
    in_database(node, 2, "FLUSHDB")


def test_clusterscan_of_one_slot(pair: list[ServerProcess]) -> None:
    node = owner(pair, 0)
    tag = SlotTags()[0].decode()
    node.call("MSET", f"{{{tag}}}1", "1", f"{{{tag}}}2", "2")
    cursor, names = node.call("CLUSTERSCAN", 0, "SLOT", 0)
    assert (cursor, names) == (f"0-{{{tag}}}-0".encode(), [])
    cursor, names = node.call("CLUSTERSCAN", cursor, "SLOT", 0, "COUNT", 1000)
    assert (cursor, sorted(names)) == (b"0", [f"{{{tag}}}1".encode(), f"{{{tag}}}2".encode()])


@pytest.mark.parametrize(
    ("args", "error"),
    [
        (("x",), "Invalid cursor"),
        (("0", "SLOT", SLOT_COUNT), "Invalid or out of range slot"),
        (("0", "FOO"), "syntax error"),
    ],
)
def test_clusterscan_errors(pair: list[ServerProcess], args: tuple[str | int, ...], error: str) -> None:
    node = owner(pair, key_slot(b"x"))
    with pytest.raises(ResponseError, match=error):
        node.call("CLUSTERSCAN", *args)


UNSHARDED = "cluster-unsharded-databases"


def test_configured_unsharded_databases_do_not_override_an_existing_cluster(processes: Processes) -> None:
    options = {"cluster_enabled": "yes", "cluster_databases": str(DATABASES), "appendonly": "yes"}
    owner, newcomer = processes.node(**options), processes.node(cluster_unsharded_databases="1-2", **options)
    owner.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
    owner.call("CLUSTER", "MEET", "127.0.0.1", newcomer.port)
    wait_until(lambda: newcomer.call("CONFIG", "GET", UNSHARDED)[1] == b"", "the new node has adopted the value")
    owner.kill(signal.SIGTERM)
    owner.arguments += [f"--{UNSHARDED}", "1-2"]
    owner.start()
    assert owner.call("CONFIG", "GET", UNSHARDED)[1] == b""
    with pytest.raises(ResponseError, match="immutable"):
        owner.call("CONFIG", "SET", UNSHARDED, "1-2")


def test_slot_owners_with_different_unsharded_databases_do_not_merge(processes: Processes) -> None:
    options = {"cluster_enabled": "yes", "cluster_databases": str(DATABASES), "logfile": "meet.log"}
    inviter, other = processes.node(cluster_unsharded_databases="1-2", **options), processes.node(**options)
    inviter.call("CLUSTER", "ADDSLOTS", 0)
    other.call("CLUSTER", "ADDSLOTS", 1)
    inviter.call("CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: f"a different {UNSHARDED}" in (other.directory / "meet.log").read_text(), "it is rejected")
    assert other.call("CONFIG", "GET", UNSHARDED)[1] == b""
    other.call("CLUSTER", "RESET")
    inviter.call("CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: other.call("CONFIG", "GET", UNSHARDED)[1] == b"1-2", "the node has adopted the value")
