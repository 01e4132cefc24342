"""When the client asks for the slot map again, and which nodes it asks."""

from contextlib import suppress
from typing import Any

import pytest
from pyredis_cluster.client.core.effects import Retain
from pyredis_cluster.client.core.routing import REPLICAS_AGE_MAX_MS
from pyredis_cluster.client.protocol.errors import ClusterUnreachableError, RequestTimeoutError, reply_error
from pyredis_cluster.client.transport.socket_stream import Address
from pyredis_cluster.gossip.model.slots import key_slot

from tests.client.core.test_operations import LOW, A, B, FakeCluster, first_times


@pytest.mark.parametrize(("seed", "nodes", "limit_ms"), [(A, 6, 4000), (A, 100, 4000), (("10.1.0.1", 1), 20, 30_000)])
def test_client_returns_to_its_seed_when_all_nodes_are_silent(seed: Address, nodes: int, limit_ms: int) -> None:
    cluster = FakeCluster()
    cluster.router.seeds = (seed,)
    cluster.slots = [[0, 16383, *([b"10.0.0.%d" % number, 1] for number in range(nodes))]]
    cluster.execute("GET", LOW)

    def drop_packets(address: Address, command: list[bytes]) -> Any:
        if not address[0].startswith("10.0."):
            return NotImplemented
        cluster.now_ms += 1000
        raise RequestTimeoutError("no connection")

    cluster.rules, cluster.slots = [drop_packets], [[0, 16383, [b"10.1.0.1", 1]]]
    while not cluster.data:
        with suppress(ClusterUnreachableError):
            cluster.execute("SET", LOW, 1)
        assert cluster.now_ms < limit_ms


def test_new_replica_gets_reads() -> None:
    cluster = FakeCluster(read_from="replica")
    cluster.execute("GET", LOW)
    cluster.slots[0].append([b"new", 3])
    for _ in range(2):
        cluster.now_ms += REPLICAS_AGE_MAX_MS / 2
        cluster.execute("GET", LOW)
    assert [address for address, _ in cluster.sent()] == [A, A, ("new", 3)]


def test_periodic_refresh_asks_only_the_node_that_the_call_needs() -> None:
    cluster = FakeCluster(read_from="replica")
    cluster.execute("SET", LOW, 1)
    cluster.log.clear()
    for _ in range(20):
        cluster.now_ms += REPLICAS_AGE_MAX_MS
        cluster.execute("SET", LOW, 1)
    assert [address for address, _ in cluster.log] == [A] * 40


@pytest.mark.parametrize("error", [f"MOVED {key_slot(LOW)} a:1", "READONLY This is a replica."])
def test_client_reconnects_to_a_name_that_may_have_moved(error: str) -> None:
    cluster, effects = FakeCluster(), []
    perform = cluster.perform
    vars(cluster)["perform"] = lambda effect: (effects.append(effect), perform(effect))
    cluster.rules.append(first_times(1, b"SET", reply_error(error)))
    cluster.execute("SET", LOW, 1)
    assert Retain([B]) in effects


def test_retry_timeout_does_not_shorten_the_socket_timeout() -> None:
    cluster = FakeCluster(socket_timeout=30)
    cluster.execute("GET", LOW)
    assert cluster.timeouts[-1] == 30_000
