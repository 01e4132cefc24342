"""Subscribers, on a fake cluster with a simulated clock."""

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.client.core.effects import Close, Listen, Open, Send, Wakeup
from pyredis_cluster.client.core.pubsub_operations import MESSAGES_WAITING_MAX, Listener
from pyredis_cluster.client.core.pubsub_state import CHANNEL, PATTERN, SHARD_CHANNEL, Message, to_topics
from pyredis_cluster.client.protocol.errors import (
    ClientError,
    ClusterUnreachableError,
    ConnectionLostError,
    ResponseError,
    reply_error,
)
from pyredis_cluster.client.protocol.resp import INCOMPLETE, ReplyDecoder
from pyredis_cluster.client.transport.push_connection import PushConnection
from pyredis_cluster.client.transport.socket_stream import Address

from .test_operations import HALF, A, B, FakeCluster, first_times, key_in

LOW, HIGH = key_in(True).decode(), key_in(False).decode()


class FakeNodes(FakeCluster):
    """Two fake nodes with pub/sub. `down` nodes are dead, `frozen` ones are silent, and `later` runs during a wait."""

    def __init__(self, *, report_confirmations: bool = False, **options: Any) -> None:
        super().__init__(**options)
        self.down: set[Address] = set()
        self.frozen: set[Address] = set()
        self.connections: list[PushConnection] = []
        self.later: list[Callable[[], None]] = []
        self.listener = Listener(self.operations, report_confirmations=report_confirmations)

    def perform(self, effect: Any) -> None:
        if isinstance(effect, Open):
            if effect.address in self.down:
                effect.error = ConnectionLostError("can't connect")
            else:
                effect.connection = PushConnection(effect.address, wire=Mock())
                self.connections.append(effect.connection)
        elif isinstance(effect, Send):
            self.serve(effect.connections)
        elif isinstance(effect, Close):
            self.connections.remove(effect.connection)
        elif isinstance(effect, Listen):
            assert all(connection in self.connections for connection in effect.connections)
            self.serve(effect.connections)
            if not any(connection.incoming or connection.error for connection in effect.connections):
                if self.later:
                    self.later.pop(0)()
                else:
                    assert effect.timeout_ms < float("inf"), "the wait would never end"
                    self.now_ms += effect.timeout_ms
        else:
            super().perform(effect)

    def serve(self, connections: list[PushConnection]) -> None:
        for connection in connections:
            if connection.address in self.down:
                connection.error = ConnectionLostError("reset")
            decoder = ReplyDecoder()
            decoder.feed(connection.outgoing)
            connection.outgoing = b""
            while (
                connection.address not in self.frozen | self.down
                and (command := decoder.next_reply()) is not INCOMPLETE
            ):
                reply = self.reply(connection.address, command)
                word, *names = command
                if reply != b"OK":
                    self.push(connection, reply)
                elif word == b"PING":
                    self.push(connection, [b"pong", b""])
                else:
                    for name in names:
                        self.push(connection, [word.lower(), name, 1])

    def answer(self, batch: Any) -> None:
        if batch.address in self.down:
            batch.error = ConnectionLostError("can't connect")
        else:
            super().answer(batch)

    def push(self, connection: PushConnection, reply: Any) -> None:
        connection.incoming.append(reply)
        connection.has_activity = True

    def subscribe(self, *channels: str, patterns: tuple[str, ...] = (), shard: tuple[str, ...] = ()) -> None:
        topics = to_topics(CHANNEL, channels) + to_topics(PATTERN, patterns) + to_topics(SHARD_CHANNEL, shard)
        self.run(self.listener.subscribe(topics, Wakeup()))

    def unsubscribe(self, *channels: str) -> None:
        self.run(self.listener.unsubscribe(to_topics(CHANNEL, channels), Wakeup(), CHANNEL, PATTERN))

    def next(self, timeout_ms: float = 0) -> Message | None:
        message: Message | None = self.run(self.listener.next_message(timeout_ms, Wakeup()))
        return message

    def at(self, address: Address) -> PushConnection:
        """Return the only connection to a node."""
        (connection,) = [connection for connection in self.connections if connection.address == address]
        return connection

    def commands(self) -> list[tuple[Address, list[bytes]]]:
        sent, self.log = self.sent(), []
        return sent


def node_of(nodes: FakeNodes) -> Address:
    (connection,) = nodes.connections
    return connection.address


def test_channels_and_patterns_share_a_connection() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news", "sports", patterns=("user:*",))
    (connection,) = nodes.connections
    assert nodes.commands() == [
        (connection.address, [b"SUBSCRIBE", b"news", b"sports"]),
        (connection.address, [b"PSUBSCRIBE", b"user:*"]),
    ]
    nodes.push(connection, [b"message", b"news", b"1"])
    nodes.push(connection, [b"pmessage", b"user:*", b"user:7", b"2"])
    assert nodes.next() == Message("message", b"news", b"1")
    assert nodes.next() == Message("pmessage", b"user:7", b"2", b"user:*")
    assert nodes.next(50) is None
    assert nodes.now_ms == 50


