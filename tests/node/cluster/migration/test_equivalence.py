"""After a migration under random writes, the target and its replica hold exactly what the source held.

The nodes disagree on the time, on limits and on command names.
"""

import signal
from random import Random
from typing import Any

import pytest
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of
from pyredis_cluster.node.cluster.migration import outgoing, snapshot
from pyredis_cluster.node.cluster.migration.job import Job, JobState
from pyredis_cluster.node.persistence.rdb import batch
from pyredis_cluster.node.storage.keyspace.digest import value_digest
from pyredis_cluster.node.storage.types import rewrite
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.packed import unpacked
from pyredis_cluster.node.storage.types.stream.value import Stream

from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.node import Recorder

from .wires import SLOT, Caller, is_owner, make_network_fast, migrate, on_cluster

TAGS = ("{a}", "{d}", "{e}")
"""The source has all three, and keeps the last."""
UNSHARDED = 2
SLOTS = (key_slot(b"{a}"), key_slot(b"{d}"), pinned_slot_of(UNSHARDED))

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
RENAMED_ON_REPLICA = {"EVAL": "", "XADD": "", "HSET": "PUT", "SET": "HSET"}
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


def write_randomly(client: Caller, rng: Random, count: int) -> None:
    pipeline: list[str] = []
    for _ in range(count):
        database, tag = rng.choice([0, 0, 0, 1, UNSHARDED]), rng.choice(TAGS)
        writes = [random_write(rng, tag) for _ in range(rng.randrange(1, 4))]
        commands = [" ".join(args) for args in writes if database != UNSHARDED or not {"MOVE", "DB"} & {*args}]
        pipeline += [f"SELECT {database}", *(["MULTI", *commands, "EXEC"] if rng.random() < 0.2 else commands)]
    client.send(*pipeline, wait_s=0.002)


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


def configure(node: Node, renames: dict[str, str], skew_ms: int = 0, limits: dict[str, int] | None = None) -> None:
    node.machine.clock_error_ns += skew_ms * 10**6
    for name, value in (limits or {}).items():
        node.call("CONFIG", "SET", name, value)
    for name, new_name in renames.items():
        node.data.table.rename(name.encode(), new_name.encode())


def run_migration(world: World) -> Job:
    make_network_fast(world)
    job = migrate(world.nodes[1], world.nodes[0], *SLOTS)
    wait_for(world, lambda: job.state.is_final)
    return job


@pytest.mark.parametrize(
    "case",
    [
        *range(2),
        *(pytest.param(case, marks=pytest.mark.exhaustive if case < 8 else pytest.mark.long) for case in range(2, 100)),
    ],
)
@on_cluster(replicas=1, directives={"cluster-databases": UNSHARDED + 1, "cluster-unsharded-databases": UNSHARDED})
def test_target_and_replica_equal_the_source(world: World, case: int) -> None:
    rng, is_forked = Random(case), case % 4 != 0
    snapshot.INLINE_MAX_ARGUMENTS, snapshot.PIPELINE_BYTES = 0 if is_forked else 1 << 30, 2000
    batch.FULL_BYTES, outgoing.WINDOW_BYTES = [40, 500, 1 << 15][case % 3], rng.choice([1, 1 << 20])
    rewrite.ELEMENTS_MAX, rewrite.COMMAND_MAX_BYTES = rng.choice([2, 6, 512]), rng.choice([16, 1 << 20])
    target, source, replica, unused = world.nodes
    unused.process.terminate(signal.SIGKILL)
    configure(source, RENAMED_ON_SOURCE)
    configure(target, {"EVAL": "", "RESTORE": "", "SADD": "ADD", "DEL": "SADD"}, rng.choice([-500, 500]), OTHER_LIMITS)
    replica.process.terminate(signal.SIGKILL)  # Its link reads the names only once.
    for names in RENAMED_ON_REPLICA.items():
        replica.arguments += ["--rename-command", *names]
    replica.start()
    wait_for(world, lambda: replica.is_ready and target.data.migrations.responsive_replicas())
    configure(replica, {}, 500, OTHER_LIMITS)
    for node in world.nodes:
        node.machine.call_cost_ns = 10
    writer, reader, forks = Caller(world, source), Caller(world, target), source.data.persistence.forks
    for _ in range(25):
        write_randomly(writer, rng, 40)

    copies: list[Any] = []

    def read_copies_at_the_handoff(_: object, data: bytes) -> None:
        if b"FINISH" in bytes(data):
            copies[:] = [contents(node, SLOTS) for node in (source, target, replica)]
            copies.append({sum(map(len, node.data.keyspace.databases)) for node in (target, replica)})

    world.network.on_send.append(read_copies_at_the_handoff)
    outgoing.HANDOFF_BACKLOG_BYTES = 0 if case % 3 < 2 else 1 << 17  # With 0, the handoff waits for all rounds.
    job = migrate(source, target, *SLOTS)
    for _ in range(40):
        write_randomly(writer, rng, 10)
        reader.send("RANDOMKEY", wait_s=0)  # It deletes a key whose TTL has passed.
    outgoing.HANDOFF_BACKLOG_BYTES = 1 << 17
    wait_for(world, lambda: job.state.is_final)

    assert job.state is JobState.SUCCESS, job.message
    expected, on_target, on_replica, key_counts = copies
    assert len(expected) > 30 and {index for index, _ in expected} == {0, 1, UNSHARDED}
    assert source.data.persistence.forks - forks == is_forked
    assert on_target == on_replica == expected
    assert key_counts == {len(expected)}


