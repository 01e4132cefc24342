"""Links and the tasks that await them, in virtual time."""

import gc
import socket
import weakref
from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.node.networking.link import Link, LinkError
from pyredis_cluster.node.networking.outgoing import DisconnectReason

from tests.support.node import Node, settle


class Peer:
    """The other end of a link. `results` has the reply or the loss of each call that has returned."""

    def __init__(self, node: Node) -> None:
        self.reactor = node.server.reactor
        self.results: dict[bytes, Any] = {}
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.link = Link(node.server.connector, listener.getsockname(), tls=False, reply_max_bytes=100)
            self.sock, _ = listener.accept()
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    async def call(self, name: bytes) -> trio.CancelScope:
        scope = self.reactor.start_task(self, partial(self._call, name))
        await settle()
        return scope

    async def _call(self, name: bytes) -> None:
        try:
            self.results[name] = await self.link.call(name)
        except LinkError as error:
            self.results[name] = error.why.name

    async def answer(self, data: bytes) -> None:
        self.sock.sendall(data)
        await settle()

    def close(self) -> None:
        self.link.close()
        self.sock.close()


@pytest.fixture
async def peer(node: Node, nursery: trio.Nursery) -> AsyncIterator[Peer]:
    node.serve(nursery)
    with closing(Peer(node)) as made:
        yield made


async def test_each_caller_gets_its_own_reply_or_the_loss(node: Node, nursery: trio.Nursery) -> None:
    node.serve(nursery)
    for rng in map(Random, range(40)):
        with closing(Peer(node)) as peer:
            scopes = {name: await peer.call(name) for name in (b"%d" % number for number in range(8))}
            answered = [*scopes][: rng.randrange(9)]
            for name in rng.sample([*scopes], 3):
                scopes.pop(name).cancel()
            ending = rng.choice([b"", b"$5\r\nab", b"garbage\r\n", b"+" + b"x" * 200])
            data = b"".join(b"$1\r\n%b\r\n" % name for name in answered) + ending
            while data and peer.link.loss is None:
                await peer.answer(data[: (size := rng.randint(1, 30))])
                data = data[size:]
            if ending[:1] in b"$":
                peer.sock.close()
            await peer.call(b"late")
            assert peer.results == {name: name if name in answered else "CLOSED" for name in [*scopes, b"late"]}


@pytest.mark.parametrize("canceller", ["a handler", "the fence"])
async def test_task_that_is_cancelled_after_its_reply_does_not_continue(peer: Peer, canceller: str) -> None:
    scope = await peer.call(b"a")
    peer.link.on_data(b"+OK\r\n")
    if canceller == "the fence":
        peer.reactor.update_clock = scope.cancel
    else:
        scope.cancel()
    await settle()
    assert not peer.results


async def test_task_that_is_cancelled_early_never_starts(peer: Peer) -> None:
    peer.reactor.start_task(peer, task := Mock()).cancel()
    await settle()
    assert not task.called


async def test_each_step_of_a_task_passes_the_fence_and_the_barrier(peer: Peer, autojump_clock: Any) -> None:
    await settle()
    reactor, calls = peer.reactor, Mock()
    reactor.update_clock, reactor.before_commit = calls.fence, [calls.barrier]

    async def task() -> None:
        reactor.schedule(calls)
        calls.work()
        await reactor.sleep(60_000)
        reactor.schedule(calls)
        calls.work()

    reactor.start_task(peer, task)
    await trio.sleep(61)
    assert [name for name, *_ in calls.method_calls] == ["fence", "work", "fence", "barrier", "flush"] * 2


async def test_reactor_does_not_linger_before_a_woken_task(plane: str, peer: Peer) -> None:
    async def task() -> None:
        for _ in range(20):
            peer.sock.sendall(b"+PONG\r\n")
            await peer.link.call(b"PING")
        peer.reactor.linger_ms = 0
        done.set()

    await settle()
    done, peer.reactor.linger_ms = trio.Event(), 60_000
    peer.reactor.start_task(peer, task)
    began_s = trio.current_time()
    await done.wait()
    assert trio.current_time() - began_s < 60


async def test_only_silence_while_a_reply_is_due_counts(node: Node, peer: Peer) -> None:
    await settle()
    node.advance(5000)
    peer.link.expire(1000)
    await peer.call(b"a")
    for expected in ({}, {b"a": "TIMED_OUT"}):
        node.advance(1000)
        peer.link.expire(1000)
        await settle()
        assert peer.results == expected


async def test_login_precedes_what_was_queued_while_connecting(node: Node, nursery: trio.Nursery) -> None:
    node.serve(nursery)
    node.ask("CONFIG", "SET", "masteruser", "repl", "masterauth", "secret")
    with closing(Peer(node)) as peer:
        request = peer.link.send([b"PING"])
        await peer.answer(b"+OK\r\n+PONG\r\n")
        assert peer.sock.recv(100) == encode_commands([[b"AUTH", b"repl", b"secret"], [b"PING"]])
        assert request.replies == [b"PONG"]


async def test_rejected_password_ends_the_link(node: Node, nursery: trio.Nursery) -> None:
    node.serve(nursery)
    node.ask("CONFIG", "SET", "masterauth", "wrong")
    with closing(Peer(node)) as peer:
        await peer.call(b"a")
        await peer.answer(b"-WRONGPASS invalid")
        assert peer.link.loss is None
        await peer.answer(b" password\r\n+reply\r\n")
        assert peer.link.loss == (DisconnectReason.AUTH_FAILED, "-WRONGPASS invalid password")
        assert peer.results == {b"a": "AUTH_FAILED"}


@pytest.mark.allow_internal_errors
async def test_bug_in_a_task_is_a_fault_of_its_owner(peer: Peer) -> None:
    peer.reactor.start_task(peer.link, Mock(side_effect=ValueError))
    await peer.call(b"a")
    assert peer.results == {b"a": "CLOSED"}


async def test_lost_link_is_freed_without_the_garbage_collector(node: Node, nursery: trio.Nursery) -> None:
    node.serve(nursery)
    gc.disable()
    try:
        with closing(Peer(node)) as peer:
            (await peer.call(b"cancelled")).cancel()
            await peer.call(b"lost")
        link = weakref.ref(peer.link)
        await settle()
        del peer
        assert link() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("split", [1, 5, 10])
async def test_huge_announced_array_ends_the_link(peer: Peer, split: int) -> None:
    await peer.call(b"a")
    header = b"*200000000\r\n"
    await peer.answer(header[:split])
    await peer.answer(header[split:])
    assert peer.results == {b"a": "CLOSED"}