def test_many_channels_are_subscribed_in_batches() -> None:
    nodes = FakeNodes()
    nodes.subscribe(*[str(number) for number in range(2500)])
    assert [len(command) - 1 for _, command in nodes.commands()] == [1000, 1000, 500]


def test_shard_channels_are_subscribed_on_their_slots_nodes() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news", shard=(LOW, HIGH, f"{{{LOW}}}2"))
    by_node = {address: command for address, command in nodes.commands() if command[0] == b"SSUBSCRIBE"}
    assert by_node == {
        A: [b"SSUBSCRIBE", LOW.encode(), f"{{{LOW}}}2".encode()],
        B: [b"SSUBSCRIBE", HIGH.encode()],
    }
    assert len(nodes.connections) == 2, "the channel shares one of them"
    nodes.push(nodes.at(B), [b"smessage", HIGH.encode(), b"1"])
    assert nodes.next() == Message("smessage", HIGH.encode(), b"1")


def test_another_node_takes_over_when_the_connection_is_lost() -> None:
    nodes = FakeNodes(report_confirmations=True)
    nodes.subscribe("news", patterns=("user:*",))
    first = node_of(nodes)
    nodes.push(nodes.at(first), [b"message", b"news", b"last"])
    nodes.down.add(first)
    confirmations = [Message("subscribe", b"news", 1), Message("psubscribe", b"user:*", 1)]
    assert [nodes.next(), nodes.next()] == confirmations
    assert nodes.next() == Message("message", b"news", b"last")
    assert [nodes.next(1000), nodes.next(1000)] == confirmations
    assert nodes.listener.state.gaps == 2
    assert node_of(nodes) != first
    assert nodes.now_ms < 100


def test_gaps_are_counted() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news")
    nodes.down.add(node_of(nodes))
    assert nodes.next(1000) is None
    assert nodes.listener.state.gaps == 1


def test_a_shard_channel_waits_for_the_failover() -> None:
    nodes = FakeNodes()
    nodes.subscribe(shard=(LOW,))
    nodes.down.add(A)
    assert nodes.next(500) is None, "B has other slots"
    assert nodes.connections == []
    nodes.slots = [[0, 16383, [b"b", 2]]]
    assert nodes.next(500) is None
    assert node_of(nodes) == B
    assert nodes.listener.state.gaps == 1


def test_shard_channels_follow_a_migrated_slot() -> None:
    nodes = FakeNodes()
    channels = (LOW, f"{{{LOW}}}2")
    nodes.subscribe(shard=channels)
    nodes.commands()
    slot = nodes.operations.router.slots.one_slot_of_each_shard()[0]
    assert slot < HALF
    nodes.rules.append(
        lambda address, command: (
            reply_error("MOVED 0 b:2") if address == A and command[0] == b"SSUBSCRIBE" else NotImplemented
        )
    )
    for channel in channels:
        nodes.push(nodes.at(A), [b"sunsubscribe", channel.encode(), 0])
    assert nodes.next(100) is None
    names = [channel.encode() for channel in channels]
    assert nodes.commands() == [(A, [b"SSUBSCRIBE", *names]), (B, [b"SSUBSCRIBE", *names])]
    assert node_of(nodes) == B, "the unused connection is closed"
    assert nodes.listener.state.gaps == 2


def test_redirect_of_a_further_shard_channel_moves_its_whole_slot() -> None:
    nodes = FakeNodes()
    nodes.subscribe(shard=(LOW,))
    nodes.rules.append(first_times(1, b"SSUBSCRIBE", reply_error("MOVED 0 b:2")))
    nodes.subscribe(shard=(f"{{{LOW}}}2",))
    assert nodes.commands()[-1] == (B, [b"SSUBSCRIBE", LOW.encode(), f"{{{LOW}}}2".encode()])


def test_silent_node_is_pinged_and_then_dropped() -> None:
    nodes = FakeNodes(socket_timeout=0.1)
    nodes.subscribe("news")
    first = node_of(nodes)
    assert nodes.next(350) is None
    assert nodes.commands()[1:] == [(first, [b"PING"])] * 3
    assert nodes.listener.state.gaps == 0
    nodes.frozen.add(first)
    assert nodes.next(250) is None
    assert node_of(nodes) != first
    assert nodes.listener.state.gaps == 1


def test_health_check_interval_pings_an_idle_subscriber() -> None:
    nodes = FakeNodes(socket_timeout=None, health_check_interval=1)
    nodes.subscribe("news")
    assert nodes.next(3500) is None
    assert nodes.commands()[1:] == [(node_of(nodes), [b"PING"])] * 3


