"""Standalone servers, gateways, redis-py's connection options and tracing, with each kind of client."""

import asyncio
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import redis
import trio
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from pyredis_cluster import ClusterClient
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.client.transport.options import ClientOptions
from pyredis_cluster.testing import LocalCluster
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.clients import CLIENTS, Driver
from tests.support.processes import Certificates, Processes, ServerProcess, wait_until

pytestmark = pytest.mark.system

HOST = "127.0.0.1"
PATIENT = {"socket_timeout": 30, "socket_connect_timeout": 30}
Connect = Callable[..., Any]


@pytest.fixture(scope="module")
def server(module_processes: Processes) -> ServerProcess:
    return module_processes.node()


@pytest.fixture(scope="module")
def local() -> Iterator[LocalCluster]:
    with LocalCluster(shards=2, replicas=1, settings={"cluster-node-timeout": 30_000}) as cluster:
        yield cluster


@pytest.fixture(params=CLIENTS)
async def driver(request: pytest.FixtureRequest, asyncio_loop: asyncio.AbstractEventLoop) -> AsyncIterator[Driver]:
    driver = Driver(request.param, None, asyncio_loop)
    yield driver
    await driver.close()


def connector(driver: Driver, port: int) -> Connect:
    with Connection(HOST, port, 30_000) as connection:
        connection.call("FLUSHALL")
    return lambda **options: driver.client(startup_nodes=[(HOST, port)], **PATIENT | options)


@pytest.fixture
def connect(driver: Driver, server: ServerProcess) -> Connect:
    """Return a factory for clients of an empty standalone server."""
    return connector(driver, server.port)


@pytest.fixture(params=["standalone", "gateway"])
def single_port(request: pytest.FixtureRequest, server: ServerProcess, local: LocalCluster) -> int | None:
    return server.port if request.param == "standalone" else urlsplit(local.gateway_url).port


@pytest.fixture
def connect_single(driver: Driver, single_port: int) -> Connect:
    """Return a factory for clients of an empty standalone server or gateway."""
    return connector(driver, single_port)


class Spans(InMemorySpanExporter):
    def __init__(self) -> None:
        super().__init__()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self))


# Standalone servers and gateways


async def test_databases_are_separate_and_allow_any_keys_together(connect_single: Connect) -> None:
    one, two = connect_single(db=1), connect_single(db=2, protocol=3)
    assert await one.msetnx({"a": 1, "b": 2})
    assert await one.rename("a", "c")
    assert await one.mget("a", "b", "c") == [None, b"2", b"1"]
    assert (await one.dbsize(), await two.dbsize()) == (2, 0)
    script = one.wrapped.register_script("return redis.call('INCR', KEYS[1]) + redis.call('GET', KEYS[2])")
    assert [await one.call(script, ["b", "c"]) for _ in range(3)] == [4, 5, 6]


async def test_pipelines_and_transactions_span_slots(driver: Driver, connect_single: Connect) -> None:
    client, other = connect_single(db=1), connect_single(db=1)
    for transaction, expected in ((True, 1), (False, 2)):
        pipe, awaited = driver.pipeline(client, transaction=transaction)
        pipe.incr("a").incr("b").delete("c", "d")
        assert await awaited.execute() == [expected, expected, 0]
    await awaited.watch("a", "b")
    await other.incr("b")
    pipe.multi()
    pipe.set("c", 1)
    with pytest.raises(redis.WatchError):
        await awaited.execute()


@pytest.mark.parametrize("db", [0, 1])
async def test_scan_has_one_cursor(driver: Driver, connect_single: Connect, db: int) -> None:
    client = connect_single(db=db)
    keys = {b"key%d" % number for number in range(30)}
    await client.mset(dict.fromkeys(keys, 1))
    assert set(await driver.keys(client, count=7)) == keys
    cursor, found = await client.scan(count=7)
    while cursor:
        cursor, page = await client.scan(cursor, count=7)
        found += page
    assert set(found) == keys


async def test_subscriber_receives_from_a_single_server(driver: Driver, connect_single: Connect) -> None:
    client = connect_single()
    subscriber = client.wrapped.pubsub(ignore_subscribe_messages=True)
    await driver.call(subscriber.subscribe, "news")
    await driver.call(subscriber.ssubscribe, "shard")
    for publish, channel in ((client.publish, b"news"), (client.spublish, b"shard")):
        await publish(channel, "hello")
        message = await driver.call(subscriber.get_message, timeout=30)
        assert (message["channel"], message["data"]) == (channel, b"hello")
    await driver.call(subscriber.close if driver.kind == "blocking" else subscriber.aclose)


async def test_replica_reads_fall_back_to_a_single_server(connect_single: Connect) -> None:
    assert await connect_single(read_from_replicas=True).get("a") is None


