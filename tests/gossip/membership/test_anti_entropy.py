"""One exchange makes two members agree, and non-members learn nothing."""

from itertools import product

import msgpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from pyredis_cluster.gossip.membership.anti_entropy import FRAME_MAX_BYTES, MEMBERS_MAX, SyncExchange
from pyredis_cluster.gossip.membership.replay_protection import CHALLENGE_TTL_MS
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import COUNTER_MAX
from pyredis_cluster.gossip.model.messages import TAG_BYTES, Keyring, Kind
from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from pyredis_cluster.gossip.model.sync_set import SyncSet

from tests.support.cores import Bench, record

RING = Keyring([b"secret"])
ID = b"\x22" * 20
SUMMARY, ANSWER, RECORDS = FRAMES = range(3)
SENDER, EPOCH, NONCE, ECHOED_NONCE, UNSHARDED_EPOCH, UNSHARDED, BODY, DURABILITY, REMOVALS, PROTOCOL = range(10)


def exchange(one: Bench, other: Bench, chunk: int = 1 << 20) -> None:
    """Run a complete exchange, delivering `chunk` bytes at a time."""
    sides = [one.core.start_exchange(RING, initiator=True), other.core.start_exchange(RING, initiator=False)]
    data, reader = sides[0].start(), 1
    while data:
        answer = b""
        for start in range(0, len(data), chunk):
            answer += sides[reader].feed(data[start : start + chunk], 1000.0)
        data, reader = answer, 1 - reader
    assert all(side.done for side in sides)


@pytest.mark.parametrize("chunk", [1, 7, 1 << 20])
def test_exchange_makes_both_sides_agree(chunk: int) -> None:
    one = Bench(record(1), record(2), record(3, version=5, slots=1), record(5))
    other = Bench(record(2), record(1), record(3, version=4), record(4, slots=2))
    other.core.view.current_epoch = 9
    other.core.merger.mark_failed(other.core.nodes["4" * 40], origin=False)
    exchange(one, other, chunk)
    assert one.core.view.digest == other.core.view.digest
    assert set(one.core.nodes) == set(other.core.nodes) == {f"{number}" * 40 for number in range(1, 6)}
    assert one.core.nodes["4" * 40].failed
    assert one.core.current_epoch >= 9


def test_initiator_passes_on_its_sets_although_all_records_agree() -> None:
    one, other = Bench(record(1), record(2)), Bench(record(2), record(1))
    exchange(one, other)
    sync_set = SyncSet(one.core.myself.record.shard_id, 1, 1, 1, ((one.core.myself.id, 1),))
    one.core.durability.merge_set(sync_set)
    exchange(one, other)
    assert [*other.core.durability.sets.values()] == [sync_set]


def test_conflicting_records_of_one_version_converge() -> None:
    one = Bench(record(1), record(2), record(3, hostname="a"))
    other = Bench(record(2), record(1), record(3, hostname="b"))
    exchange(one, other)
    assert one.core.view.digest == other.core.view.digest


def test_replayed_exchange_has_no_effect() -> None:
    def talk(one: Bench, other: Bench) -> list[bytes]:
        near, far = one.core.start_exchange(RING, initiator=True), other.core.start_exchange(RING, initiator=False)
        frames = [near.start()]
        frames.append(far.feed(frames[0], 1000.0))
        frames.append(near.feed(frames[1], 1000.0))
        far.feed(frames[2], 1000.0)
        return frames

    one, other = Bench(record(1), record(2), record(3)), Bench(record(2), record(1), record(4))
    frames = talk(one, other)
    for bench in (one, other):
        for number in (3, 4):
            bench.core.merger.remove_node(bench.core.nodes[f"{number}" * 40])
    near = one.core.start_exchange(RING, initiator=True)
    near.start()
    with pytest.raises(Dropped, match="replayed"):
        near.feed(frames[1], 1000.0)
    far = other.core.start_exchange(RING, initiator=False)
    far.feed(frames[0], 1000.0)
    with pytest.raises(Dropped, match="replayed"):
        far.feed(frames[2], 1000.0)
    assert len(one.core.nodes) == len(other.core.nodes) == 2


def test_non_member_and_wrong_secret_are_rejected() -> None:
    one, stranger = Bench(record(1), record(2)), Bench(record(7), record(1))
    with pytest.raises(Dropped, match="unknown_sender"):
        one.core.start_exchange(RING, initiator=False).feed(
            stranger.core.start_exchange(RING, initiator=True).start(), 0
        )
    foreign = one.core.start_exchange(Keyring([b"other"]), initiator=True).start()
    with pytest.raises(Dropped, match="tag"):
        stranger.core.start_exchange(RING, initiator=False).feed(foreign, 0)


def test_oversized_frame_is_rejected_by_its_header() -> None:
    side = Bench(record(1)).core.start_exchange(RING, initiator=False)
    with pytest.raises(Dropped, match="oversized"):
        side.feed(b"\xff\xff\xff\xff", 0)


def test_only_differing_digests_start_a_sync() -> None:
    bench = Bench(record(1), record(2))
    bench.hear_from(2)
    assert not bench.core.stats.syncs
    for _ in range(2):
        bench.core.membership.compare_digest(bench.core.nodes["2" * 40], 12345)
    assert bench.core.stats.syncs == 1


