"""Each check of a received datagram drops an input that is valid in every other respect."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

import msgpack
import pytest
from pyredis_cluster.gossip.membership.join import MEET_PADDED_BYTES
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.deltas import STEPS_MAX, apply_delta
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import COUNTER_MAX, TEXT_MAX_BYTES, unpack_record
from pyredis_cluster.gossip.model.messages import Keyring, Kind, RumorKind, decode
from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.gossip.model.sync_set import MEMBERS_MAX, SyncSet, unpack_sync_set

from tests.support.cores import Bench, record

ID = b"\x22" * 20
TOO_HIGH = COUNTER_MAX + 1


def check_decoder(unpack: Callable[[bytes], object], valid: bytes, invalid: Sequence[bytes]) -> None:
    unpack(valid)
    for data in invalid:
        with pytest.raises(Dropped, match="malformed"):
            unpack(data)


def check_fields(unpack: Callable[[bytes], object], valid: list[object], invalid: Mapping[int, list[object]]) -> None:
    """Check a msgpack array with the wrong shape, and with None or an `invalid` value at each index."""
    changed = [
        [*valid[:at], value, *valid[at + 1 :]] for at in range(len(valid)) for value in (None, *invalid.get(at, ()))
    ]
    check_decoder(unpack, msgpack.packb(valid), [b"\xc1", *map(msgpack.packb, [1, valid[:-1], *changed])])


def test_datagram_with_one_invalid_field_is_dropped() -> None:
    ring = Keyring()
    rumors = [1, [], [{}], [None], [1.0], [True], [[]], [RumorKind.FAIL, ID], [RumorKind.FAIL, ID, -1]]
    check_fields(
        lambda payload: decode(bytes([PROTOCOL_VERSION]) + ring.tag(payload, b"datagram") + payload, ring),
        [Kind.PONG, ID, 5, 6, 1, 7, [1, 2, 2, 3, 0], [1, 0, 0], [[RumorKind.FAIL, ID, 1]]],
        {
            0: [-1],
            1: [ID[1:]],
            **{at: [-1, True] for at in (2, 3, 5)},
            4: [-1, TOO_HIGH],
            6: [7, [1, 2, 3], [1, 2, 2, -3, 0], [1, b"", 2, 3, 0]],
            7: [[1], [1, b""], [1, -1], b"ab"],
            8: [[rumor] for rumor in rumors],
        },
    )


def test_record_with_one_invalid_field_is_dropped() -> None:
    ids, counters, texts, ports = (0, 7, 8), (1, 9, 11, 12, 13, 16, 17, 18), (2, 5, 6, 15), (3, 4, 14)
    values = {ids: [ID[1:]], counters: [-1, TOO_HIGH], texts: ["x" * (TEXT_MAX_BYTES + 1)], ports: [65536]}
    valid = msgpack.unpackb(record(2, tls_port=1).packed)
    check_fields(unpack_record, valid, {at: invalid for indexes, invalid in values.items() for at in indexes})


def test_invalid_slots_are_dropped() -> None:
    last = slot_set.encode(1 << SLOT_COUNT - 1)
    check_decoder(
        slot_set.decode, last, [b"\xff" + last[1:], last[:-1], last[:-1] + b"\1", last[:1] + b"\x80\x80\x80\0\0"]
    )


def test_invalid_sync_set_is_dropped() -> None:
    valid = SyncSet(ID.hex(), 1, 1, 1, ((ID.hex(), 1),))
    changes = [
        {"members": ()},
        {"members": valid.members * (MEMBERS_MAX + 1)},
        {"epoch": TOO_HIGH},
        {"version": TOO_HIGH},
    ]
    check_decoder(
        unpack_sync_set, valid.pack(), [valid.pack()[:-1], *(replace(valid, **each).pack() for each in changes)]
    )


def test_delta_with_invalid_steps_is_dropped() -> None:
    check_decoder(
        lambda steps: apply_delta(record(2), (RumorKind.DELTA, ID, record(2).packed, 0, steps)),
        msgpack.packb([[1, b""]]),
        [b"\xc1", *map(msgpack.packb, [{}, [1], [[1, ""]], [[1, b""]] * (STEPS_MAX + 1)])],
    )


@pytest.mark.parametrize(
    "rumor",
    [(RumorKind.DELTA, ID, record(3).packed, 0, b"\x90"), (RumorKind.MOVED, b"\x11" * 20, b"10.0.0.1", b"no address")],
    ids=["delta", "moved"],
)
def test_invalid_rumor_is_dropped(rumor: tuple[object, ...]) -> None:
    with pytest.raises(Dropped, match="malformed"):
        Bench(record(1), record(2)).receive(2, Kind.GOSSIP, rumors=(rumor,))


def test_invalid_meet_is_dropped() -> None:
    bench, padding = Bench(record(1), record(2)), bytes(MEET_PADDED_BYTES)
    for introduction in (record(3), record(2, slots=slot_set.ALL_SLOTS // 3)):
        with pytest.raises(Dropped, match="malformed"):
            bench.receive(2, Kind.MEET, 1, "10.0.0.1", introduction.packed, padding)
    with pytest.raises(Dropped, match="truncated"):
        bench.receive(2, Kind.MEET, 1, "10.0.0.1", record(2).packed, b"")
    bench.receive(2, Kind.MEET, 1, "10.0.0.1", record(2).packed, padding)
    assert len(bench.sent(Kind.MEET_PONG)) == 1


def test_own_datagram_is_dropped() -> None:
    with pytest.raises(Dropped, match="own"):
        Bench(record(1), record(2)).receive(1, Kind.GOSSIP)


def test_repeated_busy_datagram_is_dropped() -> None:
    bench = Bench(record(1), record(2))
    bench.receive(2, Kind.BUSY)
    bench.sequence -= 1
    with pytest.raises(Dropped, match="replayed"):
        bench.receive(2, Kind.BUSY)


def test_datagram_from_a_forgotten_node_is_dropped() -> None:
    bench = Bench(record(1), record(2), record(3))
    bench.core.membership.forget(bench.core.nodes[ID.hex()])
    with pytest.raises(Dropped, match="unknown_sender"):
        bench.receive(2, Kind.GOSSIP)


@pytest.mark.parametrize("is_late", [False, True])
def test_unsolicited_wrong_or_late_proof_is_dropped(is_late: bool) -> None:
    bench = Bench(record(1), record(2))
    with pytest.raises(Dropped, match="unproved"):
        bench.receive(3, Kind.PROOF, 1)
    challenge = bench.core.replay_protection.challenge(record(3).id)
    if is_late:
        bench.now_ms = challenge.expires_at_ms
    with pytest.raises(Dropped, match="unproved"):
        bench.receive(3, Kind.PROOF, challenge.nonce if is_late else challenge.nonce + 1)
