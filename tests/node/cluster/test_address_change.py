"""Real nodes that restart on other loopback addresses find each other by hostname."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.waiting import describe_unready, wait_until_members
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.cli.options import Operator
from pyredis_cluster.client.sync.client import ClusterClient

from tests.support.processes import START_TIMEOUT_S, free_port

pytestmark = pytest.mark.long

# The first argument is a subnet. In the node's process, "node-3.test" then resolves to <subnet>.3.
NODE_WITH_FAKE_DNS = """
import re, socket, sys
from pyredis_cluster.node.main import main
subnet, getaddrinfo = sys.argv.pop(1), socket.getaddrinfo
def resolve(host, *args, **kwargs):
    match = re.fullmatch(r"node-(\\d+)\\.test", str(host))
    return getaddrinfo(f"{subnet}.{match[1]}" if match else host, *args, **kwargs)
socket.getaddrinfo = resolve
main()
"""


@contextmanager
def run_nodes(directory: Path, ports: list[int], subnet: str, *, dns_subnet: str) -> Iterator[list[Address]]:
    addresses = [Address(f"{subnet}.{number}", port) for number, port in enumerate(ports, start=1)]
    processes = []
    try:
        for number, address in enumerate(addresses, start=1):
            home = directory / str(number)
            home.mkdir(exist_ok=True)
            options = (
                f"--bind {address.host} --port {address.port} --cluster-enabled yes --appendonly yes --logfile log "
                f"--protected-mode no --cluster-announce-hostname node-{number}.test"
            )
            command = [sys.executable, "-c", NODE_WITH_FAKE_DNS, dns_subnet, *options.split()]
            processes.append(subprocess.Popen(command, cwd=home))
        for address in addresses:
            with closing(AdminConnection(address, Access())) as link:
                wait_until_members([link], lambda _: None, START_TIMEOUT_S)
        yield addresses
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()


def test_cluster_recovers_when_all_addresses_change(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(4)]
    keys = [f"key:{number}" for number in range(20)]
    with run_nodes(tmp_path, ports, "127.0.1", dns_subnet="127.0.1") as addresses:
        create_cluster(addresses, 1, Access(), lambda _: None)
        with ClusterClient(addresses[0].host, ports[0]) as client:
            for key in keys:
                client.set(key, key)

    with run_nodes(tmp_path, ports, "127.0.2", dns_subnet="127.0.1") as addresses:
        result = CliRunner().invoke(cli, ["fix", "--yes", "--cluster", str(addresses[0])], obj=Operator())
        assert result.exit_code == 1, result.output
        assert "the cluster is still down" in result.output

    with run_nodes(tmp_path, ports, "127.0.3", dns_subnet="127.0.3") as addresses:
        links = [AdminConnection(address, Access()) for address in addresses]
        try:
            members = wait_until_members(links, describe_unready, START_TIMEOUT_S)
        finally:
            for link in links:
                link.close()
        assert {view.address for view in members[0].views.values()} == set(addresses)
        with ClusterClient(addresses[0].host, ports[0]) as client:
            assert [client.get(key) for key in keys] == [key.encode() for key in keys]
