"""A node works with the next protocol version, and refuses all others."""

from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.gossip.model import nodes_conf, slot_set
from pyredis_cluster.gossip.model.deltas import SlotChanges, apply_delta
from pyredis_cluster.gossip.model.errors import Dropped, NewerConfig
from pyredis_cluster.gossip.model.member import EXTRAS_MAX_BYTES, unpack_record
from pyredis_cluster.gossip.model.messages import BODIES, TAG_BYTES, Keyring, Kind, Message, RumorKind, decode, encode
from pyredis_cluster.gossip.model.position import CopyStatus
from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN

from tests.support.cores import Bench, record
from tests.support.next_release import INSERTIONS, NEXT_VERSION, patch_source

RING = Keyring([b"secret"])
GOSSIP = Message(Kind.GOSSIP, "ab" * 20, 1, 2, 3, 4, CopyStatus(1, 2, 3, 4, 5), (), ((RumorKind.FAIL, b"x" * 20, 4),))
SCALARS = st.integers(-(2**63), 2**64 - 1) | st.binary(max_size=9) | st.text(max_size=3) | st.none() | st.floats()
EXTRAS = st.lists(SCALARS | st.lists(SCALARS, max_size=3) | st.fixed_dictionaries({"a": SCALARS}), max_size=4)


@given(st.sampled_from(Kind), EXTRAS)
def test_appended_fields_of_a_datagram_are_ignored(kind: Kind, extras: list[Any]) -> None:
    message = replace(GOSSIP, kind=kind, body=tuple(each() for each in BODIES[kind]))
    *header, copy, body, [rumor] = msgpack.unpackb(encode(message, RING)[1 + TAG_BYTES :])
    payload = msgpack.packb([*header, copy + extras, body + extras, [rumor + extras], *extras])
    assert decode(bytes([NEXT_VERSION]) + RING.tag(payload, b"datagram") + payload, RING) == message


def test_unknown_kind_delivers_only_its_header_and_rumors() -> None:
    assert decode(encode(replace(GOSSIP, kind=200, body=("later",)), RING), RING) == GOSSIP


@given(EXTRAS)
def test_appended_fields_of_a_record_are_relayed_unchanged(extras: list[Any]) -> None:
    packed = msgpack.packb(msgpack.unpackb(record(3, protocol=NEXT_VERSION, claim_age=1).packed) + extras)
    bench = Bench(record(1), record(2))
    bench.receive(2, Kind.PING, 1, b"", rumors=((RumorKind.RECORD, packed),))
    assert (RumorKind.RECORD, packed) in bench.sent(Kind.PONG)[0].message.rumors
    assert bench.core.membership.records([b"\x33" * 20]) == [(packed, False)]


def test_record_of_protocol_10_keeps_its_bytes_and_claims_under_its_config_epoch() -> None:
    fields = msgpack.unpackb(record(3, config_epoch=9, claim_age=5, protocol=10).packed)
    packed = msgpack.packb(fields[:-4])
    assert (unpack_record(packed).packed, unpack_record(packed).claim_epoch) == (packed, 9)


def test_vote_of_protocol_10_may_override_any_offer() -> None:
    assert decode(encode(replace(GOSSIP, kind=Kind.AUTH_ACK, body=(7,)), RING), RING).body == (7, True)


def test_delta_carries_appended_fields() -> None:
    before = record(3, slots=slot_set.ALL_SLOTS // 3)
    after = replace(before, version=2, protocol=NEXT_VERSION, extras=("rack",))
    assert apply_delta(before, SlotChanges(after).delta(after)[1]) == after


@pytest.mark.parametrize("field", [msgpack.packb(bytes(EXTRAS_MAX_BYTES)), b"\x91" * 900 + b"\0"], ids=["long", "deep"])
def test_record_that_could_not_be_relayed_is_dropped(field: bytes) -> None:
    with pytest.raises(Dropped, match="malformed"):
        unpack_record(record(3, extras=(0,)).packed[:-1] + field)


def test_common_protocol_follows_the_oldest_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyredis_cluster.gossip.core.PROTOCOL_VERSION", NEXT_VERSION)
    core = Bench(record(1), record(2, protocol=NEXT_VERSION)).core
    for version, protocol in enumerate([PROTOCOL_VERSION, NEXT_VERSION, PROTOCOL_VERSION]):
        core.merge(record(3, version=version, protocol=protocol), failed=True)
        assert core.health.common_protocol() == protocol
    core.membership.forget(core.nodes[record(3).id])
    assert core.health.common_protocol() == NEXT_VERSION
    core.health.require_confirmation()
    assert core.health.common_protocol() == PROTOCOL_VERSION_MIN

    saved = nodes_conf.load(core.dump())
    restarted = Bench(saved.records[saved.my_id], saved=saved).core
    restarted.confirm()
    assert restarted.health.common_protocol() == PROTOCOL_VERSION_MIN, "the other may have been rolled back"
    restarted.merge(record(2, boot=1, protocol=NEXT_VERSION))
    assert restarted.health.common_protocol() == NEXT_VERSION


def test_files_that_need_a_later_release_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes_conf, "PROTOCOL_VERSION_MIN", NEXT_VERSION)
    with pytest.raises(NewerConfig, match=f"need cluster protocol version {NEXT_VERSION}"):
        nodes_conf.load(Bench(record(1)).core.dump())


def test_patch_for_the_next_release_fits_the_code() -> None:
    for name in INSERTIONS:
        compile(patch_source(name), name, "exec")
