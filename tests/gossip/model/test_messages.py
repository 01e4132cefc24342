"""Datagrams round-trip, and invalid ones are dropped with a reason."""

from dataclasses import replace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.gossip.model.effects import Send
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import COUNTER_MAX, NodeRecord, unpack_record
from pyredis_cluster.gossip.model.messages import (
    BODIES,
    DATAGRAM_MAX_BYTES,
    KIND_NAMES,
    PING_PADDING,
    TAG_BYTES,
    Keyring,
    Kind,
    Message,
    RumorKind,
    decode,
    encode,
)
from pyredis_cluster.gossip.model.position import CopyStatus
from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN

from tests.support.cores import Bench, address, record

RING = Keyring([b"secret"])
SOURCE = address(2)
PING = Message(
    Kind.PING,
    "ab" * 20,
    2**60,
    5,
    7,
    2**64 - 1,
    CopyStatus(1, 2, 3, 4, 5),
    (9, PING_PADDING),
    ((RumorKind.FAIL, b"x" * 20, 4),),
)


def reason(data: bytes, ring: Keyring = RING) -> str:
    with pytest.raises(Dropped) as caught:
        decode(data, ring)
    return caught.value.reason


def test_message_round_trips() -> None:
    assert decode(encode(PING, RING), RING) == PING


def test_every_kind_has_a_body_and_a_name() -> None:
    assert set(BODIES) == set(KIND_NAMES) == set(Kind)


def test_another_clusters_datagram_is_dropped() -> None:
    assert reason(encode(PING, Keyring([b"other"]))) == "tag"


def test_without_a_secret_a_signed_datagram_is_dropped_too() -> None:
    assert reason(encode(PING, RING), Keyring()) == "tag"
    assert decode(encode(PING, Keyring()), Keyring()) == PING


def test_the_second_secret_is_accepted_but_does_not_sign() -> None:
    old, both, new = Keyring([b"old"]), Keyring([b"new", b"old"]), Keyring([b"new"])
    assert decode(encode(PING, old), both) == PING
    assert decode(encode(PING, both), new) == PING
    assert reason(encode(PING, both), old) == "tag"


def test_a_third_secret_is_refused() -> None:
    with pytest.raises(ValueError, match="at most two"):
        Keyring([b"a", b"b", b"c"])


def test_every_flipped_byte_is_noticed() -> None:
    data = encode(PING, RING)
    for position in range(len(data)):
        changed = bytearray(data)
        changed[position] ^= 0x80
        assert reason(bytes(changed)) in ("tag", "version")


def test_lengths_are_checked_first() -> None:
    assert reason(b"\x01" * (DATAGRAM_MAX_BYTES + 1)) == "oversized"
    assert reason(b"\x01" * (1 + TAG_BYTES)) == "truncated"
    assert reason(b"") == "truncated"


@pytest.mark.parametrize("version", [PROTOCOL_VERSION_MIN - 1, PROTOCOL_VERSION + 2])
def test_incompatible_version_is_dropped_by_its_first_byte(version: int) -> None:
    assert reason(bytes([version]) + encode(PING, RING)[1:]) == "version"


@given(st.binary(min_size=1, max_size=200))
def test_signed_garbage_is_malformed(payload: bytes) -> None:
    assert reason(bytes([PROTOCOL_VERSION]) + RING.tag(payload, b"datagram") + payload) == "malformed"


@given(
    st.builds(
        NodeRecord,
        id=st.binary(min_size=20, max_size=20).map(bytes.hex),
        version=st.integers(0, COUNTER_MAX),
        ip=st.sampled_from(["", "10.1.2.3", "::1"]),
        port=st.integers(0, 65535),
        bus_port=st.integers(0, 65535),
        hostname=st.text("abc.-", max_size=30),
        shard_id=st.just("0f" * 20),
        primary_id=st.sampled_from(["", "ee" * 20]),
        config_epoch=st.integers(0, COUNTER_MAX),
        slots=st.integers(0, 2**64),
        flags=st.integers(0, 3),
    )
)
def test_record_round_trips(given_record: NodeRecord) -> None:
    assert unpack_record(given_record.packed) == given_record


def test_a_later_version_supersedes_and_equal_versions_are_ordered() -> None:
    first, second = record(1, version=1), record(1, version=2)
    assert second.supersedes(first)
    assert not first.supersedes(second)
    torn = record(1, version=2, hostname="other")
    assert torn.supersedes(second) != second.supersedes(torn)


@given(st.binary(max_size=100))
def test_any_bytes_are_a_record_or_malformed(data: bytes) -> None:
    with pytest.raises(Dropped, match="malformed"):
        unpack_record(data)


HOSTILE = st.recursive(
    st.one_of(
        st.integers(-(2**63), 2**64 - 1),
        st.binary(max_size=25),
        st.text(max_size=5),
        st.booleans(),
        st.none(),
        st.floats(),
        st.just(b"1" * 20),
    ),
    lambda inner: st.one_of(st.lists(inner, max_size=8), st.dictionaries(st.text(max_size=2), inner, max_size=3)),
    max_leaves=20,
)


@given(
    st.sampled_from(Kind),
    st.lists(HOSTILE, max_size=4),
    st.lists(st.lists(HOSTILE, max_size=4), max_size=3),
    HOSTILE,
)
def test_signed_datagram_with_hostile_fields_is_dropped_or_handled(
    kind: Kind, body: list[object], rumors: list[list[object]], epoch: object
) -> None:
    payload = msgpack.packb([int(kind), b"\x22" * 20, 5, 6, epoch, 7, 7, body, rumors])
    bench = Bench(record(1, slots=3), record(2, slots=4, boot=5))
    try:
        message = decode(bytes([PROTOCOL_VERSION]) + RING.tag(payload, b"datagram") + payload, RING)
        bench.core.receive(message, SOURCE, 1001.0)
    except Dropped:
        return
    for effect in bench.effects():
        if isinstance(effect, Send):
            assert len(encode(effect.message, RING)) <= DATAGRAM_MAX_BYTES


@pytest.mark.parametrize(
    "payload", [b"\x91" * 1300, b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff", b"\x81\x91\x01\x02"]
)
def test_deep_nesting_and_false_sizes_are_malformed(payload: bytes) -> None:
    assert reason(bytes([PROTOCOL_VERSION]) + RING.tag(payload, b"datagram") + payload) == "malformed"


def test_unknown_rumor_kinds_are_skipped() -> None:
    later = replace(PING, rumors=((99, "whatever"), *PING.rumors))
    assert decode(encode(later, RING), RING) == PING


def test_offset_that_no_reply_can_hold_is_dropped() -> None:
    assert reason(encode(replace(PING, copy=CopyStatus(1, 2, 3, 2**63, 5)), RING)) == "malformed"
