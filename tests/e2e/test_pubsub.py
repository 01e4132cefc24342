"""Pub/sub in a six-node cluster: subscribers receive each message once and in order, from any node."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from threading import Thread
from typing import Any

import pytest
import redis
from pyredis_cluster.node.execution.pubsub.peers import SUBSCRIBE_WAIT_MS, WITHDRAW_DELAY_MS
from redis.cluster import RedisCluster

from tests.support.clusters import RunningNodes
from tests.support.processes import wait_until

MESSAGES = 500
TIMEOUT_S = 60.0
"""Below cluster-node-timeout, after which the other nodes would mark the frozen node as failed."""

Subscribe = Callable[..., Any]


@pytest.fixture
def subscribe(cluster: RunningNodes) -> Iterator[Subscribe]:
    """Provide a function that subscribes on a node and returns redis-py's PubSub once the node has confirmed."""
    opened = []

    def start(port: int, *channels: str, patterns: tuple[str, ...] = (), shard: tuple[str, ...] = ()) -> Any:
        client = redis.Redis(port=port)
        pubsub = client.pubsub()
        opened.extend((pubsub, client))
        for subscribing, names in (
            (pubsub.subscribe, channels),
            (pubsub.psubscribe, patterns),
            (pubsub.ssubscribe, shard),
        ):
            if names:
                subscribing(*names)
            for _ in names:
                assert pubsub.get_message(timeout=TIMEOUT_S)["type"].endswith("subscribe")
        return pubsub

    yield start
    for each in opened:
        each.close()


def payloads(pubsub: Any, count: int) -> list[bytes]:
    """Return the payloads of the next `count` messages, or fewer if a read times out."""
    found = []
    while len(found) < count and (message := pubsub.get_message(timeout=TIMEOUT_S)):
        found.append(message["data"])
    return found


def test_a_message_reaches_subscribers_of_every_node(cluster: RunningNodes, subscribe: Subscribe) -> None:
    everywhere = [subscribe(port, "news") for port in cluster.ports]
    patterns = [subscribe(port, patterns=("new*",)) for port in cluster.ports[:2]]
    for port in cluster.ports:
        cluster.call(port, "PUBLISH", "news", f"from {port}")
        for subscriber in everywhere + patterns:
            assert payloads(subscriber, 1) == [f"from {port}".encode()]


def test_messages_arrive_once_and_in_order(cluster: RunningNodes, subscribe: Subscribe) -> None:
    subscriber = subscribe(cluster.ports[0], "race")

    def publish(port: int) -> None:
        cluster.pipeline(port, [("PUBLISH", "race", f"{port}:{number}") for number in range(MESSAGES)])

    threads = [Thread(target=publish, args=(port,)) for port in cluster.ports]
    for thread in threads:
        thread.start()
    found = payloads(subscriber, MESSAGES * len(threads))
    for thread in threads:
        thread.join()
    for port in cluster.ports:
        own = [text for text in found if text.startswith(b"%d:" % port)]
        assert own == [b"%d:%d" % (port, number) for number in range(MESSAGES)]


def test_messages_are_forwarded_only_to_nodes_with_subscribers(cluster: RunningNodes, subscribe: Subscribe) -> None:
    subscribe(cluster.ports[0], "wanted")
    publisher = cluster.ports[1]

    size = 100_000
    client = redis.Redis(port=publisher)

    def sent_bytes() -> int:
        return int(client.info("stats")["total_net_output_bytes"])

    def is_unwanted() -> bool:
        before = sent_bytes()
        for _ in range(3):
            client.publish("unwanted", b"x" * size)
        return sent_bytes() - before < size

    # Interest from the subscriptions of earlier tests takes a while to expire.
    wait_until(is_unwanted, "nobody wants it")
    before = sent_bytes()
    client.publish("wanted", b"x" * size)
    wait_until(lambda: size < sent_bytes() - before < 2 * size, "one copy has been sent")


def test_shard_messages_reach_all_nodes_of_the_shard(cluster: RunningNodes, subscribe: Subscribe) -> None:
    slot = cluster.call(cluster.port, "CLUSTER", "KEYSLOT", "orders")
    primary = cluster.owners(cluster.port)[slot]
    replica = cluster.replica_of(primary)
    subscribers = [subscribe(port, shard=("orders",)) for port in (primary, replica)]
    for port in (primary, replica):
        cluster.call(port, "SPUBLISH", "orders", f"from {port}")
        for subscriber in subscribers:
            assert payloads(subscriber, 1) == [f"from {port}".encode()]
    other = next(port for port in cluster.primaries() if port != primary)
    with pytest.raises(Exception, match="MOVED"):
        cluster.call(other, "SPUBLISH", "orders", "lost")


