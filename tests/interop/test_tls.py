"""TLS interoperability with Redis: replication in both directions, MIGRATE, redis-cli and redis-py."""

import subprocess
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
import redis

from tests.support.processes import in_sync, wait_for_cluster_ok, wait_until

from .test_replication import DEBUG, load_while

Processes = Any
Certificates = Any
TIMEOUT_S = 30.0


def tls_port(server: Any) -> int:
    return int(server.call("CONFIG", "GET", "tls-port")[1])


@pytest.fixture
def start(processes: Processes, certificates: Certificates) -> Callable[..., Any]:
    """Provide a function that starts a "node" or "redis" server with a TLS port and TLS for outgoing connections."""

    def started(kind: str, **options: str) -> Any:
        given = certificates.directives(tls_replication="yes", tls_cluster="yes", **DEBUG) | options
        return getattr(processes, kind)(**given)

    return started


@pytest.mark.parametrize(("primary_kind", "replica_kind"), [("node", "redis"), ("redis", "node"), ("node", "node")])
@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_a_replica_follows_its_primary(
    start: Callable[..., Any], primary_kind: str, replica_kind: str, diskless: str
) -> None:
    primary = start(primary_kind, repl_diskless_sync=diskless)
    replica = start(replica_kind)
    load_while(primary, lambda: replica.call("REPLICAOF", "127.0.0.1", tls_port(primary)))
    wait_until(lambda: in_sync(primary, replica), "the replica is in sync")
    listed = primary.info("replication")["slave0"]
    assert f"port={tls_port(replica)}," in listed


def test_running_cluster_can_switch_to_tls(processes: Processes, certificates: Certificates) -> None:
    options = {"cluster_enabled": "yes", "cluster_secret": "secret", **DEBUG}
    primary, replica = (processes.node(**certificates.directives(**options)) for _ in range(2))
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    replica.call("CLUSTER", "MEET", "127.0.0.1", primary.port)
    node_id = primary.call("CLUSTER", "MYID")
    wait_until(lambda: node_id in replica.call("CLUSTER", "NODES"), "the nodes have met")
    wait_for_cluster_ok(replica)
    replica.call("CLUSTER", "REPLICATE", node_id)
    wait_until(lambda: in_sync(primary, replica), "the replica is in sync")
    for server in (primary, replica):
        server.call("CONFIG", "SET", "tls-replication", "yes", "tls-cluster", "yes")
    wait_until(lambda: replica.info("replication")["master_port"] == str(tls_port(primary)), "it goes to the TLS port")
    primary.call("SET", "k", "v")
    wait_until(lambda: in_sync(primary, replica), "the replica is in sync again")


def test_replica_logs_reason_for_failed_tls_handshake(start: Callable[..., Any], certificates: Certificates) -> None:
    expired = certificates.authority.issue("expired", valid=timedelta(minutes=-5))
    primary = start("redis", tls_cert_file=str(expired.certificate), tls_key_file=str(expired.key))
    replica = start("node")
    replica.call("REPLICAOF", "127.0.0.1", tls_port(primary))
    wait_until(lambda: "Unable to connect to MASTER: TLS: certificate has expired" in replica.log(), "the log says it")


@pytest.mark.parametrize(("source_kind", "target_kind"), [("node", "redis"), ("redis", "node")])
def test_migrate_moves_keys_over_tls(start: Callable[..., Any], source_kind: str, target_kind: str) -> None:
    source, target = start(source_kind), start(target_kind)
    values = {f"k{size}": b"v" * size for size in (1, 20_000, 2_000_000)}
    for key, value in values.items():
        source.call("SET", key, value)
    assert source.call("MIGRATE", "127.0.0.1", tls_port(target), "", 0, 5000, "KEYS", *values) == b"OK"
    assert {key: target.call("GET", key) for key in values} == values
    assert source.call("DBSIZE") == 0


@pytest.mark.requires("redis-cli")
def test_redis_cli_and_redis_py_connect_with_standard_tls_options(
    start: Callable[..., Any], certificates: Certificates
) -> None:
    node = start("node")
    command = ["redis-cli", "-p", str(tls_port(node)), *certificates.arguments(), "SET", "k", "v"]
    assert subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=True).stdout == "OK\n"
    with redis.Redis(port=tls_port(node), **certificates.options()) as client:
        assert client.get("k") == b"v"
        assert client.ping()
        client.set("large", b"x" * 5_000_000)
        assert client.strlen("large") == 5_000_000
