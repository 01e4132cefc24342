"""Replication to and from redis-server under a mixed write load."""

import signal
import threading
from typing import Any

import pytest
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import in_sync, wait_until

Processes = Any

LOAD_ROUNDS = 300


def write_everything(link: Connection, round_number: int) -> None:
    """Send writes that cover every kind of propagation: verbatim, rewritten, multi-command, MULTI and expiry."""
    n = round_number
    link.pipeline(
        [
            ("SET", f"s{n % 50}", "x" * (n % 100)),
            ("SET", f"e{n % 50}", n, "EX", 1000),
            ("INCRBYFLOAT", "f", "0.5"),
            ("APPEND", f"a{n % 7}", "tail"),
            ("SETRANGE", f"a{n % 7}", n % 30, "mid"),
            ("LPUSH", f"l{n % 5}", n, n + 1, n + 2),
            ("RPOP", f"l{n % 5}"),
            ("SADD", f"t{n % 5}", n, f"m{n}"),
            ("SPOP", f"t{n % 5}"),
            ("HSET", f"h{n % 5}", f"f{n}", n),
            ("HINCRBYFLOAT", f"h{n % 5}", "sum", "0.25"),
            ("ZADD", f"z{n % 5}", n / 4, f"m{n}"),
            ("ZPOPMIN", f"z{(n + 1) % 5}"),
            ("GETEX", f"s{n % 50}", "PX", 500_000),
            ("COPY", f"s{n % 50}", f"c{n % 50}", "REPLACE"),
            ("RENAME", f"c{n % 50}", f"r{n % 50}"),
            ("PEXPIRE", f"r{n % 50}", 600_000 if n % 3 else 1),
            ("MULTI",),
            ("INCR", "n"),
            ("LPUSH", "log", n),
            ("LTRIM", "log", 0, 20),
            ("EXEC",),
            ("GETDEL", f"s{(n + 7) % 50}"),
        ],
    )


def load_while(primary: Any, act: Any) -> None:
    """Run `act` in the middle of a write load."""
    failed: list[BaseException] = []

    def load() -> None:
        try:
            with Connection("127.0.0.1", primary.port) as link:
                for number in range(LOAD_ROUNDS):
                    write_everything(link, number)
        except ClientError as error:
            failed.append(error)

    thread = threading.Thread(target=load)
    thread.start()
    act()
    thread.join()
    assert not failed


DEBUG = {"enable_debug_command": "yes", "repl_diskless_sync_delay": "0"}


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_redis_server_replicates_from_node(processes: Processes, diskless: str) -> None:
    primary = processes.node(**DEBUG, repl_diskless_sync=diskless)
    replica = processes.redis(**DEBUG)
    load_while(primary, lambda: replica.call("REPLICAOF", "127.0.0.1", primary.port))
    wait_until(lambda: in_sync(primary, replica), "redis-server is in sync")
    assert int(replica.info("keyspace")["db0"].split("=")[1].split(",")[0]) > 100


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_node_replicates_from_redis_server(processes: Processes, diskless: str) -> None:
    primary = processes.redis(**DEBUG, repl_diskless_sync=diskless)
    replica = processes.node(**DEBUG)
    load_while(primary, lambda: replica.call("REPLICAOF", "127.0.0.1", primary.port))
    wait_until(lambda: in_sync(primary, replica), "the node is in sync")


def test_frozen_replica_resumes_with_partial_sync(processes: Processes) -> None:
    primary = processes.redis(**DEBUG, repl_backlog_size="10mb")
    replica = processes.node(**DEBUG)
    replica.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: in_sync(primary, replica), "the node is in sync")

    def cut() -> None:
        replica.kill(signal.SIGSTOP)
        primary.call("CLIENT", "KILL", "TYPE", "replica")
        replica.kill(signal.SIGCONT)

    load_while(primary, cut)
    wait_until(lambda: primary.info("stats")["sync_partial_ok"] == "1", "the node goes on from the backlog")
    wait_until(lambda: in_sync(primary, replica), "the node is in sync again")
    assert primary.info("stats")["sync_full"] == "1"


