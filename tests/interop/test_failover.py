"""FAILOVER under write load, with nodes and redis-server each as the old and the new primary."""

import threading
from typing import Any

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import in_sync, wait_until

Processes = Any

OPTIONS = {"enable_debug_command": "yes", "repl_diskless_sync_delay": "0"}
REFUSED_ORDERS = [
    "ABORT",
    "ABORT NOW",
    "TO 127.0.0.1",
    "TO 127.0.0.1 x",
    "TO 127.0.0.1 1",
    "TO 127.0.0.1 1 TO 127.0.0.1 1",
    "TIMEOUT",
    "TIMEOUT x",
    "TIMEOUT 0",
    "TIMEOUT -1",
    "FORCE",
    "FORCE FORCE",
    "TO 127.0.0.1 1 FORCE",
    "TO 127.0.0.1 1 TIMEOUT 5",
]


def is_online_and_in_sync(primary: Any, replica: Any) -> bool:
    # After a diskless full sync, redis-server marks a replica online only when it first acknowledges.
    return "state=online" in primary.info("replication").get("slave0", "") and in_sync(primary, replica)


class Load:
    """A thread that increments a counter until the server rejects the write."""

    def __init__(self, server: Any) -> None:
        self.acknowledged = 0
        self.refusal = ""
        self._port = server.port
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        with Connection("127.0.0.1", self._port) as link:
            try:
                while True:
                    self.acknowledged = link.call("INCR", "counter")
            except ResponseError as error:
                self.refusal = str(error)

    def end(self) -> int:
        """Wait for the READONLY error and return the last acknowledged value."""
        self._thread.join(20)
        assert self.refusal.startswith("READONLY")
        return self.acknowledged


@pytest.mark.parametrize(("ours", "theirs"), [("node", "node"), ("node", "redis"), ("redis", "node")])
def test_failover_keeps_acknowledged_writes_and_demotes_old_primary(
    processes: Processes, ours: str, theirs: str
) -> None:
    primary = getattr(processes, ours)(**OPTIONS)
    heir = getattr(processes, theirs)(**OPTIONS)
    heir.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: is_online_and_in_sync(primary, heir), "the replica is in sync")
    load = Load(primary)
    wait_until(lambda: load.acknowledged > 100, "writes go on")
    assert primary.call("FAILOVER", "TO", "127.0.0.1", heir.port) == b"OK"
    last = load.end()
    wait_until(lambda: heir.info("replication")["role"] == "master", "the heir leads")
    assert last == int(heir.call("GET", "counter"))
    assert heir.call("INCR", "counter") == last + 1
    wait_until(lambda: is_online_and_in_sync(heir, primary), "the old primary follows")
    assert primary.info("replication")["master_failover_state"] == "no-failover"
    stats = heir.info("stats")
    assert (stats["sync_partial_ok"], stats["sync_full"]) == ("1", "0")


def refusal(server: Any, order: str) -> str:
    with pytest.raises(ResponseError) as caught:
        server.call("FAILOVER", *order.split())
    return str(caught.value)


def test_failover_errors_match_redis_server(processes: Processes) -> None:
    servers = processes.node(**OPTIONS), processes.redis(**OPTIONS)
    replicas = processes.redis(**OPTIONS), processes.redis(**OPTIONS)

    def compare(where: str) -> None:
        for order in REFUSED_ORDERS:
            assert refusal(servers[0], order) == refusal(servers[1], order), (where, order)

    compare("without replicas")
    for server, replica in zip(servers, replicas, strict=True):
        replica.call("REPLICAOF", "127.0.0.1", server.port)
        wait_until(
            lambda server=server, replica=replica: is_online_and_in_sync(server, replica), "the replica is in sync"
        )
    compare("with a replica")
    for server, replica in zip(servers, replicas, strict=True):
        replica.call("REPLICAOF", "NO", "ONE")
        server.call("REPLICAOF", "127.0.0.1", replica.port)
    compare("as a replica")