def test_command_after_an_idle_period_gets_a_full_timeout() -> None:
    nodes = FakeNodes(socket_timeout=0.1)
    nodes.subscribe("news")
    (connection,) = nodes.connections
    nodes.next(90)
    nodes.frozen.add(connection.address)
    nodes.later = [
        lambda: setattr(nodes, "now_ms", nodes.now_ms + 50),
        lambda: nodes.push(connection, [b"subscribe", b"sports", 2]),
    ]
    nodes.subscribe("sports")
    assert nodes.connections == [connection]


def test_closed_subscriber_cannot_subscribe() -> None:
    nodes = FakeNodes()
    nodes.listener.closed = True
    with pytest.raises(ClientError, match="closed"):
        nodes.subscribe("news")


def test_removed_node_is_dropped() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news")
    first = node_of(nodes)
    other = B if first == A else A
    nodes.slots = [[0, 16383, [other[0].encode(), other[1]]]]
    assert nodes.next(40_000) is None
    assert node_of(nodes) == other
    assert nodes.listener.state.gaps == 1


def test_pong_that_is_read_late_keeps_the_connection() -> None:
    nodes = FakeNodes(socket_timeout=0.1)
    nodes.subscribe("news")
    (connection,) = nodes.connections
    nodes.next(100)
    assert nodes.next(1) is None  # it has sent a PING
    nodes.now_ms += 10_000
    nodes.push(connection, [b"message", b"news", b"1"])
    assert nodes.next(1) == Message("message", b"news", b"1")
    assert nodes.connections == [connection]


def test_unreachable_cluster_raises_and_the_next_call_retries() -> None:
    nodes = FakeNodes(retry_timeout_ms=2000)
    nodes.subscribe("news", shard=(LOW,))
    nodes.down |= {A, B}
    assert nodes.next(500) is None, "the subscription is kept for the next call"
    with pytest.raises(ClusterUnreachableError):
        nodes.next(10_000)
    assert 1000 < nodes.now_ms < 3000
    nodes.down.clear()
    assert nodes.next(1000) is None
    assert nodes.listener.state.gaps == 2


def test_failed_subscription_is_dropped() -> None:
    nodes = FakeNodes(retry_timeout_ms=100)
    nodes.run(nodes.operations.connect())
    nodes.down |= {A, B}
    with pytest.raises(ClusterUnreachableError):
        nodes.subscribe("news")
    assert nodes.next(float("inf")) is None


def test_rejected_channel_does_not_affect_the_others() -> None:
    nodes = FakeNodes()
    nodes.rules.append(lambda _, command: reply_error("NOPERM no") if b"secret" in command else NotImplemented)
    nodes.subscribe("news")
    with pytest.raises(ResponseError, match="NOPERM"):
        nodes.subscribe("secret")
    nodes.push(nodes.connections[0], [b"message", b"news", b"1"])
    assert nodes.next() == Message("message", b"news", b"1")
    assert nodes.listener.state.gaps == 0


@pytest.mark.parametrize("count", [3, MESSAGES_WAITING_MAX + 1])
def test_unsubscribing_keeps_the_unread_messages(count: int) -> None:
    nodes = FakeNodes()
    nodes.subscribe("news")
    for number in range(count):
        nodes.push(nodes.connections[0], [b"message", b"news", number])
    nodes.unsubscribe()
    assert [message.data for message in iter(lambda: nodes.next(float("inf")), None)] == [*range(count)]
    assert nodes.connections == []


def test_unsubscribing_from_a_frozen_node_ends() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news")
    nodes.frozen.add(nodes.connections[0].address)
    nodes.unsubscribe()
    assert (nodes.connections, nodes.next(float("inf"))) == ([], None)


def test_messages_received_during_subscribe_are_kept() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news")
    (connection,) = nodes.connections
    nodes.push(connection, [b"message", b"news", b"1"])
    nodes.subscribe("sports")
    assert nodes.next() == Message("message", b"news", b"1")


def test_subscribe_buffers_a_bounded_number_of_messages() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news")
    (connection,) = nodes.connections
    nodes.frozen.add(connection.address)
    read_at_once = 1000
    nodes.later = [
        lambda: [nodes.push(connection, [b"message", b"news", b"1"]) for _ in range(read_at_once)]  # type: ignore[func-returns-value]
    ] * (2 * MESSAGES_WAITING_MAX // read_at_once)
    nodes.subscribe("sports")
    assert nodes.listener.state.unread_count == MESSAGES_WAITING_MAX


def test_closed_subscriber_returns_immediately() -> None:
    nodes = FakeNodes()
    nodes.subscribe("news")
    nodes.later = [lambda: setattr(nodes.listener, "closed", True)]
    assert nodes.next(float("inf")) is None