def test_datagram_from_a_non_member_is_dropped() -> None:
    bench = Bench(record(1), record(2))
    bench.receive(9, Kind.PING, 1, b"")
    assert not bench.sent(Kind.PONG)
    assert not bench.core.stats.dropped, "it may be a newcomer, and is asked for a proof"
    bench.now_ms += bench.core.clock.stretch_fully_ms(CHALLENGE_TTL_MS)
    bench.receive(9, Kind.PING, 1, b"")
    assert bench.core.stats.dropped["unknown_sender"] == 1
    with pytest.raises(Dropped, match="unknown_sender"):
        bench.receive(9, Kind.MEET_PONG, 1, "10.0.0.1", record(9).packed, 0)


def intercept(frame: int) -> tuple[SyncExchange, list[object]]:
    """Run an exchange up to a frame, and return that frame's recipient and fields."""
    sender = Bench(record(1), record(2), record(3)).core.start_exchange(RING, initiator=True)
    recipient = Bench(record(2), record(1), record(4)).core.start_exchange(RING, initiator=False)
    data = sender.start()
    for _ in range(frame):
        data, sender, recipient = recipient.feed(data, 1000.0), recipient, sender
    return recipient, msgpack.unpackb(data[4 + TAG_BYTES :])


def sign(payload: bytes) -> bytes:
    return (len(payload) + TAG_BYTES).to_bytes(4, "big") + RING.tag(payload, b"sync") + payload


@pytest.mark.parametrize("frame", FRAMES)
@pytest.mark.parametrize("extras", [[], ["later", {}]])
def test_intercepted_frame_is_accepted_with_any_appended_fields(frame: int, extras: list[object]) -> None:
    recipient, fields = intercept(frame)
    assert recipient.feed(sign(msgpack.packb(fields + extras)), 1000.0) or recipient.done


@given(st.binary(min_size=1, max_size=120), st.sampled_from(FRAMES))
@example(b"\xc1", SUMMARY)
@example(msgpack.packb(1), SUMMARY)
def test_signed_garbage_frame_is_dropped(payload: bytes, frame: int) -> None:
    recipient, _ = intercept(frame)
    with pytest.raises(Dropped, match="malformed"):
        recipient.feed(sign(payload), 1000.0)


BAD_RECORDS = [{}, [1], [[record(5).packed]], [[record(5).packed, 0]], [[record(5).packed, False], [b"x", False]]]
BAD_SUMMARIES = [{}, [1], [[ID, 1, 0, 1]], [[ID[1:], 1, False, 1]], [[ID, 1, False, 1]] * (MEMBERS_MAX + 1)]
BAD_REMOVALS = [1, [1], [[ID, 1]], [[ID[1:], 1, ID, 0]], [[ID, 1, ID, -1]], [[ID, COUNTER_MAX + 1, ID, 0]]]
BAD_DURABILITY = [1, [0, 0, []], [-1, False, []], [COUNTER_MAX + 1, False, []], [0, False, [1]], [0, False, [b"x"]]]


@pytest.mark.parametrize(
    ("frames", "field", "values", "reason"),
    [
        *((FRAMES, field, [None, "x", True, 1.0], "malformed") for field in range(DURABILITY)),
        *((FRAMES, field, [-1, COUNTER_MAX + 1], "malformed") for field in (EPOCH, NONCE, UNSHARDED_EPOCH)),
        (FRAMES, SENDER, [b"", b"\x99" * 20], "unknown_sender"),
        ([ANSWER, RECORDS], ECHOED_NONCE, [0, 1], "replayed"),
        (FRAMES, BODY, [[]], "malformed"),
        ([SUMMARY], BODY, [[summary] for summary in BAD_SUMMARIES], "malformed"),
        ([ANSWER], BODY, [[[]], [[], [], []], [[], {}], [[], ["x" * 20]], [[], [ID[1:]]]], "malformed"),
        ([ANSWER], BODY, [[records, []] for records in BAD_RECORDS], "malformed"),
        ([RECORDS], BODY, [[records] for records in BAD_RECORDS], "malformed"),
        ([ANSWER, RECORDS], DURABILITY, BAD_DURABILITY, "malformed"),
        (FRAMES, REMOVALS, BAD_REMOVALS, "malformed"),
        (FRAMES, PROTOCOL, [PROTOCOL_VERSION_MIN - 1, PROTOCOL_VERSION + 2], "version"),
    ],
)
def test_frame_with_one_invalid_field_is_dropped(
    frames: list[int], field: int, values: list[object], reason: str
) -> None:
    for frame, value in product(frames, values):
        recipient, fields = intercept(frame)
        fields[field], digest = value, recipient.view.digest
        with pytest.raises(Dropped, match=reason):
            recipient.feed(sign(msgpack.packb(fields)), 1000.0)
        assert not recipient.done
        if field != DURABILITY:  # It is read after the valid records have been merged.
            assert recipient.view.digest == digest


def test_oversized_frame_is_dropped_before_it_arrives() -> None:
    side = Bench(record(1), record(2)).core.start_exchange(RING, initiator=False)
    with pytest.raises(Dropped) as caught:
        side.feed((FRAME_MAX_BYTES + 1).to_bytes(4, "big"), 1000.0)
    assert caught.value.reason == "oversized"