@pytest.mark.parametrize("protocol", [2, 3])
def test_single_server_is_detected_without_permission_for_cluster_slots(single_port: int, protocol: int) -> None:
    with Connection(HOST, single_port, 30_000) as admin:
        admin.call("ACL", "SETUSER", "app", "on", ">pw", "~*", "+set", "+select")
    with ClusterClient.from_url(f"redis://app:pw@{HOST}:{single_port}/3?protocol={protocol}", **PATIENT) as client:
        assert client.set("a", 1)


def test_cluster_rejects_a_database_other_than_0(local: LocalCluster) -> None:
    client = ClusterClient(HOST, local.nodes[0].port, db=1, **PATIENT)
    with pytest.raises(redis.exceptions.RedisClusterException, match="gateway-port"):
        client.set("a", 1)
    client.close()


# Connection options


async def test_encoding_applies_to_arguments_and_replies(driver: Driver, connect: Connect) -> None:
    client, raw = connect(encoding="latin-1", decode_responses=True), connect()
    await client.hset("é", "ü", "ß")
    assert await raw.hgetall(b"\xe9") == {b"\xfc": b"\xdf"}
    assert await client.hgetall("é") == {"ü": "ß"}
    assert await client.dump("é") == await raw.dump(b"\xe9")
    assert await driver.keys(client, match="é*") == ["é"]
    assert await client.call(client.wrapped.register_script("return {'ö', ARGV[1]}"), args=["ä"]) == ["ö", "ä"]
    subscriber = client.wrapped.pubsub(ignore_subscribe_messages=True)
    await driver.call(subscriber.subscribe, "é")
    await raw.publish(b"\xe9", b"\xfc")
    message = await driver.call(subscriber.get_message, timeout=30)
    assert (message["channel"], message["data"]) == ("é", "ü")
    await driver.call(subscriber.close if driver.kind == "blocking" else subscriber.aclose)


async def test_strict_decoding_error_leaves_replies_in_order(connect: Connect) -> None:
    client = connect(encoding_errors="strict", decode_responses=True, max_connections=1)
    await client.mset({"bad": b"\xff", "good": "é"})
    with pytest.raises(UnicodeDecodeError):
        await client.get("bad")
    assert await client.get("good") == "é"


async def test_client_without_a_connect_timeout_waits_for_a_frozen_server(
    driver: Driver, processes: Processes, certificates: Certificates
) -> None:
    directives = certificates.directives()
    node = processes.node(**directives)
    options = {"socket_timeout": 30, "socket_connect_timeout": None, "retry": Retry(NoBackoff(), 0)}
    plaintext = driver.client(startup_nodes=[(HOST, node.port)], **options)
    tls = driver.client(startup_nodes=[(HOST, int(directives["tls_port"]))], **certificates.options(), **options)
    node.kill(signal.SIGSTOP)
    async with trio.open_nursery() as nursery:
        for client in (plaintext, tls):
            nursery.start_soon(client.incr, "connections")
        await trio.sleep(ClientOptions().connect_timeout_ms / 1000 + 0.2)
        node.kill(signal.SIGCONT)
    assert node.call("GET", "connections") == b"2"


async def test_credential_provider_is_asked_for_each_connection(connect: Connect, server: ServerProcess) -> None:
    provider = redis.UsernamePasswordCredentialProvider("rotating")
    client = connect(credential_provider=provider)
    for provider.password in ("first", "second"):
        server.call("ACL", "SETUSER", "rotating", "reset", "on", f">{provider.password}", "+@all")
        assert await client.acl_whoami() in ("rotating", b"rotating")
        await (client.close if hasattr(client.wrapped, "close") else client.aclose)()
    provider.password = "wrong"
    with pytest.raises(redis.AuthenticationError):
        await client.ping()


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, (1, 3)),
        ({"socket_keepalive_options": {socket.TCP_KEEPCNT: 7}}, (1, 7)),
        ({"socket_keepalive": False}, (0,)),
    ],
)
async def test_keepalive_options_reach_the_socket(connect: Connect, options: Any, expected: tuple[int, ...]) -> None:
    client = connect(**options, auto_pipelining=False)
    await client.ping()
    (pool,) = client.wrapped._pools._pools.get().values()
    get = pool._idle[0].wire.sock.getsockopt
    found = get(socket.SOL_SOCKET, socket.SO_KEEPALIVE), get(socket.IPPROTO_TCP, socket.TCP_KEEPCNT)
    assert found[: len(expected)] == expected


@pytest.mark.parametrize("is_shared", [True, False])
async def test_health_check_replaces_a_dead_connection_before_a_write(
    connect: Connect, server: ServerProcess, monkeypatch: pytest.MonkeyPatch, is_shared: bool
) -> None:
    client = connect(health_check_interval=30, auto_pipelining=is_shared)
    now_ms = 0.0
    monkeypatch.setattr("pyredis_cluster.client.transport.clock.monotonic", lambda: now_ms / 1000)
    server.call("CONFIG", "RESETSTAT")
    first_id = await client.client_id()
    now_ms += 29_000
    assert await client.client_id() == first_id
    assert "cmdstat_ping" not in server.info("commandstats")
    now_ms += 31_000
    assert await client.client_id() == first_id
    assert server.info("commandstats")["cmdstat_ping"].startswith("calls=1,")

    # Hide the disconnect until the next request, as a firewall that has dropped the connection does.
    monkeypatch.setattr("pyredis_cluster.client.transport.socket_stream.Wire.is_stale", lambda _: False)
    server.call("CLIENT", "KILL", "ID", first_id)
    now_ms += 31_000
    assert await client.incr("visits") == 1


