"""Pub/sub on real clusters, with the blocking and Trio clients."""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
import trio
from pyredis_cluster import ClusterClient, TrioClusterClient
from pyredis_cluster.client.aio.client import AsyncPubSub
from pyredis_cluster.client.sync.pubsub import PubSub
from redis.exceptions import RedisError

from tests.client.conftest import TestCluster
from tests.support.clients import CLIENTS, Awaited, Driver

TIMEOUT_S = 60.0

Subscribe = Callable[..., Awaitable[Any]]

on_two_drivers = pytest.mark.parametrize("subscribe", ["blocking", "asyncio"], indirect=True)
"""For slow tests of failure handling, which is in the core and so is the same for all drivers."""


@pytest.fixture(params=CLIENTS)
async def subscribe(
    request: pytest.FixtureRequest, asyncio_loop: asyncio.AbstractEventLoop
) -> AsyncIterator[Subscribe]:
    """Return a subscriber with awaitable methods."""
    driver = Driver(request.param, None, asyncio_loop)
    opened = []

    async def start(nodes: TestCluster, *channels: str, shard: Sequence[str] = (), **options: Any) -> Any:
        client = driver.client(startup_nodes=nodes.addresses, decode_responses=True, **options)
        subscriber = Awaited(client.wrapped.pubsub(ignore_subscribe_messages=True), driver.call)
        opened.append(subscriber.wrapped)
        if shard:
            await subscriber.ssubscribe(*shard)
        if channels:
            await subscriber.subscribe(*channels)
        return subscriber

    yield start
    for subscriber in opened:
        await driver.call(subscriber.close if driver.kind == "blocking" else subscriber.aclose)
    await driver.close()


@pytest.fixture
def publisher(our_nodes: TestCluster) -> Iterator[ClusterClient]:
    """Yield a client, and restore the cluster afterwards."""
    with ClusterClient(startup_nodes=our_nodes.addresses) as client:
        yield client
        for port, process in our_nodes.processes.items():
            if process.poll() is not None:
                our_nodes.start_node(port)
                our_nodes.wait_until(lambda port=port: our_nodes.is_responding(port), f"{port} answers")  # type: ignore[misc]
        our_nodes.wait_until(our_nodes.is_ok, "the cluster is healthy again")


def links(subscriber: Any) -> list[int]:
    """Return the ports that a subscriber is connected to."""
    return [each.address[1] for each in subscriber.wrapped._listener.connections()]


def make_message(kind: str, channel: str, data: Any, pattern: str | None = None) -> dict[str, Any]:
    """Build the dict that `get_message` returns."""
    return {"type": kind, "pattern": pattern, "channel": channel, "data": data}


async def publish_until_received(subscriber: Any, publish: Callable[[], Any]) -> Any:
    """Publish repeatedly until a message arrives, and return its data."""
    with trio.fail_after(TIMEOUT_S):
        while True:
            with suppress(RedisError):  # a failover is in progress
                await trio.to_thread.run_sync(publish)
            message = await subscriber.get_message(timeout=0.05)
            if message is not None:
                return message["data"]


async def assert_received(messages: Any, publish: Callable[[], Any], expected: dict[str, Any]) -> None:
    """Publish until the message arrives. Redis nodes drop messages while they are still connecting to each other."""
    with trio.fail_after(TIMEOUT_S):
        message = None
        while message != expected:
            if message is None:
                publish()
            message = await messages.get_message(timeout=0.5)
            assert message is None or message["data"] != "unheard"


@pytest.mark.parametrize("protocol", [2, 3])
async def test_messages_are_received_from_every_node(subscribe: Subscribe, cluster: TestCluster, protocol: int) -> None:
    messages = await subscribe(cluster, "news", shard=["orders", "bills", "sales"], protocol=protocol)
    await messages.psubscribe("user:*")
    for port in cluster.ports:
        with cluster.node(port) as node:
            text = str(port)
            await assert_received(
                messages, partial(node.call, "PUBLISH", "news", port), make_message("message", "news", text)
            )
            by_pattern = make_message("pmessage", "user:7", text, "user:*")
            await assert_received(messages, partial(node.call, "PUBLISH", "user:7", port), by_pattern)
    with ClusterClient(startup_nodes=cluster.addresses) as client:
        for channel in ("orders", "bills", "sales"):
            await assert_received(
                messages, partial(client.spublish, channel, "new"), make_message("smessage", channel, "new")
            )
        await messages.unsubscribe("news")
        client.publish("news", "unheard")
        expected = make_message("pmessage", "user:8", "heard", "user:*")
        await assert_received(messages, partial(client.publish, "user:8", "heard"), expected)
    assert messages.wrapped.gaps == 0


