"""The tools reach nodes by their announced host names where their IP addresses are private."""

import socket

import pytest
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import wait_until

from .support import command, contents, fill, ports_of

PUBLIC_IPS = {"source.invalid": "192.0.2.1"}


@pytest.mark.parametrize("fault", ["silence", "another server"])
def test_source_is_reached_by_its_host_names(target: LocalCluster, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    connect, resolve, stranger = socket.create_connection, socket.getaddrinfo, target.nodes[0].port

    def connect_from_outside(address: tuple[str, int], **options: float) -> socket.socket:
        host, port = address
        if port in ports and host != "source.invalid":
            if fault == "silence":
                raise TimeoutError
            port = stranger
        return connect(("127.0.0.1", port), **options)

    with LocalCluster(2, 0, settings={"cluster-announce-hostname": "source.invalid"}) as source:
        ports = ports_of(source)
        wait_until(lambda: all(each.call("CLUSTER", "NODES").count(b".invalid") == 2 for each in source.nodes), "names")
        with ClusterClient("127.0.0.1", ports[0]) as client:
            fill(client, 20)
        with monkeypatch.context() as patch:
            patch.setattr(socket, "create_connection", connect_from_outside)
            patch.setattr(socket, "getaddrinfo", lambda host, *rest: resolve(PUBLIC_IPS.get(host, host), *rest))
            command("import", target, f"source.invalid:{ports[0]}")
            assert "20 keys compared, 0 differences" in command("diff", target, f"source.invalid:{ports[0]}")
        assert contents(*ports_of(target)) == contents(*ports)