def test_reads_go_to_the_node_in_the_clients_zone(local: LocalCluster) -> None:
    primary = local.primary_for("a", 0)
    (replica,) = local.replicas_of(primary)
    with Connection(HOST, replica.port, 30_000) as connection:
        connection.call("CONFIG", "SET", "availability-zone", "near")
    for node in local.nodes:
        with Connection(HOST, node.port, 30_000) as connection:
            wait_until(lambda: "near" in str(connection.call("CLUSTER", "SLOTS")), "the zone is known")
    spans = Spans()
    options = {"read_from": "any", "availability_zone": "near", "tracer_provider": spans.provider}
    with ClusterClient(HOST, primary.port, **options, **PATIENT) as client:
        for _ in range(20):
            client.get("a")
    assert {span.attributes["server.port"] for span in spans.get_finished_spans()} == {replica.port}


# Tracing


async def test_spans_follow_the_semantic_conventions(driver: Driver, connect: Connect, server: ServerProcess) -> None:
    spans = Spans()
    client = connect(db=2, tracer_provider=spans.provider)
    await client.set("a", 1)
    pipe, awaited = driver.pipeline(client)
    pipe.get("a").get("b")
    await awaited.execute()
    await awaited.watch("a")
    await awaited.get("a")
    pipe.multi()
    pipe.incr("a").lpop("a")
    await awaited.execute(raise_on_error=False)
    await driver.keys(client)
    finished = spans.get_finished_spans()
    assert [span.name for span in finished] == ["SET", "PIPELINE GET", "WATCH", "GET", "MULTI", "SCAN"]
    common = {"db.system.name": "redis", "db.namespace": "2", "server.address": HOST, "server.port": server.port}
    assert finished[0].attributes == {**common, "db.operation.name": "SET"}
    assert finished[4].attributes == {
        **common,
        "db.operation.name": "MULTI",
        "db.operation.batch.size": 2,
        "db.response.status_code": "WRONGTYPE",
        "error.type": "WRONGTYPE",
    }
    assert {span.kind for span in finished} == {SpanKind.CLIENT}
    assert [span.name for span in finished if span.status.status_code is StatusCode.ERROR] == ["MULTI"]


async def test_spans_contain_no_keys_values_or_passwords(connect: Connect) -> None:
    spans = Spans()
    client = connect(tracer_provider=spans.provider)
    await client.set("secret-key", "secret-value")
    with pytest.raises(redis.ResponseError, match="SECRET"):
        await client.call(client.wrapped.register_script("return redis.error_reply('SECRET value')"))
    with pytest.raises(redis.ResponseError, match="SECRET"):
        await client.execute_command("NOSUCH SECRET-ARGUMENT")
    with pytest.raises(redis.AuthenticationError):
        await connect(tracer_provider=spans.provider, username="secret-user", password="secret-password").ping()
    finished = spans.get_finished_spans()
    assert [span.attributes.get("error.type") for span in finished] == [None, "ResponseError", "ERR", "WRONGPASS"]
    assert "secret" not in "".join(span.to_json() for span in finished).lower()


async def test_span_is_a_child_of_the_callers_span(driver: Driver, connect: Connect) -> None:
    spans = Spans()
    client = connect(tracer_provider=spans.provider)
    with spans.provider.get_tracer("test").start_as_current_span("request") as parent:
        await client.ping()
    assert spans.get_finished_spans()[0].parent.span_id == parent.get_span_context().span_id


# Portability


def test_clients_work_without_posix_apis(local: LocalCluster) -> None:
    program = Path(__file__).parents[1] / "portable_program.py"
    subprocess.run([sys.executable, "-W", "error", program, local.url], check=True, timeout=400)


def test_suite_plugin_replaces_redis_cluster(local: LocalCluster) -> None:
    code = f"import our_client, redis; redis.RedisCluster.from_url({local.url!r}).nodes_manager.get_node_from_slot(0)"
    subprocess.run([sys.executable, "-c", code], cwd=Path(__file__).parents[2] / "suites", check=True, timeout=400)


def test_never_decode_applies_to_nested_replies(server: ServerProcess) -> None:
    with ClusterClient(HOST, server.port, decode_responses=True) as client:
        assert client.execute_command("EVAL", "return {'a', {'\\255'}}", 0, NEVER_DECODE=True) == [b"a", [b"\xff"]]
