"""Framing and the retry rules, without sockets and in virtual time."""

from itertools import chain, pairwise, repeat
from random import Random
from types import SimpleNamespace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.cluster.gateway.effects import Disconnect, Outcome, Wait
from pyredis_cluster.node.cluster.gateway.forwarder import Forwarder
from pyredis_cluster.node.cluster.gateway.protocol import Frame, FrameParser, Rejection, encode_frame
from pyredis_cluster.node.protocol.errors import CommandError

BOUNDARY = bytes.fromhex("9f3c51e07ab2d4688c1e75a0f6b9234d")
CONTENT = st.lists(st.sampled_from([b"+OK\r\n", b"D", b"\0", BOUNDARY[:-1]])).map(b"".join)


@given(st.lists(st.tuples(CONTENT, st.sampled_from([Frame.DONE, Frame.PUSH]), CONTENT)), st.data())
def test_frames_survive_any_packet_boundaries(frames: list[tuple[bytes, bytes, bytes]], data: st.DataObject) -> None:
    stream = b"".join(replies + encode_frame(BOUNDARY, kind, payload) for replies, kind, payload in frames)
    cuts = [0, *sorted(data.draw(st.lists(st.integers(0, len(stream))))), len(stream)]
    parser = FrameParser(BOUNDARY)
    assert [frame for start, end in pairwise(cuts) for frame in parser.feed(stream[start:end])] == frames


@given(st.lists(st.tuples(CONTENT, st.sampled_from([Frame.DONE, Frame.PUSH]), CONTENT)), st.integers(1, 40))
def test_discarding_replies_loses_no_frame(frames: list[tuple[bytes, bytes, bytes]], step: int) -> None:
    stream = b"".join(replies + encode_frame(BOUNDARY, kind, payload) for replies, kind, payload in frames)
    parser, found = FrameParser(BOUNDARY), []
    for start in range(0, len(stream), step):
        found += parser.feed(stream[start : start + step])
        parser.discard_replies()
    assert [frame[1:] for frame in found] == [frame[1:] for frame in frames]


@given(st.lists(st.sampled_from(["ran", "lost", "unsent", "MOVED", "ASK", "TRYAGAIN"]), min_size=1), st.booleans())
def test_write_runs_at_most_once_and_retries_end(events: list[str], is_read: bool) -> None:
    world: Any = SimpleNamespace(monotonic_ms=0, gateway_retry_ms=50, owner=lambda slot: "node")
    upcoming, possible_runs = chain(events, repeat(events[-1], 100)), 0
    try:
        for effect in Forwarder(world, world, world, Random(0)).send(0, [[b"COMMAND"]], is_repeatable=is_read):
            if effect is Wait.RETRY:
                world.monotonic_ms += 5
                continue
            [batch], event = effect, next(upcoming)
            possible_runs += event in ("ran", "lost")
            batch.outcome = {"lost": Outcome.UNKNOWN, "unsent": Outcome.UNSENT}.get(event, Outcome.ANSWERED)
            if event.isupper():
                batch.rejection = Rejection(1, event, "", "" if event == "TRYAGAIN" else "other", None)
    except CommandError as error:
        assert error.code in ("CLUSTERDOWN", "TRYAGAIN") and world.monotonic_ms == 50
        assert is_read or not possible_runs
    except Disconnect:
        assert event == "lost"
    else:
        assert event == "ran"
    assert possible_runs <= 1 + is_read