@on_two_drivers
async def test_subscriber_recovers_from_a_killed_primary(
    subscribe: Subscribe, our_nodes: TestCluster, publisher: ClusterClient
) -> None:
    """A channel moves to another node immediately, and a shard channel after the failover."""
    messages = await subscribe(our_nodes, "news", shard=["orders"])
    (port,) = links(messages)
    our_nodes.kill(port)
    with trio.fail_after(TIMEOUT_S):
        while messages.wrapped.gaps < 2:
            assert await messages.get_message(timeout=0.05) is None
    assert port not in links(messages)
    publisher.publish("news", "1")
    assert await messages.get_message(timeout=TIMEOUT_S) == make_message("message", "news", "1")
    publisher.spublish("orders", "2")
    assert await messages.get_message(timeout=TIMEOUT_S) == make_message("smessage", "orders", "2")


@on_two_drivers
async def test_subscriber_follows_a_manual_failover(
    subscribe: Subscribe, our_nodes: TestCluster, publisher: ClusterClient
) -> None:
    messages = await subscribe(our_nodes, shard=["orders"])
    (port,) = links(messages)
    replica = publisher.get_node_from_key("orders", replica=True)
    publisher.cluster_failover(replica)
    our_nodes.wait_until(
        lambda: publisher.execute_command("ROLE", target_nodes=replica)[0] == b"master", "it is promoted"
    )
    assert port not in [node.port for node in publisher.get_primaries()] or port != replica.port
    assert await publish_until_received(messages, lambda: publisher.spublish("orders", "1")) == "1"


@on_two_drivers
async def test_subscriber_follows_a_migrated_slot(
    subscribe: Subscribe, our_nodes: TestCluster, publisher: ClusterClient
) -> None:
    messages = await subscribe(our_nodes, shard=["moving"])
    (port,) = links(messages)
    source = publisher.get_node("127.0.0.1", port)
    target = next(node for node in publisher.get_primaries() if node != source)
    slot = publisher.keyslot("moving")
    moved = ["SLOTSRANGE", slot, slot, "NODE", publisher.cluster_myid(target)]
    publisher.execute_command("CLUSTER MIGRATESLOTS", *moved, target_nodes=source)
    with trio.fail_after(TIMEOUT_S):
        while not messages.wrapped.gaps:
            await messages.get_message(timeout=0.05)
    assert links(messages) == [target.port]
    publisher.spublish("moving", "here")
    assert await messages.get_message(timeout=TIMEOUT_S) == make_message("smessage", "moving", "here")


@on_two_drivers
async def test_subscriber_leaves_a_frozen_node(
    subscribe: Subscribe, our_nodes: TestCluster, publisher: ClusterClient
) -> None:
    messages = await subscribe(our_nodes, "news", socket_timeout=0.3)
    (port,) = links(messages)
    our_nodes.processes[port].send_signal(19)
    try:
        assert await publish_until_received(messages, lambda: publisher.publish("news", "1")) == "1"
    finally:
        our_nodes.processes[port].send_signal(18)


@on_two_drivers
async def test_unread_messages_stay_on_the_node(
    subscribe: Subscribe, our_nodes: TestCluster, publisher: ClusterClient
) -> None:
    messages = await subscribe(our_nodes, "many")
    payload = "x" * 5000
    pipe = publisher.pipeline()
    for number in range(300):
        pipe.publish("many", f"{number}:{payload}")
    await trio.to_thread.run_sync(pipe.execute)
    state = messages.wrapped._listener.state
    for number in range(300):
        message = await messages.get_message(timeout=TIMEOUT_S)
        assert message["data"] == f"{number}:{payload}"
        assert state.unread_count < 100
    assert messages.wrapped.gaps == 0


def test_both_kinds_of_subscribers_have_the_same_public_methods() -> None:
    def public(kind: type) -> set[str]:
        return {name for name in dir(kind) if not name.startswith("_")} - {"close", "aclose"}

    assert public(PubSub) - {"run_in_thread"} == public(AsyncPubSub)


