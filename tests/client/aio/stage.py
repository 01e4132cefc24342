"""An async client and two scripted nodes in one real event loop, in virtual time.

The nodes do nothing by themselves. A test decides which bytes they read and write, and when.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Any
from unittest.mock import patch

import trio
from pyredis_cluster.client.protocol.resp import INCOMPLETE, ReplyDecoder
from pyredis_cluster.client.transport import clock
from pyredis_cluster.gossip.model.slots import key_slot

from tests.support.clients import CLIENTS

HOST = "10.0.0.1"
SLOTS = b"*2\r\n" + b"".join(
    b"*3\r\n:%d\r\n:%d\r\n*2\r\n$8\r\n10.0.0.1\r\n:%d\r\n" % row for row in [(0, 8191, 1), (8192, 16383, 2)]
)
EVERYTHING = 1 << 20


class Link(socket.socket):
    """The client's end of a connection, and the node behind it. A data command returns its last argument.

    Attributes:
        room: How many more bytes the socket accepts.
        writes: The bytes that it has accepted, by system call.
    """

    def __init__(self, stage: Stage, port: int) -> None:
        near, self._far = socket.socketpair()
        super().__init__(fileno=near.detach())
        self.port = port
        self.room = EVERYTHING
        self.writes: list[bytes] = []
        self._stage = stage
        self._decoder = ReplyDecoder()
        self._output = b""
        self._replicated_s = 0.0
        """When the replica has this connection's last write."""
        self._wait_ends_s: float | None = None

    def setsockopt(self, *_: Any) -> None:
        pass

    def send(self, data: Any, *_: Any) -> int:
        super().send(b"")  # This fails if the connection has ended.
        if not self.room:
            raise BlockingIOError
        self.writes.append(bytes(data[: self.room]))
        self.room -= len(self.writes[-1])
        self._decoder.feed(self.writes[-1])
        return len(self.writes[-1])

    def execute(self, count: int = EVERYTHING) -> None:
        while count and self._try_unblock() and (command := self._decoder.next_reply()) is not INCOMPLETE:
            self._output += self._answer(command)
            count -= 1

    def _try_unblock(self) -> bool:
        now_s = self._stage.now_s
        if self._wait_ends_s is not None and now_s >= min(self._wait_ends_s, self._replicated_s):
            self._output += b":%d\r\n" % (now_s >= self._replicated_s)
            self._wait_ends_s = None
        return self._wait_ends_s is None

    def _answer(self, command: list[bytes]) -> bytes:
        stage, name, token = self._stage, command[0], command[-1]
        if name in (b"CLUSTER", b"CLIENT", b"ASKING", b"PING"):
            return SLOTS if name == b"CLUSTER" else b"+OK\r\n"
        if name == b"WAIT":
            self._wait_ends_s = stage.now_s + int(token) / 1000
            return b""
        if stage.rng.random() < stage.redirect_rate:
            stage.redirects[token] += 1
            code = stage.rng.choice([b"MOVED", b"ASK"])
            return b"-%b %d 10.0.0.1:%d\r\n" % (code, key_slot(command[1]), 3 - self.port)
        stage.runs[token] += 1
        if name == b"GETSET":
            self._replicated_s = stage.replicated_s[token] = stage.now_s + stage.lag_s
        return b"$%d\r\n%b\r\n" % (len(token), token)

    def reply(self, size: int = EVERYTHING) -> None:
        with suppress(OSError):
            self._output = self._output[self._far.send(self._output[:size], socket.MSG_DONTWAIT) :]

    def disconnect(self) -> None:
        self._far.close()


@dataclass
class Call:
    """A task. Once it has ended, `outcome` is its result or exception, or None if it was cancelled."""

    cancel: Callable[[], object]
    started_s: float
    ended_s: float | None = None
    outcome: Any = None


class Stage:
    """What a test controls and observes. `runs` and `redirects` count the commands by their last argument."""

    def __init__(self, kind: str, seed: int = 0, **options: Any) -> None:
        self.rng = Random(seed)
        self.now_s = 0.0
        self.redirect_rate = self.lag_s = 0.0
        self.replicated_s: dict[bytes, float] = {}
        self.runs, self.redirects = Counter[bytes](), Counter[bytes]()
        self.links: list[Link] = []
        self.calls: list[Call] = []
        self.client = CLIENTS[kind](HOST, 1, **options)
        self.client.operations.router._rng.seed(seed)
        self._kind = kind
        self._timers: dict[object, tuple[float, Callable[[], object]]] = {}

    def run(self, scenario: Callable[[Stage], Awaitable[None]]) -> None:
        """Run a scenario, and check that closing the client leaves no connection or timer."""
        stage = self

        class Timer:
            def __init__(self, delay_ms: float, callback: Callable[[], object], _: object) -> None:
                stage._timers[self] = stage.now_s + delay_ms / 1000, callback

            def cancel(self) -> None:
                stage._timers.pop(self, None)

        async def main() -> None:
            async with trio.open_nursery() if self._kind == "trio" else asyncio.TaskGroup() as self._tasks:
                await scenario(self)
                await self.settle()
            await self.client.aclose()
            assert not self.open_links
            assert not self._timers

        with (
            patch.multiple(clock, monotonic=lambda: self.now_s, is_mocked=lambda: True, ThreadTimer=Timer),
            patch.multiple(trio._core._run, _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=self.rng),
            patch.object(self.client._backend, "connect", self._connect),
        ):
            try:
                trio.run(main) if self._kind == "trio" else asyncio.run(main())
            finally:
                for link in self.links:
                    link.disconnect()
                    link.close()

    async def _connect(self, host: str, port: int, options: object) -> Link:
        await self.spin(1)
        self.links.append(Link(self, port))
        return self.links[-1]

    @property
    def open_links(self) -> list[Link]:
        return [link for link in self.links if link.fileno() >= 0]

    @property
    def running(self) -> list[Call]:
        return [call for call in self.calls if call.ended_s is None]

    def start(self, function: Callable[..., Awaitable[Any]], *args: Any) -> Call:
        async def run() -> None:
            try:
                call.outcome = await function(*args)
            except Exception as error:
                call.outcome = error

        def end(*_: object) -> None:
            call.ended_s = self.now_s

        async def run_in(scope: trio.CancelScope) -> None:
            with scope:
                await run()
            end()

        if self._kind == "trio":
            self._tasks.start_soon(run_in, task := trio.CancelScope())
        else:
            (task := self._tasks.create_task(run())).add_done_callback(end)
        self.calls.append(call := Call(task.cancel, self.now_s))
        return call

    async def spin(self, iterations: int = 8) -> None:
        for _ in range(iterations):
            await self.client._backend.checkpoint()

    def advance(self, seconds: float) -> None:
        self.now_s += seconds
        for timer, (due_s, callback) in [*self._timers.items()]:
            if due_s <= self.now_s and self._timers.pop(timer, None):
                callback()

    async def settle(self, *calls: Call, frozen: Link | None = None) -> None:
        """Let the nodes work until these calls have ended, or else all."""
        for _ in range(1000):
            if all(call.ended_s is not None for call in calls or self.calls):
                return
            for link in self.links:
                if link is not frozen:
                    link.room = EVERYTHING
                    link.execute()
                    link.reply()
            await self.spin(2)
            self.advance(0.002)
        raise AssertionError(f"these calls hang: {self.running}")

    async def warm_up(self) -> Link:
        """Return the shared connection to the node of the key "b", with no writes on record."""
        await self.settle(self.start(self.client.hget, "b", "warm"))
        (link,) = self.links
        link.writes.clear()
        return link
