"""Exchange RDB files and DUMP payloads with redis-server in both directions."""

import signal
import subprocess
from pathlib import Path
from random import Random
from typing import Any

import pytest
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.host.files import write_snapshot_file
from pyredis_cluster.node.persistence.rdb.load import FileLoad
from pyredis_cluster.node.persistence.rdb.writer import aux_fields, write_snapshot
from pyredis_cluster.node.storage.keyspace.digest import hexadecimal, value_digest
from pyredis_cluster.node.storage.keyspace.keyspace import Keyspace
from pyredis_cluster.node.storage.types.base import DefaultLimits
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.list.value import List
from pyredis_cluster.node.storage.types.packed import unpacked
from pyredis_cluster.node.storage.types.payload import dump_value, load_value
from pyredis_cluster.node.storage.types.set.value import Set
from pyredis_cluster.node.storage.types.sorted_set.value import SortedSet
from pyredis_cluster.node.storage.types.stream.groups import Group
from pyredis_cluster.node.storage.types.stream.value import Stream

from tests.support.node import create_keyspace
from tests.support.processes import Processes, ServerProcess, wait_until

pytestmark = pytest.mark.requires("redis-server")

LIMITS = DefaultLimits()
FAR_FUTURE_MS = 4_000_000_000_000


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def stream(words: list[bytes]) -> Stream:
    """Build a stream with one entry per word and a group of two consumers with pending entries."""
    made = Stream()
    for number, word in enumerate(words):
        made.append((number + 5) << 64 | number % 3, (b"field", word, b"n", b"%d" % number), 100, 4096)
    made.delete([5 << 64, 300 << 64 | 1])
    group = made.groups[b"group"] = Group(0, 0)
    ids, _ = made.range(0, made.last_id, 150)
    made.advance(group, ids)
    alice, bob = group.add_consumer(b"alice", 1_700_000_000_000), group.add_consumer(b"bob", 1_700_000_000_001)
    for position, entry_id in enumerate(ids):
        consumer = alice if position < 100 else bob
        group.deliver(entry_id, consumer, consumer.seen_ms)
    for consumer in group.consumers.values():
        consumer.active_ms = consumer.seen_ms  # Redis 7.0's format has no separate field.
    return made


def sample() -> dict[bytes, Any]:
    """Return sample values that cover every type and encoding, plus edge cases."""
    rng = Random(7)
    words = [b"w%d" % rng.randrange(10**9) for _ in range(3000)]
    texts = [bytes(rng.randrange(256) for _ in range(size)) for size in (1, 63, 64, 300, 5000)]
    numbers = [b"0", b"-1", b"127", b"128", b"-4096", b"32768", b"-8388609", b"2147483648", b"9223372036854775807"]
    return {
        b"text": b"hello",
        b"empty": b"",
        b"raw": bytearray(b"grown"),
        b"large": b"x" * 200_000,
        b"binary\x00\r\n": bytes(range(256)),
        **{b"number:" + number: number for number in numbers},
        b"list": List.of([*numbers, *texts, b""], -2),
        b"list:quick": List.of([*words, *texts, b"z" * 20_000], -2),
        b"set:int": Set.of([b"%d" % number for number in range(-200, 200)], LIMITS),
        b"set:int:wide": Set.of([b"1", b"-9223372036854775808"], LIMITS),
        b"set:small": Set.of([b"a", b"b", b"12"], LIMITS),
        b"set": Set.of(words, LIMITS),
        b"hash:small": Hash.of(zip(words[:50], numbers * 6, strict=False), 512, 64),
        b"hash": Hash.of(zip(words, reversed(words), strict=True), 512, 64),
        b"zset:small": SortedSet({b"a": 1.0, b"b": -0.5, b"c": float("inf"), b"d": 1e300, b"e": 3.14159}),
        b"zset": SortedSet({word: number / 7 for number, word in enumerate(words)}, b"skiplist"),
        b"stream": stream(words[:500]),
        b"stream:empty": Stream(),
        b"{tag}dies": b"later",
    }


def filled() -> Keyspace:
    keyspace = create_keyspace(16)
    for key, value in sample().items():
        keyspace.databases[0].set(key, value)
    keyspace.databases[0].set_expiry(b"{tag}dies", FAR_FUTURE_MS)
    keyspace.databases[9].set(b"other", b"database")
    return keyspace


