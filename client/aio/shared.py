"""Automatic pipelining: the connections that all tasks of an async client share."""

from collections.abc import Coroutine, Iterable
from copy import copy
from threading import get_ident
from typing import Any, Final, NamedTuple

from ..core.effects import Batch, Confirm
from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError
from ..protocol.resp import encode_command
from ..transport import clock
from ..transport.options import ClientOptions
from ..transport.process_local import ProcessLocal
from ..transport.socket_stream import Address
from .backend import Backend, Future, Loop, wake
from .pool import check_health, open_wire
from .wire import AsyncWire

POLL_MS: Final = 50
"""WAIT blocks a shared connection only this long at a time. Cancelling a longer one would mean closing the connection,
and then no other task could confirm the writes that it has made there."""


class _Lane:
    """One shared connection to a node. The first caller that finds it unusable replaces it, and the others wait."""

    def __init__(self, options: ClientOptions, backend: Backend, wire: AsyncWire | None) -> None:
        self.wire = wire
        self._options = options
        self._backend = backend
        self._is_closed = False
        self._waiting: dict[Future, Batch] = {}
        """The callers that wait for the connection. The first is the one that prepares it."""

    @property
    def is_connected(self) -> bool:
        return self.wire is not None and not (self.wire.multiplexer.is_idle and self.wire.is_stale())

    def get_ready_wire(self) -> AsyncWire | None:
        wire = self.wire
        if wire is None or wire.is_retired or self._waiting:
            return None
        if not wire.multiplexer.is_idle:
            return wire
        interval_s = self._options.health_check_interval
        is_check_due = interval_s and clock.monotonic() - wire.multiplexer.progress_ms / 1000 > interval_s
        return None if is_check_due or wire.is_inherited or wire.is_stale() else wire

    async def try_exchange(self, batch: Batch, loop: Loop) -> bool:
        """Exchange or fail a batch. Return False if another caller was preparing the connection, and has stopped."""
        wire = self.get_ready_wire()
        if wire is None:
            waiting, future = self._waiting, loop.create_future()
            waiting[future] = batch
            try:
                if len(waiting) > 1:
                    await future
                else:
                    wire = await self._prepare(batch.address)
            finally:
                del waiting[future]
        if wire is None:
            return batch.error is not None
        await wire.exchange(batch, loop)
        return True

    async def _prepare(self, address: Address) -> AsyncWire | None:
        wire, options, backend = self.wire, self._options, self._backend
        try:
            if wire is None or wire.is_retired or wire.is_stale() or not await check_health(wire, options, backend):
                if wire is not None:
                    wire.retire()
                wire = self.wire = await open_wire(address, options, backend)
                wire.is_retired = self._is_closed
            return wire
        except ClientError as error:
            for batch in self._waiting.values():
                batch.error = copy(error)
                batch.error.__cause__ = error.__cause__
            return None
        finally:
            waiting, self._waiting = self._waiting, {}
            for future in waiting:
                wake(future)

    def close(self) -> None:
        self._is_closed = True
        if self.wire is not None:
            self.wire.retire()

    def take_idle_wire(self) -> AsyncWire | None:
        """Close the lane, and return its connection instead of closing that, unless it is in use."""
        wire = None
        if self.wire is not None and self.wire.multiplexer.is_idle and not self._waiting:
            wire, self.wire = self.wire, None
        self.close()
        return wire


class _Poll(NamedTuple):
    """The reply to a short WAIT or WAITAOF. It covers all that its lane has carried before `swaps` swaps."""

    reply: Any
    swaps: int