@on_cluster()
def test_a_large_stream_keeps_its_consumers_times_and_its_counters(world: World) -> None:
    rewrite.ELEMENTS_MAX = 2
    target, source = world.nodes
    configure(target, {}, skew_ms=5000)
    ids = [source.call("XADD", "{a}", "IDMP", "p", number // 2, "*", "f", "v") for number in range(12)]
    source.call("XGROUP", "CREATE", "{a}", "g", 0)
    for consumer in ("early", "late"):
        source.call("XREADGROUP", "GROUP", "g", consumer, "COUNT", 2, "STREAMS", "{a}", ">")
        world.scheduler.sleep(0.1)
    source.call("XTRIM", "{a}", "MAXLEN", 5)
    source.call("XDEL", "{a}", ids[4])
    expected = source.call("XINFO", "STREAM", "{a}", "FULL")
    run_migration(world)
    assert target.call("XINFO", "STREAM", "{a}", "FULL") == expected


@on_cluster()
def test_no_command_carries_more_than_a_megabyte_of_a_large_value(world: World) -> None:
    make_network_fast(world)
    (target, source), element = world.nodes, b"x" * 100_000
    source.call("SET", "{a}string", element * 30, "PX", 100_000)
    for number in range(30):
        source.call("RPUSH", "{a}list", element)
        source.call("HSETEX", "{a}hash", "PX", 100_000, "FIELDS", 1, number, element)
        source.call("XADD", "{a}stream", "*", number, Random(number).randbytes(len(element)))
    target.call("CONFIG", "SET", "proto-max-bulk-len", "1mb")
    target.data.journal.subscribe(journal := Recorder())
    expected = contents(source, SLOTS)
    run_migration(world)
    assert contents(target, SLOTS) == expected
    assert max(sum(map(len, args)) for args in journal.commands) < rewrite.COMMAND_MAX_BYTES + 100


@on_cluster()
def test_corrupt_batch_fails_the_job_and_loses_nothing(world: World) -> None:
    (target, source), intact = world.nodes, batch.batch_command
    batch.FULL_BYTES, batch.batch_command = 10, lambda body: [arg.replace(b"bad", b"bed") for arg in intact(body)]
    client = Caller(world, source)
    client.send("SET {d}k good", "SET {a}k bad")
    assert "the target refused: ERR The batch is corrupt: wrong checksum" in run_migration(world).message
    assert client.send("GET {d}k", "GET {a}k") == [b"good", b"bad"]
    wait_for(world, lambda: not (target.data.keyspace.importing_slots or contents(target, SLOTS)))


@pytest.mark.parametrize("keys", [50, 500], ids=["in place", "forked"])
@on_cluster()
def test_snapshot_keeps_to_the_rate_limit(world: World, keys: int) -> None:
    (target, source), duration_s = world.nodes, 4
    target.call("CONFIG", "SET", "timeout", 1)  # It must not close the idle connection of a migration.
    Caller(world, source).send(*(f"SET {{a}}{number} {'x' * 1000}" for number in range(keys)), wait_s=0.1)
    start_s = world.scheduler.now_s
    migrate(source, target, SLOT, options=("MAXRATE", 1000 * keys // duration_s))
    while not is_owner(target):
        world.scheduler.sleep(0.05)
        share = (world.scheduler.now_s - start_s) / duration_s
        assert share < 1.2 and target.data.keyspace.count_in_slot(SLOT) < share * keys + 100
    assert share > 0.95 and target.call("DBSIZE") == keys
