"""Tests of shop.py. The `redis_cluster` fixtures come with pyredis-cluster."""

import io
import json
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest
from pyredis_cluster import ClusterClient

from .shop import Database, Shop


@pytest.fixture
def database(tmp_path):
    return Database(tmp_path / "shop.db")


@pytest.fixture
def shop(redis_cluster, database):
    with ClusterClient.from_url(redis_cluster.url) as client:
        yield Shop(client, database, timeout=30)


def request(shop, method, path, value=None):
    """Call the application, and return the status code and the decoded body."""
    body, statuses = json.dumps(value).encode(), []
    environ = {"REQUEST_METHOD": method, "PATH_INFO": path, "REMOTE_ADDR": "192.0.2.1"}
    environ |= {"CONTENT_LENGTH": len(body), "wsgi.input": io.BytesIO(body)}
    (response,) = shop(environ, lambda status, headers: statuses.append(status))
    return int(statuses[0].split()[0]), json.loads(response)


def test_a_price_is_cached_for_a_minute(shop, database, redis_cluster):
    request(shop, "PUT", "/prices/apple", 120)
    assert database.load_price("apple") == 120
    database.save_price("apple", 150)
    assert request(shop, "GET", "/prices/apple") == (200, 120)
    redis_cluster.elapse(60)
    assert request(shop, "GET", "/prices/apple") == (200, 150)


def test_the_eleventh_request_must_wait(shop, redis_cluster):
    assert [request(shop, "GET", "/prices/pear")[0] for _ in range(11)] == [404] * 10 + [429]
    redis_cluster.elapse(60)
    assert request(shop, "GET", "/prices/pear")[0] == 404


def test_an_old_cart_does_not_overwrite_a_newer_one(database):
    database.save_cart("ada", ["apple", "pear"], version=2)
    database.save_cart("ada", ["apple"], version=1)
    assert database.load_cart("ada") == ["apple", "pear"]


def test_an_unsaved_cart_survives_a_failover(redis_cluster_factory, database):
    cluster = redis_cluster_factory(shards=1, replicas=2, durability="sync")
    with ClusterClient.from_url(cluster.url) as client:
        shop = Shop(client, database, timeout=30)
        request(shop, "PUT", "/carts/ada", ["apple"])
        assert database.load_cart("ada") is None
        cluster.nodes[0].kill()
        cluster.wait_until_ok()
        assert request(shop, "GET", "/carts/ada") == (200, ["apple"])
        shop.carts.flush()
        assert database.load_cart("ada") == ["apple"]


def test_prices_are_served_while_the_cluster_is_down(database):
    database.save_price("apple", 120)
    shop = Shop(ClusterClient("127.0.0.1", 1, retry_timeout_ms=1), database)
    assert request(shop, "GET", "/prices/apple") == (200, 120)
    assert request(shop, "GET", "/carts/ada") == (503, None)


def test_the_program_serves_http(redis_cluster, tmp_path):
    command = [sys.executable, Path(__file__).with_name("shop.py"), "--url", redis_cluster.url, "--port", "0"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as server:
        connection = HTTPConnection(server.stdout.readline().strip().partition("//")[2])
        try:
            connection.request("PUT", "/prices/apple", "120")
            with connection.getresponse() as response:
                assert (response.status, json.load(response)) == (200, 120)
        finally:
            server.kill()
