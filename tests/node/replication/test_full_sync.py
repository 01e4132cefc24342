"""A full sync that its replica abandons does not hold up the next one."""

import socket

import pytest

from tests.support.processes import START_TIMEOUT_S, Processes, wait_until


@pytest.mark.parametrize("save", ["", "3600 1"])
@pytest.mark.parametrize("capability", [b"psync2", b"eof"], ids=["file", "diskless"])
def test_next_sync_starts_at_once(processes: Processes, save: str, capability: bytes) -> None:
    node = processes.node(save=save, repl_diskless_sync_delay="0", repl_ping_replica_period="3600")
    node.call("SET", "k", "v")
    node.call("CONFIG", "SET", "rdb-key-save-delay", 200_000)
    with socket.create_connection(("127.0.0.1", node.port)) as abandoned:
        abandoned.sendall(b"REPLCONF capa %b\r\n" % capability)
        assert abandoned.recv(5) == b"+OK\r\n"
        abandoned.sendall(b"SYNC\r\n")
        wait_until(lambda: node.info("stats")["total_forks"] == "1", "the snapshot has started")
    wait_until(lambda: node.info("persistence")["rdb_bgsave_in_progress"] == "0", "the child has exited")
    with socket.create_connection(("127.0.0.1", node.port), START_TIMEOUT_S) as replica:
        replica.sendall(b"PSYNC ? -1\r\n")
        assert replica.recv(11) == b"+FULLRESYNC"
