"""Blocked clients under a manual clock: ordering, deadlines, unblocking and pauses."""

from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest
import trio
from pyredis_cluster.node.execution.blocking import SERVED_KEYS_MAX
from pyredis_cluster.node.execution.client import CLIENT_BLOCKED, Client
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.storage.keyspace.database import ExpiryPolicy

if TYPE_CHECKING:
    from tests.support.node import Node

NIL = b"*-1\r\n"


def block(node: Node, *args: bytes) -> Client:
    """Return a new client that is blocked on the command."""
    client = node.connect()
    assert node.run(*args, client=client) == b""
    assert client.flags & CLIENT_BLOCKED
    return client


def expire(node: Node) -> None:
    node.server.blocking.expire(node.server.clock.monotonic_ms)


def popped(key: bytes, value: bytes) -> bytes:
    return b"*2\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, len(value), value)


def test_clients_are_served_in_arrival_order(node: Node) -> None:
    first, second, third = (block(node, b"BLPOP", b"q", b"0") for _ in range(3))
    node.run(b"RPUSH", b"q", b"a", b"b")
    assert (first.out, second.out, third.out) == (popped(b"q", b"a"), popped(b"q", b"b"), b"")
    assert third.blocked is not None


def test_client_times_out_exactly_at_its_deadline(node: Node) -> None:
    client = block(node, b"BLPOP", b"q", b"0.1")
    assert node.server.blocking.next_deadline_ms() == node.server.clock.monotonic_ms + 100
    node.advance(99)
    expire(node)
    assert client.blocked is not None
    node.advance(1)
    expire(node)
    assert client.out == NIL
    assert node.server.blocking.next_deadline_ms() is None


def test_deadlines_expire_in_time_order(node: Node) -> None:
    late = block(node, b"BLPOP", b"q", b"2")
    soon = block(node, b"BLPOP", b"q", b"1")
    node.advance(1000)
    expire(node)
    assert (soon.out, late.out) == (NIL, b"")


def test_zero_timeout_blocks_forever(node: Node) -> None:
    client = block(node, b"BLPOP", b"q", b"0")
    node.advance(1_000_000_000)
    expire(node)
    assert client.blocked is not None


def test_only_an_earlier_deadline_moves_the_timer(node: Node) -> None:
    for timeout, is_moved in ((b"10", True), (b"20", False), (b"5", True)):
        node.server.blocking._timer_moved = moved = trio.Event()
        block(node, b"BLPOP", b"q", timeout)
        assert moved.is_set() == is_moved


async def test_command_that_the_timer_retries_passes_the_fence_and_sends_nothing_until_it_ends(
    node: Node, autojump_clock: object
) -> None:
    node.ask("XGROUP", "CREATE", "s", "g", "0", "MKSTREAM")
    node.ask("XADD", "s", "1-1", "f", "v")
    node.ask("XREADGROUP", "GROUP", "g", "alice", "STREAMS", "s", ">")
    client = block(node, *b"XREADGROUP GROUP g bob BLOCK 0 CLAIM 80 STREAMS s >".split())
    reactor, steps = node.server.reactor, []

    def pass_fence() -> None:
        steps.append("fence")
        node.advance(80)

    reactor.update_clock = pass_fence
    reactor.before_commit.append(lambda: steps.append("barrier after reply" if client.out else "early barrier"))
    replica = Mock(journal_entry=lambda *entry: reactor.schedule(replica))
    node.server.journal.subscribe(replica)
    with trio.move_on_after(1):
        await node.server.blocking.run_timer()
    assert steps == ["fence", "barrier after reply"]


def test_deadlines_of_served_clients_do_not_pile_up(node: Node) -> None:
    for _ in range(100):
        block(node, b"BLPOP", b"q", b"3600")
        node.run(b"RPUSH", b"q", b"x")
    assert len(node.server.blocking._timers) == len(node.server.blocking.clients)


def test_key_of_another_type_wakes_no_client(node: Node) -> None:
    client = block(node, b"BLPOP", b"q", b"0")
    node.run(b"SADD", b"q", b"x")
    assert client.blocked is not None
    node.run(b"DEL", b"q")
    node.run(b"RPUSH", b"q", b"x")
    assert client.out == popped(b"q", b"x")


def test_clients_are_served_only_after_the_whole_transaction(node: Node) -> None:
    client = block(node, b"BLPOP", b"q", b"0")
    for command in ([b"MULTI"], [b"RPUSH", b"q", b"x"], [b"DEL", b"q"], [b"EXEC"]):
        node.run(*command)
    assert client.blocked is not None