def test_redis_server_resumes_with_partial_sync_after_promotion(processes: Processes) -> None:
    primary = processes.node(**DEBUG)
    heir = processes.node(**DEBUG)
    other = processes.redis(**DEBUG)
    for replica in (heir, other):
        replica.call("REPLICAOF", "127.0.0.1", primary.port)
    load_while(primary, lambda: None)
    for replica in (heir, other):
        wait_until(lambda replica=replica: in_sync(primary, replica), "the replica is in sync")
    primary.kill()
    heir.call("REPLICAOF", "NO", "ONE")
    other.call("REPLICAOF", "127.0.0.1", heir.port)
    load_while(heir, lambda: None)
    wait_until(lambda: in_sync(heir, other), "redis-server follows the promoted node")
    assert heir.info("stats")["sync_partial_ok"] == "1"


def test_wait_counts_acknowledgements(processes: Processes) -> None:
    primary = processes.node(**DEBUG)
    replicas = [processes.node(**DEBUG), processes.redis(**DEBUG)]
    for replica in replicas:
        replica.call("REPLICAOF", "127.0.0.1", primary.port)
    for replica in replicas:
        wait_until(lambda replica=replica: in_sync(primary, replica), "the replica is in sync")
    with Connection("127.0.0.1", primary.port) as link:
        assert link.pipeline([("SET", "k", "v"), ("WAIT", 2, 5000)]) == [b"OK", 2]
        replicas[1].kill(signal.SIGSTOP)
        assert link.pipeline([("SET", "k", "w"), ("WAIT", 2, 200)]) == [b"OK", 1]


def test_node_relays_stream_in_a_replica_chain(processes: Processes) -> None:
    primary, middle, last = processes.redis(**DEBUG), processes.node(**DEBUG), processes.redis(**DEBUG)
    middle.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: in_sync(primary, middle), "the node is in sync")
    last.call("REPLICAOF", "127.0.0.1", middle.port)
    load_while(primary, lambda: None)
    wait_until(lambda: in_sync(primary, last), "the last one is in sync")


def write_fields_with_times(link: Connection, round_number: int) -> None:
    """Send writes to a few hashes with field TTLs, some of which expire within milliseconds."""
    n = round_number
    key, field, other = f"h{n % 7}", f"f{n % 5}", f"f{n % 3}"
    soon_ms = n % 50 + 1
    link.pipeline(
        [
            ("HSETEX", key, "EX", 1000, "FIELDS", 2, field, n, other, n),
            ("HPEXPIRE", key, soon_ms, "FIELDS", 1, other),
            ("HINCRBY", key, field, 1),
            ("HINCRBYFLOAT", key, other, "0.5"),
            ("HSETNX", key, other, n),
            ("HGETEX", key, "PX", soon_ms + 20, "FIELDS", 1, field),
            ("HPERSIST", key, "FIELDS", 1, other),
            ("COPY", key, "copy", "REPLACE"),
            ("HSET", "large", *[word for number in range(n, n + 20) for word in (f"f{number}", "x" * 70)]),
            ("HEXPIRE", "large", 1000 + n, "FIELDS", 2, f"f{n}", f"f{n + 1}"),
            ("HRANDFIELD", key, 2),
        ],
    )


def test_hash_field_ttls_replicate_to_and_from_redis_8(processes: Processes) -> None:
    above, node, below = processes.redis_8(**DEBUG), processes.node(**DEBUG), processes.redis_8(**DEBUG)
    for primary, replica in ((above, node), (node, below)):
        with Connection("127.0.0.1", primary.port) as link:
            for number in range(100):
                write_fields_with_times(link, number)
            replica.call("REPLICAOF", "127.0.0.1", primary.port)
            for number in range(100, 300):
                write_fields_with_times(link, number)
        wait_until(lambda: in_sync(primary, replica), "all fields are the same")  # noqa: B023
        replica.call("REPLICAOF", "NO", "ONE")
        assert b"subexpiry=" in replica.call("INFO", "keyspace")
