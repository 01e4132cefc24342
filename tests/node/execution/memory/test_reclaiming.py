"""Active expiry and lazy freeing run in bounded, fair time slices. Only a primary expires keys."""

from collections.abc import Callable
from itertools import count
from typing import TYPE_CHECKING

import pytest
import trio.testing
from pyredis_cluster.node.execution.memory.reclaiming import KEYS_PER_CHECK, SLICE_NS, Reclaimer
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.storage.keyspace.database import ExpiryPolicy

if TYPE_CHECKING:
    from tests.support.node import Node


@pytest.fixture
def ticking(node: Node, monkeypatch: pytest.MonkeyPatch) -> Callable[[int], Reclaimer]:
    """Provide a function that makes each reading of the clock advance it by `step_ns`, and returns the reclaimer."""

    def start(step_ns: int) -> Reclaimer:
        monkeypatch.setattr(HOST, "monotonic_ns", count(HOST.monotonic_ns(), step_ns).__next__)
        return node.server.reclaimer

    return start


def expiring(node: Node, count: int, in_ms: int = 100) -> None:
    """Create `count` keys that expire at the same time."""
    db = node.client.db
    for number in range(count):
        db.set(b"k%d" % number, b"v")
        db.set_expiry(b"k%d" % number, node.server.clock.unix_ms + in_ms)


def test_due_keys_are_deleted_propagated_and_counted(node: Node) -> None:
    expiring(node, 3)
    node.ask("SET", "stays", "v", "EX", 100)
    node.propagated()
    node.advance(1000)
    node.reclaim()
    assert node.ask("DBSIZE") == 1
    assert sorted(node.propagated()) == [[b"DEL", b"k0"], [b"DEL", b"k1"], [b"DEL", b"k2"]]
    assert node.server.keyspace.expired_keys == 3


def test_due_fields_of_hashes_are_deleted_and_propagated_in_steps(
    node: Node, ticking: Callable[[int], Reclaimer]
) -> None:
    fields = [b"%d" % number for number in range(3 * KEYS_PER_CHECK)]
    node.ask("HSETEX", "h", "PX", 100, "FIELDS", len(fields), *[word for field in fields for word in (field, b"v")])
    node.ask("HSETEX", "h", "EX", 100, "FIELDS", 1, "later", "v")
    node.client.db.pack(b"h")
    node.propagated()
    node.advance(1000)
    reclaimer = ticking(SLICE_NS)
    assert reclaimer.slice()
    assert node.ask("HLEN", "h") == 2 * KEYS_PER_CHECK + 1
    while reclaimer.slice():
        pass
    assert node.ask("HGETALL", "h") == [b"later", b"v"]
    propagated = node.propagated()
    assert [args[:2] for args in propagated] == [[b"HDEL", b"h"]] * 3
    assert sorted(field for args in propagated for field in args[2:]) == sorted(fields)
    assert node.server.keyspace.expired_subkeys == len(fields)


def test_slice_ends_on_time_and_reports_remaining_work(node: Node, ticking: Callable[[int], Reclaimer]) -> None:
    reclaimer = ticking(SLICE_NS // 10)
    expiring(node, 100 * KEYS_PER_CHECK)
    node.advance(1000)
    assert reclaimer.slice()
    assert len(node.client.db) == 90 * KEYS_PER_CHECK
    slices = 1
    while reclaimer.slice():
        slices += 1
    assert slices == 10
    assert len(node.client.db) == 0


def test_databases_are_served_round_robin(node: Node, ticking: Callable[[int], Reclaimer]) -> None:
    reclaimer = ticking(SLICE_NS)
    for database in node.server.keyspace.databases[:3]:
        database.set(b"k", b"v")
        database.set_expiry(b"k", 1)
    slices = 0
    while reclaimer.slice():
        slices += 1
    assert [len(database) for database in node.server.keyspace.databases[:3]] == [0, 0, 0]
    assert slices == 3


@pytest.mark.parametrize("policy", [ExpiryPolicy.HIDE, ExpiryPolicy.IGNORE])
def test_replica_expires_nothing(node: Node, policy: ExpiryPolicy) -> None:
    expiring(node, 3)
    node.advance(1000)
    node.server.keyspace.expiry_policy = policy
    node.reclaim()
    assert len(node.client.db) == 3


def test_nothing_expires_while_it_is_switched_off_or_paused(node: Node) -> None:
    expiring(node, 3)
    node.advance(1000)
    node.server.reclaimer.active_expiry = False
    node.server.reclaimer.slice()
    node.server.reclaimer.active_expiry = True
    node.ask("CLIENT", "PAUSE", 1000, "WRITE")
    node.server.reclaimer.slice()
    assert len(node.client.db) == 3
    node.ask("CLIENT", "UNPAUSE")
    node.server.reclaimer.slice()
    assert len(node.client.db) == 0


async def test_slices_follow_immediately_while_work_remains(
    node: Node, ticking: Callable[[int], Reclaimer], autojump_clock: trio.testing.MockClock
) -> None:
    reclaimer = ticking(SLICE_NS // 2)
    expiring(node, 200 * KEYS_PER_CHECK, in_ms=-10_000)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reclaimer.run)
        started = trio.current_time()
        while len(node.client.db):
            await trio.sleep(0.001)
        took = trio.current_time() - started
        nursery.cancel_scope.cancel()
    assert took < 100 / node.server.config.hz / 10, "a hundred slices do not wait for as many ticks"
