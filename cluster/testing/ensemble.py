"""The nodes behind a `LocalCluster` or a `LocalNode`: started together, emptied, and replaced when a test hurt them.

Law: their addresses stay the same until `stop`, whatever is replaced: an application may have been told of them once.
"""

from __future__ import annotations

import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from types import TracebackType
from typing import Any, Self

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import Argument

from ..admin.connections import Access, NodeLink, command_text
from ..admin.plan import plan_layout
from ..admin.waiting import READY_TIMEOUT_S, wait_for
from ..errors import NodeRefused, OperatorError
from ..local import processes
from ..local.launcher import LocalCluster, NodeCommand, prepare
from ..local.ports import PortClaims
from .workplace import workplace

HOST = "127.0.0.1"
Settings = Mapping[str, str | int]
"""Directives of redis.conf and their values."""
SETTINGS: Settings = {"enable-debug-command": "yes", "save": "''", "shutdown-on-sigterm": "save"}
RECORDED_MAX = 10_000
"""So many of the last commands are kept by each node."""

_LASTING = frozenset(
    name.encode()
    for name in (
        *("config|set", "acl|setuser", "acl|deluser", "acl|load", "client|pause", "shutdown", "replicaof", "slaveof"),
        *("failover", "cluster|addslots", "cluster|addslotsrange", "cluster|delslots", "cluster|delslotsrange"),
        *("cluster|failover", "cluster|flushslots", "cluster|forget", "cluster|meet", "cluster|migrateslots"),
        *("cluster|replicate", "cluster|reset", "cluster|set-config-epoch", "cluster|setslot"),
    )
)
"""Commands whose effect outlives the data: nodes that ran one are replaced."""
_NOT_STARTED = OperatorError("it isn't started: use it in a `with` block, or call `start` before")


class Ensemble:
    """Ensemble(shards, replicas, settings): nodes on free ports, or from `port` on.

    `replicas` None: servers without a cluster.
    """

    def __init__(self, shards: int, replicas: int | None, settings: Settings | None, port: int | None = None) -> None:
        self._replicas = replicas
        self._settings = [(name, str(value)) for name, value in {**SETTINGS, **(settings or {})}.items()]
        self.size = shards * (1 + (replicas or 0))
        self._claims = PortClaims(HOST)
        self._first_port = port
        self._ports = range(0)
        self._started: LocalCluster | None = None
        self.lock = threading.RLock()
        """For whoever uses the `links`."""
        self.links: list[NodeLink] = []
        """A connection to each node, by its place in `local.nodes`."""
        self.hurt = False
        """Whether something was done to a node that emptying it doesn't undo."""

    @property
    def local(self) -> LocalCluster:
        """The processes and their files. OperatorError unless they were started."""
        if self._started is None:
            raise _NOT_STARTED
        return self._started

    @property
    def access(self) -> Access:
        return Access(password=dict(self._settings).get("requirepass"))

    def start(self) -> None:
        """start(): returns when every node serves. LaunchError, ClusterUnready; then nothing is left."""
        if self._ports:
            raise OperatorError("it's started already")
        if self._first_port is None:
            self._ports = self._claims.choose(self.size)
        else:
            ports = range(self._first_port, self._first_port + self.size)
            self._claims.claim(ports)
            self._ports = ports
        try:
            self._launch()
        except BaseException:
            self.stop()
            raise

    def _launch(self) -> None:
        place, standalone = workplace(), self._replicas is None
        local = prepare(place.new_directory(), self._ports, HOST, self._settings, NodeCommand(), standalone=standalone)
        self._started = local
        local.fork_server = place.forks
        self.links = [NodeLink(address, self.access) for address in local.addresses]
        self.hurt = False
        if self._replicas is not None:
            local.lay_out(plan_layout(local.addresses, self._replicas))
        local.start(local.nodes, self.access)
        if not standalone:
            local.wait_until_whole(self.access)
            wait_for(self._unlisted, READY_TIMEOUT_S)
        self.call_all("DEBUG", "RECORD", RECORDED_MAX)

    def _unlisted(self) -> str | None:
        """What a client that asks for the slots isn't told of yet; None when it hears of every replica."""
        listed = [sum(len(nodes) for _, _, *nodes in slots) for slots in self.call_all("CLUSTER", "SLOTS")]
        return None if min(listed) == self.size else "not every node knows that all replicas are in sync"

    def _discard(self) -> None:
        for link in self.links:
            link.close()
        if self._started is not None:
            self._started.destroy()
        self._started = None

    def stop(self) -> None:
        """stop(): kill the nodes and remove their files. May be called again."""
        with self.lock:
            self._discard()
            self._claims.close()
            self._ports = range(0)

    def reset(self) -> None:
        """reset(): the nodes are as new. Those that can't be made so by emptying them are replaced."""
        with self.lock:
            if not self._ports:
                raise _NOT_STARTED
            if self._started is not None and self._emptied():
                return
            self._discard()
            try:
                self._launch()
            except BaseException:
                self._discard()  # the next `reset` tries it again
                raise

    def responsive(self, place: int) -> bool:
        """responsive(0) -> whether that node's process is there and not frozen."""
        process = self.local.nodes[place].process
        return process is not None and processes.is_alive(process) and not processes.is_frozen(process)

    def call_all(self, *args: Argument, places: Iterable[int] | None = None) -> list[Any]:
        """call_all("DEBUG", "ELAPSE", 1000) -> the replies of the nodes that respond, who get it at the same time."""
        with self.lock:
            asked = range(self.size) if places is None else places
            links = [self.links[place] for place in asked if self.responsive(place)]
            for link in links:
                link.begin([args])
            replies = [link.finish()[0] for link in links]
        for link, reply in zip(links, replies, strict=True):
            if isinstance(reply, ResponseError):
                raise NodeRefused(link.address, command_text(args), reply.message)
        return replies

    def recorded(self, places: Iterable[int] | None = None) -> list[list[str]]:
        """recorded() -> the commands that all nodes have seen, or those at these places, in one order."""
        found = sorted(entry for entries in self.call_all("DEBUG", "RECORDED", places=places) for entry in entries)
        commands = ([word.decode(errors="replace") for word in words] for _, *words in found)
        return [[name.upper(), *arguments] for name, *arguments in commands]

    def _emptied(self) -> bool:
        """Whether the nodes are as new again, with what little can be done to them."""
        if self.hurt or not all(map(self.responsive, range(self.size))):
            return False
        try:
            for link in self.links:
                link.begin([("DEBUG", "EMPTY"), ("PING",) if self._replicas is None else ("CLUSTER", "INFO")])
            replies = [link.finish() for link in self.links]
        except OperatorError:
            return False
        return all(_is_as_new(*each) for each in replies)


