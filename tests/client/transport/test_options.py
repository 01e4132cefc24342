"""Client options."""

import inspect
import ssl
from asyncio.proactor_events import BaseProactorEventLoop
from typing import Any
from unittest.mock import Mock

import pytest
import redis
import redis.asyncio
from pyredis_cluster import AsyncioClusterClient, ClusterClient
from pyredis_cluster.client.transport.options import ClientOptions, ClientSettings, parse_url
from pyredis_cluster.client.transport.unsupported import REMEDIES
from redis.connection import URL_QUERY_ARGUMENT_PARSERS


def test_repr_omits_passwords() -> None:
    assert "secret" not in repr(ClientOptions(password="secret", ssl=True, ssl_password="secret"))


def test_every_redis_py_option_is_implemented_or_has_a_remedy() -> None:
    classes = redis.Redis, redis.RedisCluster, redis.asyncio.Redis, redis.asyncio.RedisCluster
    theirs = {name for cls in classes for name in inspect.signature(cls.__init__).parameters}
    ours = {*ClientSettings.__annotations__, "self", "kwargs", "host", "port", "startup_nodes"}
    assert theirs.union(URL_QUERY_ARGUMENT_PARSERS) - ours - set(REMEDIES) == set()
    assert ours.isdisjoint(REMEDIES)


def test_unsupported_option_says_what_to_use() -> None:
    with pytest.raises(TypeError, match=r"'cluster_error_retry_attempts' is not supported\. Use retry="):
        ClusterClient(cluster_error_retry_attempts=3)
    with pytest.raises(ValueError, match=r"'timeout' is not supported\. Use pool_wait_ms"):
        ClusterClient.from_url("redis://host?timeout=3")
    with pytest.raises(TypeError, match="unknown option 'pasword'"):
        ClusterClient(pasword="x")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"availability_zone": "a"}, "pass read_from"),
        ({"read_from": "replica", "read_from_replicas": True}, "contradicts"),
        ({"load_balancing_strategy": "fastest"}, "must be one of"),
        ({"credential_provider": redis.CredentialProvider(), "password": "x"}, "either"),
        ({"credential_provider": Mock(["on_next"])}, "streaming"),
        ({"socket_keepalive": False, "socket_keepalive_options": {1: 1}}, "without socket_keepalive"),
        ({"socket_keepalive_options": {9999: 1}}, "invalid socket_keepalive_options"),
        ({"ssl_ca_certs": "ca.crt"}, "without TLS"),
        ({"encoding": "klingon"}, "invalid encoding"),
        ({"health_check_interval": -1}, "0 or more"),
        ({"retry": 3}, "must be a redis.retry.Retry"),
    ],
)
def test_option_that_would_have_no_effect_is_rejected(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        ClusterClient(**options)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-32", "cp037"])
def test_encoding_that_changes_ascii_is_rejected(encoding: str) -> None:
    with pytest.raises(ValueError, match=f"encoding '{encoding}' changes ASCII text"):
        ClusterClient(encoding=encoding)


@pytest.mark.parametrize("encoding", ["UTF8", "ascii", "cp1252", "gbk", "shift_jis", "koi8-r"])
def test_encoding_that_extends_ascii_sends_the_usual_handshake(encoding: str) -> None:
    assert ClientOptions(encoding=encoding).handshake(("host", 1)) == ClientOptions().handshake(("host", 1))


def test_none_means_what_it_does_in_redis_py() -> None:
    assert ClusterClient(username=None, protocol=None, max_connections=None).options == ClientOptions()
    assert ClientOptions(ssl=True, ssl_cert_reqs=None).tls.verify_mode == ssl.CERT_NONE


def test_url_sets_the_database_and_scalar_options() -> None:
    _, options = parse_url("rediss://host/2?health_check_interval=5&socket_keepalive=no&ssl_min_version=772")
    expected = {"db": 2, "health_check_interval": 5, "socket_keepalive": False}
    assert options == {**expected, "ssl": True, "ssl_min_version": ssl.TLSVersion.TLSv1_3}
    assert parse_url("redis://host/2?db=3")[1] == {"db": 3}


@pytest.mark.parametrize("url", ["redis://host/one", "redis://host?retry=3", "unix:///run/redis.sock"])
def test_invalid_url_is_rejected(url: str) -> None:
    with pytest.raises(ValueError, match="URL"):
        parse_url(url)


def test_asyncio_client_names_the_event_loop_to_use_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AsyncioClusterClient._backend, "get_loop", lambda: Mock(BaseProactorEventLoop))
    with pytest.raises(RuntimeError, match="SelectorEventLoop"):
        AsyncioClusterClient().connect().send(None)


def test_url_overrides_keyword_arguments() -> None:
    options = ClusterClient.from_url("rediss://app:pw@host/1", db=0, username=None, password=None, ssl=False).options
    assert (options.db, options.username, options.password, options.ssl) == (1, "app", "pw", True)
