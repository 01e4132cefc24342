"""A script that exceeds busy-reply-threshold: other clients get BUSY and can kill it."""

import time
from collections.abc import Iterator
from threading import Thread
from typing import TYPE_CHECKING, Any

import pytest
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import wait_until

if TYPE_CHECKING:
    from tests.support.processes import Processes, ServerProcess

FOREVER = "while true do redis.call('get', 'k') end"


class Running:
    """A script running on another connection. `outcome` is its reply or error."""

    def __init__(self, server: ServerProcess, script: str) -> None:
        self.outcome: Any = None
        self._thread = Thread(target=self._run, args=(server, script))
        self._thread.start()

    def _run(self, server: ServerProcess, script: str) -> None:
        try:
            self.outcome = server.call("EVAL", script, 0)
        except ClientError as error:
            self.outcome = error

    def end(self) -> str:
        self._thread.join()
        return str(self.outcome)


def is_busy(server: ServerProcess) -> bool:
    try:
        server.call("PING")
    except ResponseError as error:
        return error.message.startswith("BUSY ")
    return False


@pytest.fixture
def node(processes: Processes) -> Iterator[ServerProcess]:
    processes.forks_nodes = False
    yield processes.node(busy_reply_threshold="20")


def test_other_clients_get_busy_and_can_kill_the_script(node: ServerProcess) -> None:
    running = Running(node, FOREVER)
    wait_until(lambda: is_busy(node), "the node is busy")
    with pytest.raises(ResponseError, match=r"BUSY .*SCRIPT KILL"):
        node.call("FUNCTION", "KILL")
    assert node.call("SCRIPT", "KILL") == b"OK"
    assert "Script killed by user with SCRIPT KILL... script: " in running.end()
    assert node.call("PING") == b"PONG"


def test_pipeline_is_answered_in_order_while_busy(node: ServerProcess) -> None:
    """This includes requests that arrive in the same event-loop iteration as the script."""
    with Connection("127.0.0.1", node.port) as link:
        running = Running(node, FOREVER)
        wait_until(lambda: is_busy(node), "the node is busy")
        replies = link.pipeline([["PING"], ["SCRIPT", "KILL"], ["ECHO", "x"]])
        assert str(replies[0]).startswith("BUSY ")
        assert replies[1] == b"OK"
        running.end()
        assert link.call("ECHO", "after") == b"after"


@pytest.mark.system
def test_replication_waits_for_a_busy_script(node: ServerProcess, processes: Processes) -> None:
    """Writes from the primary are applied after the script ends."""
    primary = processes.node()
    primary.call("SET", "k", "before")
    node.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: node.call("GET", "k") == b"before", "the replica has the key")
    running = Running(node, "while redis.call('get', 'k') == 'before' do end return 'changed'")
    wait_until(lambda: is_busy(node), "the node is busy")
    primary.call("SET", "k", "after")
    time.sleep(0.2)
    assert node.call("SCRIPT", "KILL") == b"OK"
    assert "Script killed by user" in running.end()
    wait_until(lambda: node.call("GET", "k") == b"after", "the replica has the change")


def test_only_shutdown_nosave_stops_a_script_that_has_written(node: ServerProcess) -> None:
    running = Running(node, f"redis.call('set', 'k', 1) {FOREVER}")
    wait_until(lambda: is_busy(node), "the node is busy")
    with pytest.raises(ResponseError, match="UNKILLABLE"):
        node.call("SCRIPT", "KILL")
    with pytest.raises(ResponseError, match="BUSY"):
        node.call("SHUTDOWN")
    with pytest.raises(ClientError):
        node.call("SHUTDOWN", "NOSAVE")
    assert node.process is not None
    assert node.process.wait(60) == 0
    running.end()


def test_time_advances_once_a_script_is_busy(node: ServerProcess) -> None:
    script = "local start = redis.call('TIME')[2] while redis.call('TIME')[2] == start do end return 1"
    assert node.call("EVAL", script, 0) == 1


def test_shutdown_times_out_during_a_busy_script(node: ServerProcess, processes: Processes) -> None:
    node.call("CONFIG", "SET", "shutdown-timeout", 1, "repl-diskless-sync-delay", 0)
    replica = processes.node()
    replica.call("REPLICAOF", "127.0.0.1", node.port)
    node.call("SET", "k", "replicated")
    wait_until(lambda: replica.call("GET", "k") == b"replicated", "the replica has the key")
    replica.call("CLIENT", "PAUSE", 60_000, "WRITE")
    node.call("SET", "k", "not acknowledged")
    running = Running(node, f"redis.call('set', 'k', 1) {FOREVER}")
    wait_until(lambda: is_busy(node), "the node is busy")
    with pytest.raises(ClientError):
        node.call("SHUTDOWN", "NOSAVE")
    assert node.process is not None and node.process.wait(60) == 0
    assert "Waiting for replicas" in node.log()
    running.end()
