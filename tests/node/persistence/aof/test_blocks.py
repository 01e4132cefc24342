"""Damage to any file of an AOF is detected, and a torn tail is trimmed. The oracle is the list that was written."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from math import inf
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.persistence.aof import blocks, manager
from pyredis_cluster.node.storage.codecs.crc64 import crc64
from pyredis_cluster.node.storage.codecs.errors import DamageError

from .test_manager import DIRECTORY, INCREMENT, MANIFEST, Start, rewrite, start, write

__all__ = ["start"]

SYNCED = MANIFEST.with_suffix(".synced")
VALUES = [b"1000000", bytes(20), b"\r\n#CRC:1:1:0:00000000\r\n", b"last"]


@pytest.fixture(autouse=True, params=[pytest.param(60, marks=pytest.mark.exhaustive), 1 << 18])
def read_size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocks, "READ_BYTES", request.param)


def push_all(node: Any, values: list[bytes] = VALUES) -> list[int]:
    """Return the size of the file after each write."""
    return [write(node, "RPUSH", "list", value) and node.server.append_only.size for value in values]


def load(node: Any) -> list[bytes] | None:
    """Load the files again, and return the list, or None if they are found to be damaged."""
    node.server.keyspace.flush()
    try:
        for _ in node.server.loader._aof_load().steps():
            pass
    except DamageError:
        return None
    return node.ask("LRANGE", "list", 0, -1)


@contextmanager
def replaced(path: Path, data: bytes) -> Iterator[None]:
    original = path.read_bytes()
    path.write_bytes(data)
    yield
    path.write_bytes(original)


def test_base_that_has_lost_the_final_zero_of_its_checksum_is_damaged(start: Start) -> None:
    node = start(aof_use_rdb_preamble="yes", appendfsync="always")
    write(node, "RPUSH", "list", "wxyz")
    rewrite(node)
    node.server.append_only.stop()
    [path] = DIRECTORY.glob("*.rdb")
    bodies = (path.read_bytes()[:-8].replace(b"wxyz", b"%04x" % number) for number in range(1 << 16))
    body = next(body for body in bodies if crc64(body) >> 56 == 0)
    assert body.endswith(b"\xff\xff")  # The end of the listpack looks like the end of the snapshot.
    path.write_bytes(body + crc64(body).to_bytes(7, "little"))
    assert load(node) is None


@pytest.mark.parametrize("stride", [13, pytest.param(1, marks=pytest.mark.long)])
@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_no_flipped_bit_or_shortened_file_changes_the_data(start: Start, preamble: str, stride: int) -> None:
    node = start(aof_use_rdb_preamble=preamble, appendfsync="always")
    push_all(node, VALUES[:1])
    rewrite(node)
    push_all(node, VALUES[1:])
    node.server.append_only.stop()
    for path in DIRECTORY.iterdir():
        data = path.read_bytes()
        variants = [(int.from_bytes(data) ^ 1 << bit).to_bytes(len(data)) for bit in range(0, 8 * len(data), stride)]
        variants += [data[:size] for size in range(0, len(data), stride)]
        for variant in variants:
            with replaced(path, variant):
                assert load(node) in (None, VALUES), variant
                assert path.read_bytes() == variant
    assert load(node) == VALUES


@pytest.mark.parametrize("zeros", [0, 4096])
@pytest.mark.parametrize("checksum", ["yes", "no"])
def test_tail_that_is_torn_anywhere_is_trimmed(start: Start, checksum: str, zeros: int) -> None:
    sizes = push_all(node := start(aof_checksum=checksum))
    node.server.append_only.stop()
    node.ask("CONFIG", "SET", "aof-checksum", "yes")
    SYNCED.unlink()
    data = INCREMENT.read_bytes()
    for size in range(len(data) + 1):
        with replaced(INCREMENT, data[:size] + bytes(zeros)):
            assert load(node) == VALUES[: sum(end <= size for end in sizes)]
            assert data.startswith(INCREMENT.read_bytes())


@pytest.mark.parametrize(("policy", "expected"), [("everysec", VALUES[:1]), ("always", None), ("no", VALUES[:1])])
def test_later_blocks_show_whether_a_hole_was_synced(start: Start, policy: str, expected: object) -> None:
    node = start(appendfsync=policy)
    [first] = push_all(node, VALUES[:1])
    node.server.append_only.sync()
    second, *_ = push_all(node, [b"lost", b"later", b"last"])
    node.server.append_only.stop()
    SYNCED.unlink()
    data = INCREMENT.read_bytes()
    for hole in range(first, second):
        with replaced(INCREMENT, data[:hole].ljust(second + 1, b"\0") + data[second + 1 :]):
            assert load(node) == expected


@pytest.mark.parametrize("has_timestamp", ["yes", "no"])
def test_trimmed_hole_leaves_the_position_of_the_last_write(start: Start, has_timestamp: str) -> None:
    node = start(appendfsync="no")
    node.server.replication.history = lambda: b"a" * 40  # As if it had replicas.
    [kept_size] = push_all(node, [b"kept"])
    node.server.append_only.sync()
    offset, record = node.server.journal.offset, SYNCED.read_bytes()
    node.ask("CONFIG", "SET", "aof-timestamp-enabled", has_timestamp)
    lost_size, *_ = push_all(node, [b"lost", b"later", b"last", b"end"])
    node.server.append_only.stop()
    SYNCED.write_bytes(record)
    data = INCREMENT.read_bytes()
    for first, length in product(range(kept_size, lost_size), (64, 80, 128)):
        with replaced(INCREMENT, data[:first] + bytes(length) + data[first + length :]):
            node.server.keyspace.flush()
            list((loading := node.server.loader._aof_load()).steps())
            assert node.ask("LRANGE", "list", 0, -1) == [b"kept"]
            assert b"repl-id" in loading.aux
            assert int(loading.aux[b"repl-offset"]) == offset
            assert not node.server.journal.has_local_writes


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 100))])
@pytest.mark.parametrize("policy", ["always", "everysec", "no"])
def test_lost_pages_are_trimmed_unless_they_were_synced(start: Start, policy: str, seed: int) -> None:
    rng = Random(f"{policy} {seed}")
    page, node = rng.choice([64, 512, 4096]), start(aof_use_rdb_preamble=rng.choice(["yes", "no"]))
    values = [rng.choice([*VALUES, rng.randbytes(20)]) * rng.randint(1, page // 8) for _ in range(rng.randint(1, 6))]
    count = len(values) - 1 if policy == "always" else rng.randrange(len(values))
    sizes = push_all(node, values[:count])
    if count and rng.random() < 0.5:  # Redis takes a turn, or a trimmed write leaves its timestamp.
        node.server.append_only.close()
        INCREMENT.write_bytes(INCREMENT.read_bytes() + rng.choice([encode_command([b"DEL", b"a"]), b"#TS:1\r\n"]))
        node = start()
    elif count:
        node.server.append_only.sync()
    synced, record = node.server.append_only.size, SYNCED.read_bytes() if count else b""
    node.ask("CONFIG", "SET", "appendfsync", policy)
    node.server.append_only._next_sync_ms = inf
    sizes += push_all(node, values[count:])
    node.server.append_only.stop()
    data = INCREMENT.read_bytes()
    for first in range(0, len(data), page):
        lost = {first, *(each for each in range(first, len(data), page) if rng.random() < 0.3)}
        pages = {each: data[each : each + page] for each in range(0, len(data), page)}
        damaged = b"".join(bytes(len(content)) if each in lost else content for each, content in pages.items())
        with replaced(INCREMENT, damaged):
            assert load(node) == (values if damaged == data else None)
        torn = data[:synced] + damaged[synced:]
        with replaced(INCREMENT, torn), replaced(SYNCED, record):
            assert load(node) == values[: sum(torn[:end] == data[:end] for end in sizes)]


def test_redis_and_this_node_can_take_turns_at_one_file(start: Start) -> None:
    for value in VALUES:
        push_all(node := start(), [value])
        node.server.append_only.close()
        INCREMENT.write_bytes(INCREMENT.read_bytes() + encode_command([b"RPUSH", b"list", value]))
    assert load(node) == [value for value in VALUES for _ in range(2)]


def test_shortened_file_loads_once_the_operator_has_removed_the_record(start: Start) -> None:
    first, *_ = push_all(node := start(appendfsync="always"))
    node.server.append_only.close()
    os.truncate(INCREMENT, first)
    with pytest.raises(DamageError, match=f"on purpose, delete {SYNCED.name}"):
        start()
    SYNCED.unlink()
    assert load(node) == VALUES[:1]


def test_aof_that_redis_has_created_can_be_shortened(start: Start) -> None:
    """Redis's own tests do that between two starts."""
    DIRECTORY.mkdir()
    MANIFEST.write_text(f"file {INCREMENT.name} seq 1 type i\n")
    for count in (2, 1):
        INCREMENT.write_bytes(encode_command([b"RPUSH", b"list", b"a"]) * count)
        assert start().ask("LLEN", "list") == count


