"""MULTI and EXEC: transactions reach the journal atomically and in order, and replicas converge."""

from random import Random
from typing import Any

import pytest
from pyredis_cluster.node.execution.admission import Admission
from pyredis_cluster.node.execution.client import Client
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.replication.primary_link import LinkState, PrimaryLink
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest

Node = Any
KEYS = (b"a", b"b", b"c")
DATABASES = 3


class Feed:
    """A journal subscriber that feeds a replica synchronously."""

    def __init__(self, link: PrimaryLink) -> None:
        self._link = link

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        self._link._on_received(data)


def with_replica(make_node: Any) -> tuple[Node, Node]:
    """Return a primary and a replica that share a clock and need no sockets."""
    primary, replica = make_node(), make_node()
    replica.server.journal.unsubscribe(replica.recorder)
    replica.server.replication.follow("127.0.0.1", 1, connect=False)
    replica.server.replication.primary.open_backlog()
    link = replica.server.replication.link
    link.state = LinkState.CONNECTED
    primary.server.journal.subscribe(Feed(link))
    replica.server.clock = replica.server.keyspace.clock = primary.server.clock
    return primary, replica


def random_command(rng: Random, now_ms: int) -> list[bytes]:
    """Return a command on one of a few keys, with TTLs that are short or already past."""
    key, other = rng.choice(KEYS), rng.choice(KEYS)
    when = b"%d" % (now_ms + rng.choice((-5, 0, 1, 2, 10)))
    return rng.choice(
        [
            [b"SET", key, b"v", b"PXAT", when],
            [b"SET", key, b"1"],
            [b"SET", key, b"2", b"KEEPTTL"],
            [b"APPEND", key, b"x"],
            [b"INCR", key],
            [b"RPUSH", key, b"e"],
            [b"SPOP", key],
            [b"SADD", key, b"m", b"n"],
            [b"DEL", key],
            [b"GET", key],
            [b"GETDEL", key],
            [b"PEXPIREAT", key, when],
            [b"PERSIST", key],
            [b"RENAME", key, other],
            [b"COPY", key, other, b"DB", b"%d" % rng.randrange(DATABASES), b"REPLACE"],
            [b"MOVE", key, b"%d" % rng.randrange(DATABASES)],
            [b"SELECT", b"%d" % rng.randrange(DATABASES)],
            [b"SWAPDB", b"%d" % rng.randrange(DATABASES), b"%d" % rng.randrange(DATABASES)],
            [b"FLUSHDB"] if rng.random() < 0.1 else [b"EXISTS", key, other],
        ]
    )


@pytest.mark.parametrize("seed", range(40))
def test_replica_matches_after_random_transactions_with_short_ttls(make_node: Any, seed: int) -> None:
    rng = Random(seed)
    primary, replica = with_replica(make_node)
    for _ in range(60):
        commands = [random_command(rng, primary.server.clock.unix_ms) for _ in range(rng.randrange(1, 6))]
        in_transaction = rng.random() < 0.7
        for command in [[b"MULTI"], *commands, [b"EXEC"]] if in_transaction else commands:
            primary.run(*command)
        primary.advance(rng.choice((0, 0, 1, 3)))
    while primary.server.reclaimer._expire(lambda: True):
        pass
    assert dataset_digest(replica.server.keyspace) == dataset_digest(primary.server.keyspace)


def test_expired_key_deletion_is_journalled_in_order_within_transaction(node: Node) -> None:
    node.ask("SET", "k", "v", "PX", 1)
    node.advance(2)
    node.recorder.commands.clear()
    for command in ([b"MULTI"], [b"SET", b"other", b"v"], [b"APPEND", b"k", b"x"], [b"EXEC"]):
        node.run(*command)
    assert [args[:2] for args in node.recorder.commands] == [
        [b"MULTI"],
        [b"SET", b"other"],
        [b"DEL", b"k"],
        [b"APPEND", b"k"],
        [b"EXEC"],
    ]


def test_transactions_nest_and_reach_the_journal_as_one(node: Node) -> None:
    for command in (["MULTI"], ["SET", "a", 1], ["EVAL", "redis.call('SET', 'b', 2)", 0], ["EXEC"]):
        assert node.recorder.commands == []
        node.ask(*command)
    assert node.recorder.commands == [[b"MULTI"], [b"SET", b"a", b"1"], [b"SET", b"b", b"2"], [b"EXEC"]]


def test_transaction_of_one_effect_needs_no_multi(node: Node) -> None:
    for command in ([b"MULTI"], [b"SET", b"k", b"v"], [b"GET", b"k"], [b"EXEC"]):
        node.run(*command)
    assert node.recorder.commands == [[b"SET", b"k", b"v"]]


def test_writes_before_demotion_in_transaction_are_journalled(node: Node) -> None:
    journal = node.server.journal
    journal.begin()
    journal.append(0, [b"SET", b"k", b"v"])
    journal.set_frozen(True)
    journal.append(0, [b"SET", b"k", b"w"])
    journal.commit()
    assert node.recorder.commands == [[b"SET", b"k", b"v"]]


def test_rejected_command_counts_as_subcommand_error_not_as_processed(node: Node) -> None:
    before = node.server.dispatcher.commands_processed
    assert node.error("CONFIG", "GET").startswith("ERR wrong number of arguments for 'config|get'")
    assert node.error("NOSUCH") == "ERR unknown command 'NOSUCH'"
    assert node.server.dispatcher.commands_processed == before
    config = node.server.table.get(b"config")
    assert (config.rejected, config.subcommands[b"get"].rejected) == (0, 1)


def test_shared_error_does_not_accumulate_traceback_frames(node: Node) -> None:
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    for _ in range(3):
        assert node.error("SET", "k", "v") == "READONLY You can't write against a read only replica."
    dispatcher = node.server.dispatcher
    rejection = dispatcher.check_admission(node.client, node.server.table.get(b"set"), [b"SET", b"k", b"v"])
    assert rejection is not None
    assert rejection.__traceback__ is None


def test_blocked_write_is_rejected_when_writes_become_disallowed(node: Node) -> None:
    waiting: Client = node.connect()
    node.server.replication.primary.open_backlog()
    assert node.run(b"BLPOP", b"list", b"0", client=waiting) == b""
    refused = CommandError("not you", "NOPERM")
    node.server.context.admission.add(
        Admission.INJECTED_ERROR, 1, lambda who, _, args: refused if who is waiting else None
    )
    node.run(b"RPUSH", b"list", b"x")
    assert bytes(waiting.out) == b"-NOPERM not you\r\n"
    assert node.ask("LLEN", "list") == 1


def test_write_after_replicaof_in_a_transaction_is_rejected(node: Any) -> None:
    for command in ("MULTI", "INCR a", "REPLICAOF 127.0.0.1 1", "INCR a", "REPLICAOF NO ONE", "INCR a"):
        node.ask(*command.split())
    replies = node.ask("EXEC")
    assert (replies[0], str(replies[2]).split()[0], replies[4]) == (1, "READONLY", 2)