def contents(keyspace: Keyspace) -> dict[tuple[int, bytes], tuple[Any, int | None]]:
    return {
        (database.index, key): (plain(database.get_raw(key)), database.expiry_ms(key))
        for database in keyspace.databases
        for key in database.keys()  # noqa: SIM118 - Database is not a mapping
    }


def plain(value: Any) -> Any:
    value = unpacked(value)
    if isinstance(value, List):
        return [*value]
    if isinstance(value, Set):
        return {*value}
    if isinstance(value, Hash):
        return dict(value.fields.items())
    if isinstance(value, SortedSet):
        return value.items()
    if isinstance(value, Stream):
        pending = [(group.last_id >> 64, *map(len, group.sorted_consumers())) for group in value.groups.values()]
        entries = [(b"%d.%d" % divmod(entry_id, 1 << 64), *entry) for entry_id, entry in value.items()]
        return [part for entry in entries for part in entry], pending, value.entries_added
    return bytes(value)


def ask(server: ServerProcess, key: bytes) -> Any:
    """Read a key from a server and return its value in the format of `plain`."""
    kind = server.call("TYPE", key)
    if kind == b"string":
        return server.call("GET", key)
    if kind == b"list":
        return server.call("LRANGE", key, 0, -1)
    if kind == b"set":
        return {*server.call("SMEMBERS", key)}
    if kind == b"hash":
        flat = server.call("HGETALL", key)
        return dict(zip(flat[::2], flat[1::2], strict=True))
    if kind == b"stream":
        info = server.call("XINFO", "STREAM", key, "FULL", "COUNT", 0)
        fields = dict(zip(info[::2], info[1::2], strict=True))
        texts = [text for name, entry in fields[b"entries"] for text in (name.replace(b"-", b"."), *entry)]
        groups = [dict(zip(group[::2], group[1::2], strict=True)) for group in fields[b"groups"]]
        pending = [
            (
                int(group[b"last-delivered-id"].split(b"-")[0]),
                *(consumer[consumer.index(b"pel-count") + 1] for consumer in group[b"consumers"]),
            )
            for group in groups
        ]
        return texts, pending, fields[b"entries-added"]
    flat = server.call("ZRANGE", key, 0, -1, "WITHSCORES")
    return [(member, float(score)) for member, score in zip(flat[::2], flat[1::2], strict=True)]


def write(path: Path, keyspace: Keyspace) -> None:
    aux = aux_fields(now_ms=keyspace.clock.unix_ms, used_memory_bytes=1 << 20)
    write_snapshot_file(path, write_snapshot(keyspace, aux=aux), incremental_fsync=True)


def with_our_file(redis: ServerProcess, keyspace: Keyspace) -> None:
    """Restart redis-server from an RDB file that our writer creates from the keyspace."""
    redis.kill(signal.SIGTERM)
    write(redis.directory / "dump.rdb", keyspace)
    redis.start()


@pytest.fixture
def redis(processes: Processes, directory: Path) -> ServerProcess:
    return processes.redis(enable_debug_command="yes")