def test_redis_py_subscribes_across_the_cluster(cluster: RunningNodes) -> None:
    client: Any = RedisCluster(host="127.0.0.1", port=cluster.port)
    pubsub = client.pubsub()
    pubsub.subscribe("cluster-wide")
    pubsub.get_message(timeout=TIMEOUT_S)
    client.publish("cluster-wide", "hello")
    assert pubsub.get_message(timeout=TIMEOUT_S)["data"] == b"hello"
    sharded = client.pubsub()
    sharded.ssubscribe("one", "two")
    for name in ("one", "two"):
        client.spublish(name, name)

    def heard() -> set[bytes]:
        message = sharded.get_sharded_message(timeout=0.1)
        if message and message["type"] == "smessage":
            seen.add(message["data"])
        return seen

    seen: set[bytes] = set()
    wait_until(lambda: heard() == {b"one", b"two"}, "both messages are there")
    client.close()


def test_slot_migration_unsubscribes_shard_channels(cluster: RunningNodes, subscribe: Subscribe) -> None:
    slot = cluster.call(cluster.port, "CLUSTER", "KEYSLOT", "moving")
    source = cluster.owners(cluster.port)[slot]
    target = next(port for port in cluster.primaries() if port != source)
    subscriber = subscribe(source, shard=("moving",))
    cluster.call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", cluster.node_id(target))
    message = subscriber.get_message(timeout=TIMEOUT_S)
    assert (message["type"], message["channel"]) == ("sunsubscribe", b"moving")
    cluster.wait_until_agreed()


def numbers(found: list[bytes]) -> list[int]:
    return [int(text) for text in found]


def lost_messages(port: int) -> int:
    return int(redis.Redis(port=port).info("stats")["pubsub_messages_lost"])


def test_broken_node_link_duplicates_no_messages_and_counts_lost_ones(
    cluster: RunningNodes, subscribe: Subscribe
) -> None:
    publisher = redis.Redis(port=cluster.ports[0])
    subscriber = subscribe(cluster.ports[1], "broken")
    lost_before = lost_messages(cluster.ports[0])

    def links() -> list[str]:
        """Return the IDs of the connections on which other nodes receive the publisher's messages."""
        return [each["id"] for each in publisher.client_list() if each["cmd"] == "cluster|syncchannels"]

    sent = 0
    for _ in range(10):
        for link in wait_until(links, "a node is connected"):
            publisher.client_kill_filter(_id=link)
        with publisher.pipeline(transaction=False) as pipeline:
            for _ in range(100):
                sent += 1
                pipeline.publish("broken", sent)
            pipeline.execute()
    wait_until(links, "a node is connected")
    publisher.publish("broken", sent + 1)
    found = [0]
    while found[-1] != sent + 1:
        found += numbers(payloads(subscriber, 1))
    assert found == sorted(set(found))
    assert lost_messages(cluster.ports[0]) - lost_before >= sent + 2 - len(found)


def test_frozen_node_does_not_block_publishers_and_catches_up(cluster: RunningNodes, subscribe: Subscribe) -> None:
    frozen = cluster.replica_of(cluster.ports[0])
    subscriber = subscribe(frozen, "frozen")
    process = cluster.call(frozen, "INFO", "server").decode().split("process_id:")[1].split()[0]
    os.kill(int(process), signal.SIGSTOP)
    try:
        cluster.pipeline(cluster.ports[0], [("PUBLISH", "frozen", number) for number in range(MESSAGES)])
    finally:
        os.kill(int(process), signal.SIGCONT)
    assert numbers(payloads(subscriber, MESSAGES)) == [*range(MESSAGES)]


def test_waiting_subscription_keeps_a_slot_that_an_earlier_one_has_released(
    cluster: RunningNodes, subscribe: Subscribe
) -> None:
    port, publisher = cluster.ports[:2]
    frozen = cluster.replica_of(publisher)
    process_id = redis.Redis(port=frozen).info("server")["process_id"]
    earlier = subscribe(port, "again")
    earlier.unsubscribe()
    assert earlier.get_message(timeout=TIMEOUT_S)["type"] == "unsubscribe"
    with redis.Redis(port=frozen) as node:
        for link in node.client_list():
            if link["cmd"] == "cluster|syncchannels":
                node.client_kill_filter(_id=link["id"])
    # The node gives up unused slots while the next subscription waits for the frozen node.
    time.sleep((WITHDRAW_DELAY_MS - SUBSCRIBE_WAIT_MS / 2) / 1000)
    os.kill(process_id, signal.SIGSTOP)
    try:
        subscriber = subscribe(port, "again")
    finally:
        os.kill(process_id, signal.SIGCONT)
    cluster.call(publisher, "PUBLISH", "again", "heard")
    assert payloads(subscriber, 1) == [b"heard"]