def test_chain_of_moves_runs_to_its_end(node: Node) -> None:
    last = block(node, b"BLPOP", b"c", b"0")
    block(node, b"BLMOVE", b"b", b"c", b"LEFT", b"RIGHT", b"0")
    block(node, b"BLMOVE", b"a", b"b", b"LEFT", b"RIGHT", b"0")
    node.run(b"RPUSH", b"a", b"x")
    assert last.out == popped(b"c", b"x")
    assert not [*node.server.blocking]


def test_excess_ready_keys_are_served_in_the_next_iteration(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    later: list[object] = []
    monkeypatch.setattr(type(node.server.reactor), "continue_later", lambda _, handler: later.append(handler))
    keys = [b"k%d" % number for number in range(SERVED_KEYS_MAX + 1)]
    block(node, b"BLPOP", *keys[:-1], b"0")
    last = block(node, b"BLPOP", keys[-1], b"0")
    node.run(b"MULTI")
    for key in keys:
        node.run(b"RPUSH", key, b"x")
    node.run(b"EXEC")
    assert last.blocked is not None
    assert set(later) == {node.server.blocking}
    node.server.blocking.on_time_slice()
    assert last.out == popped(keys[-1], b"x")


def test_unblock_replies_with_timeout_or_error(node: Node) -> None:
    blocking = node.server.blocking
    client = block(node, b"BLPOP", b"q", b"0")
    assert blocking.unblock(client, with_error=False)
    assert client.out == NIL
    assert not blocking.unblock(client, with_error=False)
    client = block(node, b"BLPOP", b"q", b"0")
    assert blocking.unblock(client, with_error=True)
    assert client.out == b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"


def test_released_client_leaves_nothing_behind(node: Node) -> None:
    client = block(node, b"BLPOP", b"q", b"r", b"10")
    node.server.blocking.release(client)
    assert not client.db.blocked
    assert not [*node.server.blocking]
    assert node.server.blocking.next_deadline_ms() is None
    assert client.out == b""


def test_abort_all_spares_clients_to_keep(node: Node) -> None:
    kept = block(node, b"BLPOP", b"q", b"0")
    other = block(node, b"BLPOP", b"q", b"0")
    node.server.blocking.abort_all(CommandError("gone", "UNBLOCKED"), keep=lambda client: client is kept)
    assert kept.blocked is not None
    assert other.out == b"-UNBLOCKED gone\r\n"


def test_reply_skip_skips_the_reply_of_a_blocked_command(node: Node) -> None:
    client = node.connect()
    node.run(b"CLIENT", b"REPLY", b"SKIP", client=client)
    assert node.run(b"BLPOP", b"q", b"0", client=client) == b""
    node.run(b"RPUSH", b"q", b"x")
    assert client.out == b""
    assert node.run(b"PING", client=client) == b"+PONG\r\n"


# CLIENT PAUSE


def test_write_pause_delays_only_writes(node: Node) -> None:
    node.run(b"CLIENT", b"PAUSE", b"1000", b"WRITE")
    assert node.run(b"GET", b"k") == b"$-1\r\n"
    assert block(node, b"SET", b"k", b"v").blocked is not None


def test_unpause_is_allowed_during_full_pause(node: Node) -> None:
    node.run(b"CLIENT", b"PAUSE", b"1000", b"ALL")
    client = block(node, b"PING")
    assert node.run(b"CLIENT", b"UNPAUSE") == b"+OK\r\n"
    assert client.blocked is None


def test_pause_ends_by_itself(node: Node) -> None:
    node.run(b"CLIENT", b"PAUSE", b"1000", b"ALL")
    client = block(node, b"PING")
    assert node.server.blocking.next_deadline_ms() == node.server.clock.monotonic_ms + 1000
    node.advance(999)
    expire(node)
    assert client.blocked is not None
    node.advance(1)
    expire(node)
    assert client.blocked is None
    assert node.run(b"PING") == b"+PONG\r\n"


def test_pause_does_not_delay_the_deadlines_of_blocked_clients(node: Node) -> None:
    client = block(node, b"BLPOP", b"q", b"0.5")
    node.run(b"CLIENT", b"PAUSE", b"1000", b"ALL")
    node.advance(500)
    expire(node)
    assert client.out == NIL


@pytest.mark.parametrize("mode", [b"WRITE", b"ALL"])
def test_entry_that_becomes_idle_in_a_pause_is_claimed_after_it(node: Node, mode: bytes) -> None:
    node.run(b"XADD", b"s", b"1-0", b"a", b"1")
    node.run(b"XGROUP", b"CREATE", b"s", b"g", b"0")
    node.run(b"XREADGROUP", b"GROUP", b"g", b"old", b"STREAMS", b"s", b">")
    client = block(node, *b"XREADGROUP GROUP g new BLOCK 0 CLAIM 500 STREAMS s >".split())
    node.run(b"CLIENT", b"PAUSE", b"1000", mode)
    dirty = node.server.keyspace.dirty
    node.advance(999)
    expire(node)
    node.server.blocking.on_time_slice()
    assert (client.out, node.server.keyspace.dirty) == (b"", dirty)
    node.advance(1)
    expire(node)
    node.server.blocking.on_time_slice()
    assert b"1-0" in client.out


def test_keys_that_are_ready_when_a_pause_begins_are_served_after_it(node: Node) -> None:
    first, second = block(node, b"BLPOP", b"q", b"0"), block(node, b"BLPOP", b"other", b"q", b"0")
    reader, writer = block(node, b"XREAD", b"BLOCK", b"0", b"STREAMS", b"s", b"$"), node.connect()
    for line in (b"MULTI", b"RPUSH q a b", b"XADD s 1-0 a 1", b"CLIENT PAUSE 1000 WRITE", b"EXEC"):
        node.run(*line.split(), client=writer)
    assert b"1-0" in reader.out
    assert node.run(b"LLEN", b"q") == b":2\r\n"
    node.run(b"CLIENT", b"UNPAUSE")
    node.server.blocking.on_time_slice()
    assert first.out.endswith(b"a\r\n") and second.out.endswith(b"b\r\n")


def test_blocked_read_of_the_last_entry_returns_only_that(node: Node) -> None:
    reader, writer = block(node, b"XREAD", b"BLOCK", b"0", b"STREAMS", b"s", b"+"), node.connect()
    for line in (b"MULTI", b"XADD s 1-0 a 1", b"XADD s 2-0 a 1", b"EXEC"):
        node.run(*line.split(), client=writer)
    assert b"2-0" in reader.out and b"1-0" not in reader.out


def test_queueing_a_write_waits_for_the_end_of_the_pause_as_redis_does(node: Node) -> None:
    client = node.connect()
    assert node.run(b"MULTI", client=client) == b"+OK\r\n"
    node.run(b"CLIENT", b"PAUSE", b"1000", b"WRITE")
    assert node.run(b"GET", b"k", client=client) == b"+QUEUED\r\n"
    assert node.run(b"SET", b"k", b"v", client=client) == b""
    assert client.blocked is not None


def test_transaction_with_writes_is_held_back_as_a_whole(node: Node) -> None:
    client = node.connect()
    node.run(b"MULTI", client=client)
    node.run(b"SET", b"k", b"v", client=client)
    node.run(b"CLIENT", b"PAUSE", b"1000", b"WRITE")
    assert node.run(b"EXEC", client=client) == b""
    assert client.blocked is not None
    assert node.run(b"GET", b"k") == b"$-1\r\n"


def test_unblock_does_not_end_a_pause(node: Node) -> None:
    node.run(b"CLIENT", b"PAUSE", b"1000", b"WRITE")
    client = block(node, b"SET", b"k", b"v")
    assert not node.server.blocking.unblock(client, with_error=True)
    assert client.blocked is not None


def test_no_key_expires_during_a_pause(node: Node) -> None:
    node.run(b"CLIENT", b"PAUSE", b"1000", b"WRITE")
    assert node.server.keyspace.expiry_policy is ExpiryPolicy.HIDE
    node.run(b"CLIENT", b"UNPAUSE")
    assert node.server.keyspace.expiry_policy is ExpiryPolicy.DELETE


def test_no_key_expires_on_a_node_that_is_promoted_during_a_pause(node: Node) -> None:
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    node.run(b"CLIENT", b"PAUSE", b"1000", b"WRITE")
    node.server.replication.promote()
    assert node.server.keyspace.expiry_policy is ExpiryPolicy.HIDE
    node.run(b"CLIENT", b"UNPAUSE")
    assert node.server.keyspace.expiry_policy is ExpiryPolicy.DELETE


def test_pause_started_by_replicated_stream_persists_after_it(node: Node) -> None:
    with node.server.context.expiry_rule.applying():
        node.run(b"CLIENT", b"PAUSE", b"1000", b"WRITE")
        assert node.server.keyspace.expiry_policy is ExpiryPolicy.IGNORE
    assert node.server.keyspace.expiry_policy is ExpiryPolicy.HIDE