@pytest.mark.requires("redis-check-rdb")
def test_redis_check_rdb_accepts_our_file(directory: Path) -> None:
    write(directory / "dump.rdb", filled())
    checked = subprocess.run(["redis-check-rdb", "dump.rdb"], capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout
    assert "Checksum OK" in checked.stdout
    assert "RDB looks OK" in checked.stdout


@pytest.mark.requires("redis-check-rdb")
def test_redis_check_rdb_rejects_our_file_with_a_flipped_bit(directory: Path) -> None:
    write(directory / "dump.rdb", filled())
    content = bytearray((directory / "dump.rdb").read_bytes())
    content[len(content) // 2] ^= 1
    (directory / "dump.rdb").write_bytes(content)
    checked = subprocess.run(["redis-check-rdb", "dump.rdb"], capture_output=True, text=True, check=False)
    assert checked.returncode != 0


def test_redis_server_loads_our_file(redis: ServerProcess) -> None:
    keyspace = filled()
    with_our_file(redis, keyspace)
    values = sample()
    assert redis.call("DBSIZE") == len(values)
    for key, value in values.items():
        assert ask(redis, key) == plain(value), key
    assert redis.call("PEXPIRETIME", b"{tag}dies") == FAR_FUTURE_MS
    encodings = {
        b"list:quick": b"quicklist",
        b"set:int": b"intset",
        b"set": b"hashtable",
        b"hash:small": b"listpack",
        b"hash": b"hashtable",
        b"zset:small": b"listpack",
        b"zset": b"skiplist",
    }
    assert {key: redis.call("OBJECT", "ENCODING", key) for key in encodings} == encodings
    with Connection("127.0.0.1", redis.port) as link:
        link.call("SELECT", 9)
        assert link.call("GET", "other") == b"database"


def test_value_digests_match_redis_server(redis: ServerProcess) -> None:
    keyspace = filled()
    with_our_file(redis, keyspace)
    # Redis before 7.2 formats scores with 17 digits when it computes a digest, so sorted set digests differ.
    for key in sample().keys() - {b"zset", b"zset:small"}:
        digest = hexadecimal(value_digest(keyspace.databases[0], key))
        assert redis.call("DEBUG", "DIGEST-VALUE", key) == [digest], key


@pytest.mark.parametrize("compression", ["yes", "no"])
def test_file_saved_by_redis_server_loads(redis: ServerProcess, compression: str) -> None:
    keyspace = filled()
    with_our_file(redis, keyspace)
    redis.call("CONFIG", "SET", "rdbcompression", compression)
    redis.call("SET", "repeating", b"abcabcab" * 500 + b"a" * 5000)
    keyspace.databases[0].set(b"repeating", b"abcabcab" * 500 + b"a" * 5000)
    redis.call("SAVE")
    loaded = create_keyspace(16)
    load = FileLoad(redis.directory / "dump.rdb", loaded, LIMITS, expired_before_ms=loaded.clock.unix_ms)
    load.run()
    assert contents(loaded) == contents(keyspace)
    assert load.reader.aux[b"redis-bits"] == b"64"
    for database in loaded.databases:
        database._check()


def test_dump_payloads_restore_in_both_directions(redis: ServerProcess) -> None:
    for key, value in sample().items():
        redis.call("RESTORE", key, 0, dump_value(value))
        assert ask(redis, key) == plain(value), key
        assert plain(load_value(redis.call("DUMP", key), LIMITS)) == plain(value), key


def test_redis_8_reads_the_active_time_of_a_consumer(processes: Processes) -> None:
    node, redis = processes.node(), processes.redis_8()
    node.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    node.call("XGROUP", "CREATECONSUMER", "s", "g", "c")
    redis.call("RESTORE", "s", 0, node.call("DUMP", "s"))
    assert redis.call("XINFO", "CONSUMERS", "s", "g")[0][-2:] == [b"inactive", -1]


def test_migrate_moves_keys_between_a_node_and_redis_server(processes: Processes, redis: ServerProcess) -> None:
    node = processes.node()
    names = [*sample()]
    for key, value in sample().items():
        node.call("RESTORE", key, 0, dump_value(value))
    assert node.call("MIGRATE", "127.0.0.1", redis.port, "", 0, 5000, "KEYS", *names) == b"OK"
    assert (node.call("DBSIZE"), redis.call("DBSIZE")) == (0, len(names))
    assert redis.call("MIGRATE", "127.0.0.1", node.port, "", 0, 5000, "KEYS", *names) == b"OK"
    assert (node.call("DBSIZE"), redis.call("DBSIZE")) == (len(names), 0)
    for key, value in sample().items():
        assert ask(node, key) == plain(value), key


def test_killed_node_restarts_from_last_bgsave(processes: Processes) -> None:
    node = processes.node()
    for key, value in sample().items():
        node.call("RESTORE", key, 0, dump_value(value))
    node.call("BGSAVE")
    wait_until(lambda: node.info("persistence")["rdb_bgsave_in_progress"] == "0", "the end of the save")
    assert node.info("persistence")["rdb_last_bgsave_status"] == "ok", node.log()
    node.call("SET", "later", "lost")
    node.kill(signal.SIGKILL)
    node.start()
    assert node.call("DBSIZE") == len(sample()), node.log()
    for key, value in sample().items():
        assert ask(node, key) == plain(value), key