def _is_as_new(ran: object, state: object) -> bool:
    """Whether an emptied node is, by the commands that it has run, and by what it says of its cluster."""
    well = isinstance(state, bytes) and (state == b"PONG" or b"cluster_state:ok" in state)
    return well and isinstance(ran, list) and _LASTING.isdisjoint(ran)


class Managed(ABC):
    """`start()` and `stop()`, or a `with` block, or `async with` under asyncio and Trio."""

    _ensemble: Ensemble

    @abstractmethod
    def describe(self) -> str:
        """describe() -> what the report of a failed test shows: the state, the last commands, the ends of the logs."""

    @property
    def commands_seen(self) -> list[list[str]]:
        """The commands that applications sent since the test began, in order: `[["SET", "cart:7", "..."], ...]`.

        Without those that say nothing of the application, such as PING and CLUSTER SLOTS, and those that were refused
        or redirected. A long argument is cut off, a secret one hidden; each node keeps its last 10,000 commands. One
        that was killed has forgotten them.
        """
        return self._ensemble.recorded()

    def start(self) -> Self:
        """start() -> itself, when every node serves.

        Errors: LaunchError where a node ends at its start, with the last lines of its log; ClusterUnready.
        """
        self._ensemble.start()
        return self

    def stop(self) -> None:
        """stop(): kill the nodes and remove their data. May be called again."""
        self._ensemble.stop()

    def reset(self) -> None:
        """reset(): as new: no data, no functions, no faults, every node runs. The addresses stay.

        That takes a few milliseconds if only the data has to go. After `kill`, `freeze` and other things that can't be
        undone, and after commands such as CONFIG SET, the nodes are replaced, which takes as long as `start`.
        """
        self._ensemble.reset()

    def elapse(self, seconds: float) -> None:
        """elapse(3600): every time to live ends an hour sooner, as if that time had passed. Nothing else notices."""
        self._ensemble.call_all("DEBUG", "ELAPSE", round(seconds * 1000))

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        await _in_thread(self._ensemble.start)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await _in_thread(self.stop)


async def _in_thread(function: Callable[[], None]) -> None:
    """Run it beside the event loop, whichever that is."""
    if "trio" in sys.modules:
        import sniffio
        import trio

        if sniffio.current_async_library() == "trio":
            await trio.to_thread.run_sync(function)
            return
    import asyncio

    await asyncio.to_thread(function)
