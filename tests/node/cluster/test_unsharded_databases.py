"""Nodes that disagree on `cluster-unsharded-databases` lose no key silently."""

from itertools import product

import pytest
import redis
from pyredis_cluster.admin.connections import Access, Address
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.errors import OperatorError

from tests.support.processes import Processes, ServerProcess, wait_for_cluster_ok, wait_until


def start(processes: Processes, unsharded: str) -> ServerProcess:
    return processes.node(cluster_enabled="yes", cluster_databases="4", cluster_unsharded_databases=unsharded)


def read_setting(node: ServerProcess) -> str:
    return node.call("CONFIG", "GET", "cluster-unsharded-databases")[1].decode()


def claim_all(node: ServerProcess, *, with_key: bool) -> None:
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_for_cluster_ok(node)
    if with_key:
        with redis.Redis("127.0.0.1", node.port, db=1) as client:
            client.set("k", "v")


@pytest.mark.parametrize(("values", "is_invited"), [*product([("1", "2"), ("2", "1")], [False, True])])
def test_nodes_without_slots_adopt_the_value_of_an_owner_with_keys(
    processes: Processes, values: tuple[str, str], is_invited: bool
) -> None:
    owner, first, second = nodes = [start(processes, value) for value in (*values, values[1])]
    claim_all(owner, with_key=True)
    claim_all(first, with_key=False)
    first.call("CLUSTER", "MEET", "127.0.0.1", second.port)
    wait_for_cluster_ok(second)
    first.call("CLUSTER", "FLUSHSLOTS")
    wait_until(lambda: b"cluster_slots_assigned:0" in second.call("CLUSTER", "INFO"), "they have no slots")
    inviter, invited = (owner, first) if is_invited else (first, owner)
    inviter.call("CLUSTER", "MEET", "127.0.0.1", invited.port)
    wait_until(lambda: len({*map(read_setting, nodes)}) == 1, "they agree")
    assert read_setting(owner) == values[0]


def test_create_changes_nothing_if_the_primaries_disagree(processes: Processes) -> None:
    nodes = [start(processes, value) for value in "112"]
    with pytest.raises(OperatorError, match="differ in cluster-unsharded-databases"):
        create_cluster(
            [Address("127.0.0.1", node.port) for node in nodes], 0, Access(timeout_ms=60_000), lambda step: None
        )
    assert all(b"cluster_slots_assigned:0" in node.call("CLUSTER", "INFO") for node in nodes)


def test_keys_are_set_aside_if_both_sides_have_some(processes: Processes) -> None:
    winner, loser = start(processes, "1"), start(processes, "2")
    for database, (node, key) in enumerate([(winner, "a"), (loser, "b")]):
        node.call("CONFIG", "SET", "cluster-require-full-coverage", "no", "cluster-allow-data-loss", "yes")
        node.call("CLUSTER", "ADDSLOTS", node.call("CLUSTER", "KEYSLOT", key))
        wait_for_cluster_ok(node)
        with redis.Redis("127.0.0.1", node.port, db=database) as client:
            client.set(key, "precious")
    winner.call("CLUSTER", "MEET", "127.0.0.1", loser.port)
    wait_until(lambda: read_setting(loser) == "1", "they agree")
    (copy,) = loser.directory.glob("set-aside-*")
    assert b"precious" in copy.read_bytes()