def test_fsync_is_not_recorded_for_a_file_that_could_not_be_opened(start: Start) -> None:
    node = start(appendfsync="always")
    with patch.object(manager, "AofWriter", side_effect=OSError), pytest.raises(OSError):
        node.server.append_only.rewriting.begin()
    push_all(node)
    assert load(node) == VALUES


def test_record_of_a_deleted_aof_does_not_apply_to_the_next_one(start: Start) -> None:
    push_all(node := start(appendfsync="always"))
    node.server.append_only.close()
    for path in {*DIRECTORY.iterdir()} - {SYNCED}:
        path.unlink()
    node = start(appendonly="no")
    node.ask("CONFIG", "SET", "appendonly", "yes")
    node.server.persistence.child.wait()
    assert load(node) == []


def test_missing_manifest_is_damage(start: Start) -> None:
    push_all(node := start())
    for path in (MANIFEST, MANIFEST.with_suffix(".inventory")):
        path.unlink()
        assert load(node) is None


def test_files_without_a_manifest_are_not_replayed_over_a_snapshot(start: Start) -> None:
    push_all(node := start())
    node.ask("SAVE")
    for path in (MANIFEST, MANIFEST.with_suffix(".inventory")):
        path.unlink()
    assert load(start()) == VALUES


@pytest.mark.parametrize(("kind", "preamble"), [("incr", "yes"), ("base", "yes"), ("base", "no")])
def test_older_file_in_place_of_the_current_one_is_damage(start: Start, kind: str, preamble: str) -> None:
    node = start(aof_use_rdb_preamble=preamble, aof_disable_auto_gc="yes")
    push_all(node)
    rewrite(node)
    assert load(node) == VALUES
    MANIFEST.with_suffix(".inventory").unlink()  # It would show that the older base is smaller.
    older, current = sorted(DIRECTORY.glob(f"*.{kind}.*"))
    older.rename(current)
    assert load(node) is None
