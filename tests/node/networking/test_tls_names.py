"""A certificate for another name gets no password from a client, a tool or a node."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.admin.connections import Access, TlsFiles
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.options import ClientOptions
from pyredis_cluster.errors import NodeUnreachable
from pyredis_cluster.local.certificates import tls_directives
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.host.clock import Clock
from pyredis_cluster.node.networking.tls import Tls

from tests.support.processes import (
    Certificates,
    Processes,
    ServerProcess,
    free_port,
    list_arguments,
    wait_for_cluster_ok,
    wait_until,
)


@pytest.mark.parametrize("store", [{}, {"ssl_ca_path": "/etc/ssl/certs/"}])
def test_client_checks_names_with_the_systems_store(store: dict[str, Any], certificates: Certificates) -> None:
    assert ClientOptions(ssl=True, ssl_check_hostname=False, **store).tls.check_hostname
    assert not ClientOptions(**certificates.options(), ssl_check_hostname=False).tls.check_hostname


@pytest.mark.parametrize("options", [{}, {"tls_check_hostname": "yes"}, {"tls_ca_cert_dir": "/etc/ssl/certs"}])
def test_node_checks_names_on_request_or_with_the_systems_store(
    options: dict[str, str], certificates: Certificates
) -> None:
    assert Tls(Config(**certificates.directives(**options)), Clock()).connecting.check_hostname == bool(options)


def test_create_and_deploy_turn_the_check_on() -> None:
    assert ("tls-check-hostname", "yes") in tls_directives(Path())
    assert "\ntls-check-hostname yes\n" in (Path(__file__).parents[3] / "deploy/conf/cluster-node.conf").read_text()


def start_pair(processes: Processes, certificates: Certificates, hostname: str) -> list[ServerProcess]:
    """Start a cluster of two nodes that announce `hostname`. Their certificate is for "localhost" and no address."""
    issued = certificates.authority.issue("named", ["localhost"])
    options = {"tls_cert_file": str(issued.certificate), "tls_key_file": str(issued.key), "tls_auth_clients": "no"}
    options |= dict.fromkeys(["cluster_enabled", "tls_cluster", "tls_replication", "tls_check_hostname"], "yes")
    options |= {"cluster_secret": "secret", "cluster_announce_hostname": hostname, "repl_diskless_sync_delay": "0"}
    primary, replica = (processes.node(**certificates.directives(**options)) for _ in range(2))
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    replica.call("CLUSTER", "MEET", "127.0.0.1", read_tls_port(primary))
    wait_for_cluster_ok(replica)
    replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
    return [primary, replica]


def read_tls_port(node: ServerProcess) -> int:
    return int(node.call("CONFIG", "GET", "tls-port")[1])


def test_nodes_and_tools_accept_the_name_that_a_member_announces(
    processes: Processes, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary, replica = start_pair(processes, certificates, "localhost")
    wait_until(lambda: replica.info("replication")["master_link_status"] == "up", "the replica is connected")
    assert primary.call("CATALOG", "SET", "hz", 20) == 1
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates.authority.certificate_path))
    access = Access(tls=TlsFiles(cert=str(certificates.client.certificate), key=str(certificates.client.key)))
    with pytest.raises(NodeUnreachable, match="mismatch"):
        access.connect(Address("127.0.0.1", read_tls_port(primary)))
    with read_topology([Address("localhost", read_tls_port(primary))], access) as topology:
        assert len(topology.members) == 2


@pytest.mark.exhaustive
@pytest.mark.parametrize(("hostname", "reason"), [("other", "mismatch"), ("a..b", "no certificate can have")])
def test_nodes_reject_a_certificate_for_another_name(
    processes: Processes, certificates: Certificates, hostname: str, reason: str
) -> None:
    primary, replica = start_pair(processes, certificates, hostname)
    wait_until(lambda: reason in replica.log(), "the replica rejects its primary")
    assert primary.info("replication")["connected_slaves"] == "0"
    with pytest.raises(ResponseError, match="NOQUORUM"):
        primary.call("CATALOG", "SET", "hz", 20)


def test_tls_on_the_bus_needs_a_secret(processes: Processes, certificates: Certificates, tmp_path: Path) -> None:
    options = certificates.directives(cluster_enabled="yes", cluster_allow_insecure_bus="yes")
    with pytest.raises(ResponseError, match="needs a cluster secret"):
        processes.node(**options).call("CONFIG", "SET", "tls-cluster", "yes")
    arguments = list_arguments(options | {"tls_cluster": "yes", "port": "0", "tls_port": str(free_port())})
    command = [sys.executable, "-m", "pyredis_cluster.node", *arguments]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 1 and "tls-cluster needs a cluster secret" in ended.stdout + ended.stderr
