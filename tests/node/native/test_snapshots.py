"""C and Python write and read the same snapshots, and a forked snapshot process copies almost no memory."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest
from pyredis_cluster.node.host.platform import private_dirty_bytes
from pyredis_cluster.node.persistence.rdb.load import load_entries
from pyredis_cluster.node.persistence.rdb.reader import SnapshotReader
from pyredis_cluster.node.persistence.rdb.writer import write_snapshot
from pyredis_cluster.node.storage.codecs import listpack, rdb
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest
from pyredis_cluster.node.storage.keyspace.keyspace import Keyspace
from pyredis_cluster.node.storage.types.base import DefaultLimits, copy_value
from pyredis_cluster.node.storage.types.hash.format import build_hash
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.list.format import build_list
from pyredis_cluster.node.storage.types.packed import packed, ranked_in
from pyredis_cluster.node.storage.types.payload import dump_value, load_value
from pyredis_cluster.node.storage.types.set.format import build_set
from pyredis_cluster.node.storage.types.sorted_set.format import build_sorted_set
from pyredis_cluster.node.storage.types.stream.value import Stream

from tests.support.node import create_keyspace
from tests.support.requirements import report_missing

from .pure_python import python_methods

pytestmark = [pytest.mark.system, pytest.mark.c_extension]

LIMITS = DefaultLimits()
TIMEOUT_S = 60
ROOT = Path(__file__).parents[3]
SIZES = (1, 3, 20, 130, 1100)
COPIED_MAX_BYTES = 3 << 20
"""The child itself needs up to half of this. In pure Python, each of these datasets copies 7 to 16 MB."""


def keyspace() -> Keyspace:
    return create_keyspace(2)


def text(rng: Random) -> bytes:
    kind = rng.randrange(8)
    if kind < 3:
        return b"%d" % rng.randrange(-(10 ** rng.randrange(1, 21)), 10 ** rng.randrange(1, 21))
    return rng.randbytes(rng.randrange(70)) if kind < 7 else b"x" * rng.choice((63, 64, 300, 5000))


def score(rng: Random) -> float:
    scale = 10.0 ** rng.randrange(-9, 22)
    return rng.choice((float(rng.randrange(-50, 50)), rng.random() * scale, round(rng.random(), 2), float("inf"), -0.0))


def texts(rng: Random) -> list[bytes]:
    return [*{text(rng) for _ in range(rng.choice(SIZES))}]


def integers(rng: Random) -> list[bytes]:
    limit = rng.choice((100, 100_000, 1 << 40))
    return [b"%d" % number for number in {rng.randrange(-limit, limit) for _ in range(rng.choice(SIZES))}]


def expiring_hash(rng: Random) -> Any:
    entries = dict.fromkeys(texts(rng), b"v")
    return Hash.of(entries.items(), 512, 64, {next(iter(entries)): 1 << 41}.items())


def stream(rng: Random) -> Stream:
    created = Stream()
    for number in range(1, rng.choice(SIZES) + 1):
        created.append(number << 64, (b"field", text(rng)), 100, 4096)
    return created


MAKERS: tuple[Callable[[Random], Any], ...] = (
    text,
    lambda rng: bytearray(text(rng)),
    lambda rng: b"long" * 50_000,
    lambda rng: build_list([text(rng) for _ in range(rng.choice(SIZES))], LIMITS),
    lambda rng: build_set(texts(rng), LIMITS),
    lambda rng: build_set(integers(rng), LIMITS),
    lambda rng: build_hash([part for field in texts(rng) for part in (field, text(rng))], LIMITS),
    lambda rng: build_sorted_set(members := texts(rng), [score(rng) for _ in members], LIMITS),
    expiring_hash,
    stream,
)


def random_keyspace(rng: Random) -> Keyspace:
    """Return a keyspace with every type, some packed values, some TTLs, and a hash slot that is a Table."""
    created = keyspace()
    for number in range(80):
        database = rng.choice(created.databases)
        key = text(rng) + b":%d" % number
        value = rng.choice(MAKERS)(rng)
        database.store(key, packed(value) if rng.random() < 0.5 else value)
        if rng.random() < 0.3:
            database.set_expiry(bytes(bytearray(key)), rng.randrange(1 << 42))  # An equal key, but a different object.
    for number in range(2000):
        created.databases[1].store(b"{a}%d" % number, b"v")
    return created


def load(snapshot: bytes, portion_bytes: int) -> Keyspace:
    created, reader = keyspace(), SnapshotReader(LIMITS, 2)
    for start in range(0, len(snapshot), portion_bytes):
        load_entries(created, reader.feed(snapshot[start : start + portion_bytes]))
    reader.close()
    return created


def compact(source: Keyspace) -> dict[bytes, Any]:
    """Return the strings and packed values, which can be compared byte for byte."""
    entries = [entry for database in source.databases for keys in database.slots for entry in keys.items()]
    return {key: value for key, value in entries if type(value) in (bytes, str)}


@pytest.mark.parametrize("seed", range(3))
def test_written_and_loaded_snapshots_match(seed: int) -> None:
    source = random_keyspace(Random(seed))
    for slots in (None, (5, 9000, 15495)):
        snapshot = b"".join(write_snapshot(source, slots=slots))
        with python_methods():
            assert b"".join(write_snapshot(source, slots=slots)) == snapshot
            expected = load(snapshot, 1 << 18)
        for portion_bytes in (1 << 18, 5000):
            found = load(snapshot, portion_bytes)
            assert compact(found) == compact(expected)
        assert dataset_digest(found) == dataset_digest(expected)


@pytest.mark.parametrize("seed", range(3))
def test_copied_dumped_and_restored_values_keep_their_digest(seed: int) -> None:
    source = random_keyspace(Random(seed))
    expected = dataset_digest(source)
    for database in source.databases:
        for key, value in [entry for keys in database.slots for entry in keys.items()]:
            database.put(key, load_value(dump_value(copy_value(value)), LIMITS, may_pack=True))
    assert dataset_digest(source) == expected


@pytest.mark.parametrize("order", [b"a 1 b 2 c 2", b"b 2 a 1 c 2", b"a 1 c 2 b 2"])
def test_sorted_set_is_packed_in_order_whatever_the_order_of_its_listpack(order: bytes) -> None:
    entry = b"%c%b%b" % (
        rdb.TYPE_ZSET_LISTPACK,
        rdb.encode_string(b"z"),
        rdb.encode_string(listpack.encode(order.split())),
    )
    loaded = load(b"REDIS0011%b\xff%b" % (entry, bytes(8)), 1 << 18)
    assert ranked_in(packed(loaded.databases[0].get_raw(b"z")), 0, 3) == ([b"a", b"b", b"c"], [1, 2, 2])


@pytest.mark.parametrize("count", [0, 1, 1000, listpack.COUNT_UNKNOWN + 1])
def test_listpacks_equal_those_that_python_encodes(count: int) -> None:
    elements = [b"%d" % (sign * 2**bits - less) for bits in range(65) for sign in (1, -1) for less in (0, 1)]
    elements += [b"x" * size for size in (0, 63, 64, 125, 126, 4095, 4096, 16378, 16379)]
    elements = [*elements, b"-0", b"01", *[b"a"] * count][:count]
    assert listpack.encode(elements) == listpack.encode(iter(elements))  # C takes only lists.


def strings(target: Keyspace) -> None:
    for number in range(60_000):
        target.databases[0].store(b"key:%d" % number, b"value:%d" % number * 9)


def hashes(target: Keyspace) -> None:
    for number in range(12_000):
        parts = [b"%b%d" % (name, each * number) for each in range(10) for name in (b"field:%d:" % each, b"value:")]
        target.databases[0].store(b"key:%d" % number, build_hash(parts, LIMITS))


def sorted_set(target: Keyspace) -> None:
    members = [b"member:%d" % number for number in range(100_000)]
    target.databases[0].store(b"key", build_sorted_set(members, [*map(float, range(100_000))], LIMITS))


def list_of_elements(target: Keyspace) -> None:
    for number in range(12_000):
        elements = [b"element:%d:%d" % (number, each) for each in range(10)]
        target.databases[0].store(b"key:%d" % number, build_list(elements, LIMITS))


def stream_of_entries(target: Keyspace) -> None:
    created = Stream()
    for number in range(1, 60_000):
        created.append(number << 64, (b"field", b"value:%d" % number * 20), 100, 4096)
    target.databases[0].store(b"key", created)


def copied_bytes(fill: Callable[[Keyspace], None]) -> int:
    """Return how many bytes a forked child copies while it writes a snapshot."""
    source = keyspace()
    fill(source)
    read_fd, write_fd = os.pipe()
    pid = os.fork()
    if not pid:
        began_bytes = private_dirty_bytes()
        for _ in write_snapshot(source):
            pass
        os.write(write_fd, b"%d" % (private_dirty_bytes() - began_bytes))
        os._exit(0)
    os.waitpid(pid, 0)
    copied = int(os.read(read_fd, 100))
    os.close(read_fd)
    os.close(write_fd)
    return copied


@pytest.mark.exhaustive
@pytest.mark.parametrize("fill", [strings, hashes, sorted_set, list_of_elements, stream_of_entries])
def test_snapshot_child_copies_next_to_nothing(fill: Callable[[Keyspace], None]) -> None:
    """Use a fresh process: the child would reuse, and so copy, memory that earlier tests have freed."""
    if not private_dirty_bytes():
        report_missing("needs a kernel that reports Private_Dirty in /proc")
    command = [sys.executable, "-m", "tests.node.native.test_snapshots", fill.__name__]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    assert int(done.stdout) < COPIED_MAX_BYTES


if __name__ == "__main__":
    print(copied_bytes(globals()[sys.argv[1]]))
