"""Client-side caching, on a fake cluster."""

from typing import Any

import pytest
from pyredis_cluster.client.core.cache import INVALIDATIONS, SILENCE_MAX_MS, CachingOperations
from pyredis_cluster.client.core.plans import Command
from pyredis_cluster.client.protocol.errors import ClusterUnreachableError, ConnectionLostError, RequestTimeoutError
from pyredis_cluster.client.transport.push_connection import PushConnection
from pyredis_cluster.client.transport.socket_stream import Address
from pyredis_cluster.gossip.model.slots import key_slot

from .test_operations import HIGH, LOW, A, B, first_times
from .test_pubsub_operations import FakeNodes


class Settings:
    """A stand-in for redis-py's CacheConfig."""

    def get_max_size(self) -> int:
        return 2

    def is_allowed_to_cache(self, command: str) -> bool:
        return command != "TTL"


class CachingNodes(FakeNodes):
    """A fake cluster whose client has a cache. `reads` counts the reads that reach a node."""

    def __init__(self) -> None:
        super().__init__()
        self.caching = CachingOperations(self.router, lambda: self.now_ms, Settings())
        self.operations = self.caching
        self.rules.append(lambda _, command: 7 if command == [b"CLIENT", b"ID"] else NotImplemented)

    @property
    def reads(self) -> int:
        return sum(command[0] == b"GET" for _, command in self.log)

    def send_invalidation(self, address: Address, *keys: bytes) -> None:
        """Send an invalidation for these keys."""
        self.push(self.at(address), [b"message", INVALIDATIONS, [*keys]])


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> CachingNodes:
    monkeypatch.setattr(PushConnection, "receive", lambda link: None)
    nodes = CachingNodes()
    monkeypatch.setattr(PushConnection, "send", lambda link: nodes.serve([link]))
    nodes.data |= {LOW: b"1", HIGH: b"1"}
    return nodes


def test_reply_is_cached_until_it_is_invalidated(nodes: CachingNodes) -> None:
    assert [nodes.execute("GET", key) for key in (LOW, HIGH) * 3] == [b"1"] * 6
    assert nodes.reads == 2
    nodes.data[LOW] = b"2"
    nodes.send_invalidation(A, LOW)
    assert [nodes.execute("GET", key) for key in (LOW, HIGH)] == [b"2", b"1"]
    assert nodes.reads == 3


def test_a_backlog_of_invalidations_is_read_to_its_end(nodes: CachingNodes, monkeypatch: pytest.MonkeyPatch) -> None:
    backlog = [b"other", b"another", LOW]

    def receive(link: PushConnection) -> None:
        if backlog:
            link.incoming.append([b"message", INVALIDATIONS, [backlog.pop(0)]])
            link.has_activity = True

    nodes.execute("GET", LOW)
    nodes.data[LOW] = b"2"
    monkeypatch.setattr(PushConnection, "receive", receive)
    assert nodes.execute("GET", LOW) == b"2"


def test_reply_invalidated_in_flight_is_not_cached(nodes: CachingNodes) -> None:
    def changed_meanwhile(_: Address, command: list[bytes]) -> Any:
        if command[0] == b"GET":
            nodes.caching.cache.drop_keys([command[1]])
        return NotImplemented

    nodes.rules.append(changed_meanwhile)
    assert [nodes.execute("GET", LOW) for _ in range(2)] == [b"1"] * 2
    assert nodes.reads == 2


def test_lost_invalidation_link_drops_its_nodes_entries(nodes: CachingNodes) -> None:
    for key in (LOW, HIGH):
        nodes.execute("GET", key)
    nodes.at(A).error = ConnectionLostError("reset")
    for key in (LOW, HIGH):
        nodes.execute("GET", key)
    assert nodes.reads == 3


def test_a_slot_that_has_moved_is_read_at_its_new_owner(nodes: CachingNodes) -> None:
    nodes.execute("GET", LOW)
    nodes.router.slots.move(key_slot(LOW), B)
    assert [nodes.execute("GET", LOW) for _ in range(2)] == [b"1"] * 2
    assert [address for address, command in nodes.log if command[0] == b"GET"] == [A, B]


def test_least_recently_used_entry_is_evicted(nodes: CachingNodes) -> None:
    for key in (b"x", LOW, b"x", HIGH, b"x"):
        nodes.execute("GET", key)
    assert nodes.caching.cache.size == 2
    assert nodes.reads == 3


def test_uncacheable_command_always_reaches_the_node(nodes: CachingNodes) -> None:
    for _ in range(2):
        nodes.execute("TTL", LOW)
    assert [command[0] for _, command in nodes.sent()] == [b"TTL"] * 2


def test_cancelled_read_caches_nothing(nodes: CachingNodes) -> None:
    nodes.execute("STRLEN", LOW)
    read = nodes.operations.execute(Command([b"GET", LOW]))
    next(read)
    read.close()
    assert nodes.execute("GET", LOW) == b"1"


def test_lost_read_is_retried_only_once(nodes: CachingNodes) -> None:
    nodes.rules.append(first_times(9, b"GET", ConnectionLostError("reset", maybe_applied=True)))
    with pytest.raises(ClusterUnreachableError):
        nodes.execute("GET", LOW)
    assert nodes.reads == 2


@pytest.mark.parametrize(("read", "write"), [("GET a", "FLUSHALL"), ("SUNION a {a}b", "SADD {a}b 1")])
def test_read_after_own_write_is_not_served_from_the_cache(nodes: CachingNodes, read: str, write: str) -> None:
    for line in (read, write, read):
        nodes.execute(*line.split())
    assert nodes.caching.cache.hits == 0


def test_entries_of_a_silent_primary_stop_being_served(nodes: CachingNodes) -> None:
    nodes.execute("GET", LOW)
    nodes.slots = [[0, 16383, [b"b", 2]]]
    nodes.data[LOW] = b"2"
    nodes.now_ms += SILENCE_MAX_MS - 1
    assert [nodes.execute("GET", key) for key in (LOW, HIGH)] == [b"1"] * 2
    nodes.rules.append(first_times(1, b"GET", RequestTimeoutError("frozen", maybe_applied=True)))
    nodes.now_ms += 1
    assert nodes.execute("GET", LOW) == b"2"
    assert nodes.log[-1] == (B, [b"GET", LOW])


@pytest.mark.parametrize(("reply", "reads"), [(b"1", 3), ([None, 1], 3), (None, 4), (0, 4), ([None], 4), (b"none", 4)])
def test_one_read_renews_its_nodes_entries_unless_the_key_may_be_missing(
    nodes: CachingNodes, reply: Any, reads: int
) -> None:
    nodes.data[sibling := b"{%b}sibling" % LOW] = reply
    for _ in range(2):
        for key in (LOW, sibling):
            nodes.execute("GET", key)
        nodes.now_ms += SILENCE_MAX_MS
    assert nodes.reads == reads
