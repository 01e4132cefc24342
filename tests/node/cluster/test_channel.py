"""The handshake of the bus's TCP connections and the catalog's channel, against an attacker on the path."""

from collections.abc import Callable
from contextlib import suppress

import pytest
import trio
from pyredis_cluster.node.cluster.catalog.channel import Channel
from pyredis_cluster.node.cluster.handshake import ChannelError, Handshake, Purpose
from trio.testing import MemoryReceiveStream, MemorySendStream, MockClock

Meddle = Callable[[list[bytes]], bytes]
"""Takes the messages of both directions so far, and returns what arrives in place of the last one."""


def converse(meddle: Meddle, key: bytes = b"key", boot: int = 1) -> tuple[list[bytes], list[str]]:
    """Run a request and its reply. Return the five messages, or those that were sent, and what was accepted."""
    sent: list[bytes] = []
    accepted: list[str] = []

    def open_stream(own: MemoryReceiveStream, other: MemoryReceiveStream) -> trio.abc.Stream:
        async def forward() -> None:
            sent.append(bytes(output.get_data_nowait()))
            other.put_data(meddle(sent))

        output = MemorySendStream(forward)
        return trio.StapledStream(output, own)

    async def ask(handshake: Handshake) -> None:
        with suppress(ChannelError):
            await handshake.initiate(Purpose.CATALOG)
            await (channel := Channel(handshake, boot)).send("same")
            accepted.append(await channel.receive())

    async def answer(handshake: Handshake) -> None:
        with suppress(ChannelError):
            await handshake.receive_greeting()
            await handshake.respond()
            accepted.append(await (channel := Channel(handshake, 1)).receive())
            await channel.send("same")

    async def main() -> None:
        near, far = MemoryReceiveStream(), MemoryReceiveStream()
        with trio.move_on_after(1):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(ask, Handshake(open_stream(near, far), [key]))
                nursery.start_soon(answer, Handshake(open_stream(far, near), [b"new", b"key"]))

    trio.run(main, clock=MockClock(autojump_threshold=0))
    return sent, accepted


def pass_on(sent: list[bytes]) -> bytes:
    return sent[-1]


def test_equal_messages_never_look_alike() -> None:
    (first, accepted), (second, _) = converse(pass_on), converse(pass_on)
    assert accepted == ["same", "same"]
    assert len({message[4:9] for message in first + second}) == 10


def test_another_secret_gets_no_answer_and_another_process_accepts_no_request() -> None:
    assert len(converse(pass_on, key=b"other")[0]) == 1
    assert converse(pass_on, boot=2)[1] == []


@pytest.mark.parametrize("index", range(5))
def test_changed_replayed_or_reflected_message_is_rejected(index: int) -> None:
    def count_accepted(replace: Meddle) -> int:
        return len(converse(lambda sent: replace(sent) if len(sent) == index + 1 else sent[-1])[1])

    def flip(at: int) -> Meddle:
        return lambda sent: sent[-1][:at] + bytes([sent[-1][at] ^ 1]) + sent[-1][at + 1 :]

    recorded, _ = converse(pass_on)
    attacks = [*map(flip, range(len(recorded[index])))]
    attacks += [lambda sent, old=old: old for old in recorded]
    attacks += [lambda sent, earlier=earlier: sent[earlier] for earlier in range(index)]
    assert {*map(count_accepted, attacks)} == {int(index == 4)}
