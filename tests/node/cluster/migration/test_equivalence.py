"""After a migration under random writes, the target and its replica hold exactly what the source held.

The nodes run in this process and talk over real sockets. They disagree on the time, on limits and on command names.
"""

from __future__ import annotations

import socket
import time
from collections.abc import AsyncIterator
from contextlib import closing
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of
from pyredis_cluster.node.cluster.migration import outgoing as export
from pyredis_cluster.node.cluster.migration import snapshot
from pyredis_cluster.node.cluster.migration.job import JobState
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.persistence.rdb import batch
from pyredis_cluster.node.storage.keyspace.digest import value_digest
from pyredis_cluster.node.storage.types import rewrite
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.packed import unpacked
from pyredis_cluster.node.storage.types.stream.value import Stream

from tests.support.node import Node, settle

from .fakes import ME, OTHER, with_cluster

TAGS = ("{a}", "{b}", "{stays}")
UNSHARDED = 2
SLOTS = (key_slot(b"{a}"), key_slot(b"{b}"), pinned_slot_of(UNSHARDED))

# A capital letter is a key of some type, K any key, N a small number, T a TTL, I a stream ID and G a consumer group.
WRITES = """
    SET S N|SET S N PX T|INCR S|APPEND S a-rather-long-suffix|SETRANGE S N x|SETBIT S N 1|INCRBYFLOAT S 0.1|MSET S N S N
    BITOP XOR S S S|GETEX S PERSIST|SET weight:N N|PFADD P N N|PFCOUNT P|PFMERGE P P
    UNLINK K|PEXPIRE K T|PERSIST K|RENAME L L|RENAMENX X X|COPY H H REPLACE|COPY X X DB 1|MOVE K 1|MOVE K 0
    HSET H N N N N N N|HDEL H N|HINCRBY H N 2|HPEXPIRE H T FIELDS 2 N N|HSETEX H PX T FIELDS 1 N N|HPERSIST H FIELDS 1 N
    RPUSH L N N N N|LPOP L|LMOVE L L LEFT RIGHT|LINSERT L BEFORE N N|SORT L BY weight:* GET weight:* STORE L
    SADD E N N N mN|SPOP E|SMOVE E E N|SUNIONSTORE E E E|SORT E BY weight:* ALPHA STORE L
    ZADD Z N N 1e-7 N -inf N|ZINCRBY Z 0.1 N|ZPOPMIN Z|ZUNIONSTORE Z 2 Z Z|ZRANGESTORE Z Z 0 3
    XADD X 1-* f N|XADD X 1-* f N|XADD X 1-* g N|XADD X MAXLEN ~ 3 1-* f N|XTRIM X MAXLEN N|XDEL X I I
    XGROUP CREATE X G 0 MKSTREAM|XGROUP CREATECONSUMER X G cN|XREADGROUP GROUP G cN COUNT 3 STREAMS X >
    XREADGROUP GROUP G cN STREAMS X >|XACK X G I|XCLAIM X G cN 0 I I|XNACK X G FAIL IDS 1 I FORCE
    XACKDEL X G DELREF IDS 1 I|XADD Y IDMP p N * f N|XCFGSET Y IDMP-MAXSIZE 5|PUBLISH K N|SPUBLISH K N
"""
TEMPLATES = [each.split() for line in WRITES.strip().splitlines() for each in line.split("|")]
KEY_TYPES = "SPHLEZXY"

RENAMED_ON_SOURCE = {"RPUSH": "PUSH", "XGROUP": "GROUP", "PEXPIRE": "EXPIRE-IN", "SPOP": "POP"}
OTHER_LIMITS = {"stream-idmp-maxsize": 2, "stream-node-max-entries": 2, "set-max-intset-entries": 1}


def random_write(rng: Random, tag: str) -> list[str]:
    def expand(word: str) -> str:
        if word == "K" or word in KEY_TYPES:
            return f"{tag}{rng.choice(KEY_TYPES) if word == 'K' else word}{rng.randrange(2)}"
        number = rng.randrange(1, 12)
        words = {"T": rng.choice(["3", "40", "900000"]), "I": f"1-{number}", "G": f"g{number % 2}"}
        if word.startswith("weight"):
            return tag + word.replace("N", str(number))
        return words.get(word) or (word.replace("N", str(number)) if word in ("N", "cN", "mN") else word)

    name, *words = rng.choice(TEMPLATES)
    return [RENAMED_ON_SOURCE.get(name, name), *map(expand, words)]


