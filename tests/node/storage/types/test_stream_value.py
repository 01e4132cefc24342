"""The stream value, checked against a dict while its blocks are packed, opened, trimmed and dropped."""

from random import Random

import pytest
from pyredis_cluster.node.storage.codecs import listpack
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.types.stream.block import ID_MAX, Entry, OpenBlock, unpack, validate_block
from pyredis_cluster.node.storage.types.stream.groups import READ_UNKNOWN, UNORDERED_MAX_ENTRIES, Group
from pyredis_cluster.node.storage.types.stream.value import Stream

BLOCK_ENTRIES = 5
BLOCK_BYTES = 200
MS = 1 << 64


def append(stream: Stream, entry_id: int, *entry: bytes) -> None:
    stream.append(entry_id, entry, BLOCK_ENTRIES, BLOCK_BYTES)


def filled(count: int) -> Stream:
    """Return a stream with the entries 1-0 to `count`-0."""
    stream = Stream()
    for number in range(1, count + 1):
        append(stream, number * MS, b"f", b"%d" % number)
    return stream


def numbers(ids: list[int]) -> list[int]:
    return [entry_id // MS for entry_id in ids]


@pytest.mark.parametrize("seed", range(20))
def test_stream_matches_dict_model(seed: int) -> None:
    rng = Random(seed)
    stream = Stream()
    model: dict[int, Entry] = {}
    top = 0
    for _ in range(300):
        dice = rng.random()
        if dice < 0.6:
            top += rng.choice([1, 7, MS, 1 << 100])
            width = rng.choice([1, 1, 1, 2])
            entry = tuple(rng.choice([b"f", b"g", b"12", b"x" * 70, b"-5", b""]) for _ in range(2 * width))
            append(stream, top, *entry)
            model[top] = entry
        elif dice < 0.75 and model:
            chosen = {*rng.choices([*model], k=3), top + 1}
            assert stream.delete(chosen) == sorted(chosen - {top + 1})
            model = {entry_id: entry for entry_id, entry in model.items() if entry_id not in chosen}
        elif dice < 0.8:
            length = rng.randrange(len(model) + 2)
            assert stream.trim(length, 0) == max(0, len(model) - length)
            model = dict([*model.items()][max(0, len(model) - length) :])
        elif dice < 0.85 and model:
            first = rng.choice([*model])
            assert stream.trim(None, first) == sum(entry_id < first for entry_id in model)
            model = {entry_id: entry for entry_id, entry in model.items() if entry_id >= first}
        elif dice < 0.9:
            stream.pack_open_blocks()
        elif dice < 0.95:
            stream = stream.copy()
        else:
            first, last = sorted(rng.choices([0, *model, ID_MAX], k=2))
            chosen_ids = [entry_id for entry_id in model if first <= entry_id <= last]
            count = rng.choice([0, 1, 3, 8])
            assert stream.range(first, last, count)[0] == chosen_ids[: count or None]
            assert stream.reversed_range(first, last, count)[0] == chosen_ids[::-1][: count or None]
        stream._check()
        ids, entries = stream.range(0, ID_MAX)
        assert dict(zip(ids, entries, strict=True)) == model


@pytest.mark.parametrize("seed", range(5))
def test_trimming_keeps_entries_that_groups_reference(seed: int) -> None:
    rng = Random(seed)
    for _ in range(100):
        count = rng.randrange(1, 30)
        stream = filled(count)
        stream.groups[b"g"] = group = Group(rng.randrange(count + 1) * MS)
        consumer = group.add_consumer(b"c", 0)
        for number in rng.sample(range(1, count + 1), count // 3):
            group.deliver(number * MS, consumer, 1)
        free = [each for each in range(1, count + 1) if each * MS <= group.last_id and each * MS not in group.pending]
        length = rng.randrange(count + 1)

        def choose(ids: list[int], most: int, stream: Stream = stream) -> list[int]:
            return stream.unreferenced(ids)[:most]

        deleted, apart = stream.trim_selected(length, 0, 0, choose)

        stream._check()
        left = numbers(stream.range(0, ID_MAX)[0])
        assert deleted == count - len(left) <= count - length
        assert stream.max_deleted_id == 0
        # The oldest eligible entries were deleted, and `apart` lists those that did not form a prefix.
        gone = free[:deleted]
        assert left == [number for number in range(1, count + 1) if number not in gone]
        assert {*gone} - {*numbers(apart)} == {*range(1, deleted - len(apart) + 1)}


def test_approximate_trimming_takes_whole_blocks_up_to_the_limit() -> None:
    stream = filled(23)
    assert stream.trim(21, 0, whole_blocks=True) == 0
    assert stream.trim(10, 0, whole_blocks=True, limit=9) == 5
    assert stream.trim(10, 0, whole_blocks=True) == 5
    assert stream.trim(None, 15 * MS, whole_blocks=True) == 0
    assert stream.trim(None, 16 * MS, whole_blocks=True) == 5
    assert numbers(stream.range(0, ID_MAX)[0]) == [*range(16, 24)]


def test_block_boundaries_match_redis() -> None:
    """Matching boundaries make XTRIM ~ delete the same entries as in Redis."""
    stream = Stream()
    for number in range(1, 200):
        append(stream, number * MS, b"field", b"x" * 30)
    # 200 bytes hold a 19-byte header and four entries of just over 40 bytes.
    assert [len(block) for _, block in stream.packed_blocks()][:2] == [182, 182]
    assert len(stream.block_ids()) == 50


def test_packed_block_can_be_reopened_for_appending() -> None:
    stream = filled(3)
    stream.pack_open_blocks()
    append(stream, 4 * MS, b"g", b"new")
    stream._check()
    assert len(stream.block_ids()) == 1
    assert stream.get(4 * MS) == (b"g", b"new")


@pytest.mark.parametrize("damage", range(6, 60))
def test_corrupted_block_gives_error_or_consistent_block(damage: int) -> None:
    entries: list[Entry] = [(b"f", b"1"), (b"f", b"two"), (b"g", b"x", b"h", b"500")]
    blob = bytearray(OpenBlock(5 * MS, [5 * MS, 6 * MS, 6 * MS + 1], entries).packed())
    for bits in (1, 2, 128, 255):
        changed = blob[:]
        changed[damage % len(blob)] ^= bits
        try:
            block, ids = validate_block(5 * MS, bytes(changed))
        except RdbFormatError:
            continue
        if block is not None:
            assert unpack(5 * MS, block)[0] == ids
            listpack.decode(block)


def test_entries_flagged_as_deleted_by_redis_are_skipped() -> None:
    texts = [b"1", b"1", b"1", b"f", b"0", b"3", b"0", b"0", b"gone", b"4", b"2", b"1", b"0", b"here", b"4"]
    block, ids = validate_block(7 * MS, listpack.encode(texts))
    assert block is not None
    assert unpack(7 * MS, block) == ([8 * MS], [(b"f", b"here")])
    assert ids == [8 * MS]


def test_lag_is_reported_only_when_known() -> None:
    stream = filled(10)
    group = Group(0, 0)
    stream.advance(group, [MS, 2 * MS])
    assert (group.entries_read, stream.lag_of(group)) == (2, 8)
    stream.delete([5 * MS])
    assert stream.lag_of(group) is None
    stream.advance(group, [3 * MS])
    assert group.entries_read == READ_UNKNOWN
    stream.advance(group, [10 * MS])
    assert (group.entries_read, stream.lag_of(group)) == (10, 0)


@pytest.mark.parametrize("seed", range(10))
def test_pending_entries_are_ordered_across_consumers(seed: int) -> None:
    rng = Random(seed)
    group = Group(0)
    consumers = [group.add_consumer(name, 0) for name in (b"a", b"b", b"c")]
    owner: dict[int, bytes] = {}
    top = 0
    for now in range(1000, 1500):
        consumer = rng.choice(consumers)
        dice = rng.random()
        if dice < 0.4:
            ids = [*range(top + 1, top + rng.randrange(2, 9))]
            top = ids[-1]
            for entry_id in ids:
                group.deliver(entry_id, consumer, now)
            owner |= dict.fromkeys(ids, consumer.name)
        elif dice < 0.5:
            entry_id = rng.randrange(1, top + 2)
            group.deliver(entry_id, consumer, now - rng.choice([0, 0, 100]), 2)
            owner[entry_id] = consumer.name
        elif dice < 0.55 and owner:
            entry_id = rng.choice([*owner])
            if owner[entry_id]:
                group.release(entry_id, 3)
                owner[entry_id] = b""
                assert group.released_ids()[-1] == entry_id
                assert group.delivery(entry_id)[1:] == (0, 3)
        elif dice < 0.6:
            group = group.copy()
            consumers = [*group.consumers.values()]
        else:
            entry_id = rng.randrange(1, top + 2)
            assert group.acknowledge(entry_id) == (owner.pop(entry_id, None) is not None)
        assert {entry_id: delivery[0].name for entry_id, delivery in group.pending.items()} == owner
        group._check()
        if owner:
            assert group.last_pending_id() == max(owner)
            first = rng.randrange(top + 1)
            assert [*group.pending_from(first)] == sorted(each for each in owner if each >= first)
        if now > 1200:
            idle = sorted((when, each) for each, (_, when, _) in group.pending.items() if when <= now - 50)
            assert [*group.idle_since(now - 50)] == [each for _, each in idle]
    pending = len(group)
    left = len(consumers[0])
    assert group.remove_consumer(consumers[0].name) == left
    assert len(group) == pending - left
    group._check()


def test_pending_entries_are_indexed_only_during_a_backlog() -> None:
    group = Group(0)
    consumer = group.add_consumer(b"c", 0)
    for entry_id in range(UNORDERED_MAX_ENTRIES + 1):
        assert group._by_id is None
        group.deliver(entry_id, consumer, 0)
    assert group._by_id is not None
    group._check()
    assert group.remove_consumer(b"c") == UNORDERED_MAX_ENTRIES + 1
    assert group._by_id is None
