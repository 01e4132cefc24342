"""Test clusters and servers with TLS, a password and ACL users."""

import stat
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
import redis
from pyredis_cluster import ClusterClient
from pyredis_cluster.testing import LocalCluster, LocalNode, OperatorError
from redis.exceptions import AuthenticationError, NoPermissionError

PASSWORD = 'it\'s "a" p@ss/word#1'
USERS = {"reader": "~* +@read +@connection +cluster|slots", "shop": "~cart:* +@all"}


@pytest.fixture(scope="module")
def cluster(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(1, 2, tls=True, password=PASSWORD, users=USERS) as started:
        yield started


def test_the_urls_are_enough_for_each_client(cluster: LocalCluster) -> None:
    assert cluster.url.startswith("rediss://")
    with redis.RedisCluster.from_url(cluster.url) as client, ClusterClient.from_url(cluster.url) as bundled:
        assert (client.incr("visits"), bundled.incr("visits")) == (1, 2)
    with redis.Redis.from_url(cluster.gateway_url) as client:
        assert client.incr("jobs") == 1


def test_users_have_their_own_permissions(cluster: LocalCluster) -> None:
    with redis.RedisCluster.from_url(cluster.url_for("reader")) as reader:
        assert reader.get("cart:7") is None
        with pytest.raises(NoPermissionError):
            reader.set("cart:7", "apple")
    with redis.Redis.from_url(cluster.gateway_url_for("shop")) as shop:
        assert shop.set("cart:7", "apple")
        with pytest.raises(NoPermissionError):
            shop.get("user:7")
    with pytest.raises(OperatorError, match="no user 'nobody'"):
        cluster.url_for("nobody")


def test_clients_keep_working_when_the_nodes_are_replaced(cluster: LocalCluster) -> None:
    with redis.Redis.from_url(cluster.gateway_url_for("shop")) as shop:
        shop.set("cart:7", "apple")
        cluster.primary_for("cart:7").kill()
        assert shop.set("cart:8", "pear")
        cluster.reset()
        assert shop.get("cart:8") is None


def test_the_password_is_in_no_report_command_line_or_readable_file(cluster: LocalCluster) -> None:
    assert cluster.gateway_url
    assert "p@ss" not in cluster.describe()
    started = psutil.Process(cluster.nodes[0].pid).parent().children()
    workspace = Path(psutil.Process(cluster.nodes[0].pid).cwd()).parents[1]
    assert "p@ss" not in str([process.cmdline() for process in started])
    files = [path for path in workspace.rglob("*") if path.suffix in (".conf", ".json", ".log")]
    assert {stat.S_IMODE(path.stat().st_mode) for path in files if b"p@ss" in path.read_bytes()} == {0o600}


@pytest.mark.system
def test_a_server_requires_its_password() -> None:
    with LocalNode(tls=True, password=PASSWORD) as node:
        files = node.tls_files
        assert files is not None
        tls = {"ssl": True, "ssl_ca_certs": files.cacert, "ssl_certfile": files.cert, "ssl_keyfile": files.key}
        with redis.Redis(node.host, node.port, password=PASSWORD, **tls) as client:
            assert client.ping()
        with redis.Redis(node.host, node.port, retry=None, **tls) as client, pytest.raises(AuthenticationError):
            client.ping()


def test_the_default_user_cannot_be_redefined() -> None:
    with pytest.raises(ValueError, match="use `password`"):
        LocalNode(users={"default": "-@all"})