def test_closing_ends_another_threads_iteration(cluster: TestCluster) -> None:
    found: list[Any] = []
    with ClusterClient(startup_nodes=cluster.addresses) as client:
        messages = client.pubsub()
        messages.subscribe("thread")  # A message of an earlier test may still be on the bus.

        def listen() -> None:
            for message in messages.listen():
                found.append(message)  # noqa: PERF402

        thread = threading.Thread(target=listen)
        thread.start()
        client.publish("thread", "1")
        cluster.wait_until(lambda: len(found) == 2 and messages._listener.has_callers, "it waits again")
        with pytest.raises(RedisError, match="another thread"):
            messages.get_message()
        messages.close()
        thread.join(TIMEOUT_S)
        assert not thread.is_alive()
        assert messages.get_message() is None


async def test_closing_ends_another_tasks_iteration(cluster: TestCluster) -> None:
    async with TrioClusterClient(startup_nodes=cluster.addresses) as client, trio.open_nursery() as nursery:
        messages = client.pubsub()
        await messages.subscribe("task")

        async def listen() -> None:
            async for _ in messages.listen():
                pass

        nursery.start_soon(listen)
        await trio.sleep(0.1)
        with trio.fail_after(TIMEOUT_S):
            await messages.aclose()


async def test_a_cancelled_wait_loses_no_message(cluster: TestCluster) -> None:
    async with TrioClusterClient(startup_nodes=cluster.addresses) as client, client.pubsub() as messages:
        await messages.subscribe("numbers")
        assert (await messages.get_message(timeout=None) or {})["type"] == "subscribe"
        found: list[Any] = []
        async with trio.open_nursery() as nursery:

            async def publish() -> None:
                for number in range(300):
                    await client.publish("numbers", number)

            nursery.start_soon(publish)
            patience_s = shortest_s = 0.00002
            with trio.fail_after(TIMEOUT_S):
                while len(found) < 300:
                    patience_s *= 2  # A wait that is shorter than one pass of the event loop never gets a message.
                    with trio.move_on_after(patience_s):
                        while len(found) < 300:
                            found.append((await messages.get_message(timeout=None) or {})["data"])
                            patience_s = shortest_s
        assert found == [b"%d" % number for number in range(300)]


async def test_others_change_the_subscriptions_while_one_waits(cluster: TestCluster, subscribe: Subscribe) -> None:
    messages = await subscribe(cluster, "first", socket_timeout=None)
    received = {f"channel-{number}": trio.Event() for number in range(30)}

    async def read() -> None:
        for _ in received:
            received[(await messages.get_message(timeout=TIMEOUT_S))["channel"]].set()

    async def use(channels: list[str]) -> None:
        for channel in channels:
            await messages.ssubscribe(channel)
            assert publisher.spublish(channel, "hello") == 1
            await received[channel].wait()
            await messages.sunsubscribe(channel)

    with ClusterClient(startup_nodes=cluster.addresses, socket_timeout=TIMEOUT_S) as publisher:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            for start in range(3):
                nursery.start_soon(use, [*received][start::3])


def test_call_from_a_signal_handler_fails_instead_of_waiting_for_its_own_thread() -> None:
    with ClusterClient().pubsub() as messages, pytest.raises(RedisError, match="signal handler"):
        vars(messages._listener.state)["next_message"] = messages.unsubscribe
        messages.get_message()


@pytest.mark.parametrize(("prefix", "count"), [("", 100), ("p", 100), ("s", 100), ("s", 12_000)])
async def test_unread_messages_arrive_after_unsubscribing(
    subscribe: Subscribe, our_nodes: TestCluster, prefix: str, count: int
) -> None:
    messages = await subscribe(our_nodes, socket_timeout=TIMEOUT_S)
    await getattr(messages, f"{prefix}subscribe")("backlog")
    with our_nodes.node(*links(messages)) as node:
        publish = "SPUBLISH" if prefix == "s" else "PUBLISH"
        node.pipeline([(publish, "backlog", number) for number in range(count)], TIMEOUT_S * 1000)
    await getattr(messages, f"{prefix}unsubscribe")()

    async def listen_async() -> list[Any]:
        return [message async for message in messages.wrapped.listen()]

    is_blocking = isinstance(messages.wrapped, PubSub)
    received = await messages.call((lambda: [*messages.wrapped.listen()]) if is_blocking else listen_async)
    assert [int(message["data"]) for message in received] == [*range(count)]
    assert not messages.wrapped.subscribed
