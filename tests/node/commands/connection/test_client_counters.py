"""The traffic and command counters of CLIENT LIST."""

import pytest
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import Processes, wait_until


def counters(line: bytes) -> list[int]:
    """Return the bytes in, bytes out, commands, reads, pipelined requests and pipelines."""
    return [int(field.partition(b"=")[2]) for field in line[line.index(b"tot-net-in=") :].split()]


@pytest.mark.parametrize("program", ["node", pytest.param("redis_8", marks=pytest.mark.requires("redis-8"))])
def test_counters_follow_the_traffic(processes: Processes, program: str) -> None:
    server = getattr(processes, program)()
    with Connection("127.0.0.1", server.port) as link:
        identifier = link.call("CLIENT", "ID")
        for requests, expected in {
            "PING | PING | PING": [42, 21, 3, 1, 3, 1],
            "GET": [13, 50, 0, 1, 1, 1],
            "MULTI | PING | PING": [43, 23, 1, 1, 3, 1],
            "EXEC": [14, 18, 3, 1, 1, 1],
            "EVAL redis.call('ping');redis.call('ping') 0": [65, 5, 3, 1, 1, 1],
            "BLPOP q 0.01 | PING": [46, 12, 2, 1, 2, 1],
        }.items():
            before = counters(server.call("CLIENT", "LIST", "ID", identifier))
            link.pipeline(request.split() for request in requests.split("|"))
            after = counters(server.call("CLIENT", "LIST", "ID", identifier))
            assert [new - old for old, new in zip(before, after, strict=True)] == expected, requests


def test_both_ends_of_a_replication_link_count_the_stream(processes: Processes) -> None:
    primary, replica = processes.node(repl_diskless_sync_delay="0"), processes.node()
    replica.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: replica.call("ROLE")[3] == b"connected", "the replica is in sync")
    primary.call("SET", "k", "x" * 5000)
    wait_until(lambda: replica.call("EXISTS", "k"), "the replica has the key")
    assert counters(primary.call("CLIENT", "LIST", "TYPE", "replica"))[1] > 5000
    assert counters(replica.call("CLIENT", "LIST", "TYPE", "master"))[0] > 5000