class _Node:
    """The two lanes to one node. Calls use `active`, and WAIT uses `standby`, so that it holds up no call.

    WAIT covers only the writes of its own connection. It therefore has to visit both lanes, and swaps them to do so.
    """

    def __init__(self, options: ClientOptions, backend: Backend, wires: Iterable[AsyncWire | None]) -> None:
        self.active, self.standby = (_Lane(options, backend, wire) for wire in wires)
        self._timeout_ms = options.request_timeout_ms
        self._swaps = 0
        self._turn = backend.create_semaphore(1)
        self._polls: dict[tuple[_Lane, tuple[bytes, ...]], _Poll] = {}
        """The latest, by lane and by the command without its timeout."""

    async def confirm(self, effect: Confirm, loop: Loop) -> None:
        swaps, wires = self._swaps, {lane: lane.wire for lane in (self.standby, self.active) if lane.is_connected}
        for lane, wire in wires.items():
            while True:
                reply = await self._poll_in_turn(lane, effect, swaps, loop)
                if lane.wire is not wire:  # A new connection knows nothing about the writes.
                    reply = ConnectionLostError("a connection was closed before its writes were confirmed")
                if effect.is_final(reply, clock.monotonic() * 1000):
                    break
            effect.replies.append(reply)

    async def _poll_in_turn(self, lane: _Lane, effect: Confirm, swaps: int, loop: Loop) -> Any:
        """Return a lane's next reply or ClientError. Concurrent callers share a poll if it covers their writes."""
        seen = self._polls.get(key := (lane, tuple(effect.args[:-1])))
        left_ms = max(1, effect.deadline_ms - clock.monotonic() * 1000)
        if not await self._turn.take(timeout_ms := left_ms + self._timeout_ms):
            return RequestTimeoutError(f"another WAIT or WAITAOF got no reply within {timeout_ms:.0f} ms")
        try:
            poll = self._polls.get(key)
            if poll and poll.swaps >= swaps and (poll is not seen or effect.is_reached(poll.reply)):
                return poll.reply
            if lane is self.active:
                self.active, self.standby, self._swaps = self.standby, lane, self._swaps + 1
            payload = encode_command([*effect.args[:-1], b"%d" % min(POLL_MS, left_ms)])
            batch = Batch(effect.address, payload, 1, timeout_ms)
            while not await lane.try_exchange(batch, loop):
                pass
            poll = self._polls[key] = _Poll(batch.error or batch.replies[0], self._swaps)
            return poll.reply
        finally:
            self._turn.put(True)


class SharedConnections:
    """One client's shared connections, by event loop and node. A forked child starts with none."""

    def __init__(self, options: ClientOptions, backend: Backend) -> None:
        self._options = options
        self._backend = backend
        self._by_loop: ProcessLocal[dict[Loop, tuple[int, dict[Address, _Node]]]] = ProcessLocal(dict)
        """Each event loop's thread and nodes."""
        self._latest: tuple[Loop | None, dict[Address, _Node]] = None, {}
        """The last result of `_get_nodes`, which saves a call the system call for the process ID."""

    def exchange(self, batch: Batch) -> Coroutine[Any, Any, None]:
        """Send a batch, and store its replies or its error in it. Await the result immediately."""
        loop, (latest_loop, nodes) = self._backend.get_loop(), self._latest
        node = nodes.get(batch.address) if loop is latest_loop else None
        wire = None if node is None else node.active.get_ready_wire()
        return self._connect_and_exchange(batch, loop) if wire is None else wire.exchange(batch, loop)

    async def _connect_and_exchange(self, batch: Batch, loop: Loop) -> None:
        # This ends, because in each pass one of the waiting callers gets a connection, fails or is cancelled.
        while not await self._get_node(batch.address).active.try_exchange(batch, loop):
            pass

    async def confirm(self, effect: Confirm) -> None:
        """Perform the `Confirm` effect."""
        await self._get_node(effect.address).confirm(effect, self._backend.get_loop())

    def retain(self, addresses: Iterable[Address]) -> None:
        """Close the connections to all nodes except `addresses`, once their present callers have finished."""
        nodes = self._get_nodes()
        for node in map(nodes.pop, set(nodes).difference(addresses)):
            node.active.close()
            node.standby.close()

    def _get_node(self, address: Address) -> _Node:
        nodes = self._get_nodes()
        if address not in nodes:
            nodes[address] = _Node(self._options, self._backend, [None, None])
        return nodes[address]

    def _get_nodes(self) -> dict[Address, _Node]:
        """Return the running loop's nodes. A new loop takes over the idle connections of one that cannot be running."""
        by_loop, loop = self._by_loop.get(), self._backend.get_loop()
        if loop not in by_loop:
            nodes = {}
            for other, (thread, inherited) in by_loop.copy().items():
                if (other.is_closed() or thread == get_ident()) and by_loop.pop(other, None) is not None:
                    for address, node in inherited.items():
                        wires = node.active.take_idle_wire(), node.standby.take_idle_wire()
                        nodes[address] = _Node(self._options, self._backend, wires)
                    break
            by_loop[loop] = get_ident(), nodes
        self._latest = loop, by_loop[loop][1]
        return by_loop[loop][1]