def write_randomly(node: Node, rng: Random) -> None:
    node.ask("SELECT", rng.choice([0, 0, 0, 1, UNSHARDED]))
    tag = rng.choice(TAGS)
    commands = [random_write(rng, tag) for _ in range(rng.randrange(1, 4))]
    commands = [args for args in commands if node.client.db.pinned_slot is None or not {"MOVE", "DB"} & {*args}]
    for args in [["MULTI"], *commands, ["EXEC"]] if rng.random() < 0.2 else commands:
        node.ask(*args)


def stream_metadata(stream: Stream) -> object:
    groups = {
        name: (
            (group.last_id, group.entries_read, sorted(group.consumers), group.released_ids()),
            {each: (group.delivery(each)[0].name, *group.delivery(each)[1:]) for each in group.pending},
        )
        for name, group in stream.groups.items()
    }
    producers = stream.producers
    idempotence = producers and (producers.duration_seconds, producers.entries_max, dict(producers.items()))
    return stream.first_id, stream.last_id, stream.max_deleted_id, stream.entries_added, groups, idempotence or None


def contents(node: Node, slots: Any) -> dict[tuple[int, bytes], object]:
    found: dict[tuple[int, bytes], object] = {}
    for database in node.server.keyspace.databases:
        for key in [key for slot in slots for key in database.keys_in_slot(slot)]:
            value, metadata = unpacked(database.get_raw(key)), None
            if type(value) is Stream:
                metadata = stream_metadata(value)
            elif type(value) is Hash and value.expiries:
                metadata = {field: value.expiries.get(field) for field in value.expiries}
            found[database.index, key] = value_digest(database, key), database.expiry_ms(key), metadata
    return found


def make_node(renames: dict[str, str], skew_ms: int = 0, limits: dict[str, int] | None = None) -> Node:
    node = Node()
    node.server.keyspace.set_unsharded(frozenset({UNSHARDED}))
    node.advance(skew_ms)
    for name, value in (limits or {}).items():
        assert node.ask("CONFIG", "SET", name, value) == b"OK"
    for name, new_name in renames.items():
        node.server.table.rename(name.encode(), new_name.encode())
    return node


async def migrate(
    nursery: trio.Nursery, source: Node, target: Node, extra_rounds: int, max_bytes_per_s: int = 0
) -> AsyncIterator[None]:
    """Run a migration, yielding whenever the source accepts writes. The handoff waits for `extra_rounds` yields."""
    source_cluster, target_cluster = with_cluster(source), with_cluster(target)
    source_cluster.give(SLOTS, ME)
    target_cluster.give(SLOTS, ME)
    target_cluster.my_record = OTHER.encode
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        source_cluster.primary_address = lambda _: listener.getsockname()
        job = source.server.migrations.start(SLOTS, OTHER, max_bytes_per_s)
        source.serve(nursery)
        target.serve(nursery)
        await settle()
        sock, _ = listener.accept()
    sock.setblocking(False)
    connection = target.server.build_connection(sock)
    target.server.accept(connection, b"source")
    deadline = time.monotonic() + 30
    while job.state is not JobState.CLEANUP:
        assert not job.state.is_final, job.message
        assert time.monotonic() < deadline, job.state
        extra_rounds -= job.state is JobState.STREAMING
        source_cluster.votes = extra_rounds < 0
        await trio.lowlevel.checkpoint()
        source.server.migrations.cron()
        if job.state in (JobState.SNAPSHOT, JobState.STREAMING):
            yield
    connection.close("the test ends")


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(8, 100))])
async def test_target_and_replica_equal_the_source(
    nursery: trio.Nursery, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = Random(seed)
    is_forked = seed % 4 != 0
    monkeypatch.setattr(snapshot, "INLINE_MAX_ARGUMENTS", 0 if is_forked else 1 << 30)
    monkeypatch.setattr(snapshot, "PIPELINE_BYTES", 2000)
    monkeypatch.setattr(batch, "FULL_BYTES", [40, 500, 1 << 15][seed % 3])
    monkeypatch.setattr(export, "WINDOW_BYTES", rng.choice([1, 1 << 20]))
    monkeypatch.setattr(rewrite, "ELEMENTS_MAX", rng.choice([2, 6, 512]))
    monkeypatch.setattr(rewrite, "COMMAND_MAX_BYTES", rng.choice([16, 1 << 20]))
    source = make_node(RENAMED_ON_SOURCE)
    target = make_node({"EVAL": "", "RESTORE": "", "SADD": "ADD", "DEL": "SADD"}, rng.choice([-500, 500]), OTHER_LIMITS)
    replica = make_node({"EVAL": "", "XADD": "", "HSET": "PUT", "SET": "HSET"}, 500, OTHER_LIMITS)
    journal: list[list[bytes]] = []
    target.server.journal.subscribe(SimpleNamespace(journal_entry=lambda *entry: journal.append(entry[-1])))
    for _ in range(1000):
        write_randomly(source, rng)
        source.advance(rng.random() < 0.05)

    round_number = -1
    async for _ in migrate(nursery, source, target, extra_rounds=rng.choice([0, 60])):
        round_number += 1
        for _ in range(5 if round_number < 100 else 0):
            write_randomly(source, rng)
        if round_number < 100:
            source.advance(1)
            target.advance(1)
            target.ask("RANDOMKEY")  # It deletes a key whose TTL has passed.

    errors: list[tuple[bytes, str]] = []
    replica.client.flags = CLIENT_PRIMARY
    replay = Replayer(replica.client, lambda reply, name: errors.append((reply, name)))
    replay.apply(journal)
    expected = contents(source, SLOTS)
    assert len(expected) > 30
    assert errors == []
    assert source.server.persistence.forks == is_forked
    for node in (target, replica):
        assert contents(node, SLOTS) == expected
        assert sum(map(len, node.server.keyspace.databases)) == len(expected)


async def test_a_large_stream_keeps_its_consumers_times_and_its_counters(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rewrite, "ELEMENTS_MAX", 2)
    source, target = make_node({}), make_node({}, skew_ms=5000)
    ids = [source.ask("XADD", "{a}", "IDMP", "p", number // 2, "*", "f", "v") for number in range(12)]
    source.ask("XGROUP", "CREATE", "{a}", "g", 0)
    for consumer in ("early", "late"):
        source.ask("XREADGROUP", "GROUP", "g", consumer, "COUNT", 2, "STREAMS", "{a}", ">")
        source.advance(100)
    source.ask("XTRIM", "{a}", "MAXLEN", 5)
    source.ask("XDEL", "{a}", ids[4])
    async for _ in migrate(nursery, source, target, extra_rounds=0):
        pass
    assert target.ask("XINFO", "STREAM", "{a}", "FULL") == source.ask("XINFO", "STREAM", "{a}", "FULL")


async def test_no_command_carries_more_than_a_megabyte_of_a_large_value(nursery: trio.Nursery) -> None:
    source, target, element = make_node({}), make_node({}), b"x" * 100_000
    source.ask("SET", "{a}string", element * 30, "PX", 100_000)
    for number in range(30):
        source.ask("RPUSH", "{a}list", element)
        source.ask("HSETEX", "{a}hash", "PX", 100_000, "FIELDS", 1, number, element)
        source.ask("XADD", "{a}stream", "*", number, Random(number).randbytes(len(element)))
    assert target.ask("CONFIG", "SET", "proto-max-bulk-len", "1mb") == b"OK"
    async for _ in migrate(nursery, source, target, extra_rounds=0):
        pass
    assert contents(target, SLOTS) == contents(source, SLOTS)
    assert max(sum(map(len, args)) for args in target.propagated()) < rewrite.COMMAND_MAX_BYTES + 100


async def test_corrupt_batch_fails_the_job_and_loses_nothing(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target, intact = make_node({}), make_node({}), batch.batch_command
    monkeypatch.setattr(batch, "FULL_BYTES", 10)
    monkeypatch.setattr(batch, "batch_command", lambda body: [arg.replace(b"bad", b"bed") for arg in intact(body)])
    source.ask("MSET", "{a}k", "good", "{b}k", "bad")
    with pytest.raises(AssertionError, match="the target refused: ERR The batch is corrupt: wrong checksum"):
        async for _ in migrate(nursery, source, target, extra_rounds=0):
            pass
    await settle()
    assert not target.server.keyspace.importing_slots
    assert source.ask("MGET", "{a}k", "{b}k") == [b"good", b"bad"]
    assert source.server.cluster.done == target.server.cluster.done == []
    assert target.server.migrations.purge.has_pending(SLOTS)


@pytest.mark.parametrize("keys", [50, 500], ids=["in place", "forked"])
async def test_snapshot_keeps_to_the_rate_limit(nursery: trio.Nursery, keys: int) -> None:
    source, target, elapsed_s = make_node({}), make_node({}, limits={"timeout": 1}), 0
    for number in range(keys):
        source.ask("SET", f"{{a}}{number}", b"x" * 1000)
    async for _ in migrate(nursery, source, target, extra_rounds=0, max_bytes_per_s=1000):
        (job,) = source.server.migrations._outgoing.values()
        assert len(target.client.db) < elapsed_s + 100
        if job._is_rate_limited and not job._unanswered_bytes:
            source.advance(1000)
            elapsed_s += 1
            target.advance(400)
            target.server._check_clients()
    assert len(target.client.db) == keys <= elapsed_s < 1.1 * keys
