"""Poll each node in a task of its own, so that a frozen node delays no other and no request waits for a node.

The cost to the nodes does not depend on the number of browsers.
"""

import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace

import trio

from ..admin.connections import Access, AdminConnection
from ..admin.plan import Address
from ..admin.topology import ClusterIdentity, Member, Topology, UnreachableNode, read_member
from ..diagnostics.events import Event, read_events
from ..errors import NodeRefused, NodeUnreachable, OperatorError
from ..local.launcher import NODES_MAX
from ..resharding.migrate_slots import MigrationJob, list_jobs
from .history import SAMPLE_PERIOD_S, MetricSamples

POLL_PERIOD_S = 1.0
STALE_AFTER_S = 2.5
EVENTS_MAX = 5_000


@dataclass(frozen=True, slots=True)
class Reading:
    """The result of a poll. Only the polling thread may use the member's connection."""

    member: Member
    ping_ms: float
    last_event_id: int
    migrations: list[MigrationJob]
    at_s: float = field(default_factory=time.monotonic)

    @property
    def age_s(self) -> float:
        return time.monotonic() - self.at_s


@dataclass(slots=True)
class WatchedNode:
    """An address that is being polled, with its last successful reading and the error of a later poll."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    reading: Reading | None = None
    error: str | None = None

    @property
    def is_fresh(self) -> bool:
        return self.reading is not None and self.error is None and self.reading.age_s < STALE_AFTER_S


class Monitor:
    """The latest state of a cluster. Use it only from the Trio thread."""

    def __init__(self, topology: Topology, access: Access) -> None:
        self.access = access
        self.history = MetricSamples()
        self.events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._watched = {
            member.address: WatchedNode(reading=Reading(member, 0, 0, [])) for member in topology.members.values()
        }
        self._identity = ClusterIdentity(topology.members)
        self._threads = trio.CapacityLimiter(NODES_MAX)

    async def run(self) -> None:
        """Poll the nodes until cancelled, following them as they join, move and leave."""
        async with trio.open_nursery() as nursery:
            for address, watched in self._watched.items():
                nursery.start_soon(self._watch, address, watched)
            while True:
                self._follow_membership(nursery)
                await trio.sleep(SAMPLE_PERIOD_S)
                primaries, readings = self.topology().primaries, self.readings()
                self.history.add(time.time(), primaries, [readings[each.node_id].ping_ms for each in primaries])

    def _follow_membership(self, nursery: trio.Nursery) -> None:
        topology = self.topology()
        if not topology.members:
            return
        wanted = {member.address for member in topology.members.values()}
        wanted |= {node.view.address for node in topology.unreachable.values() if node.view.address}
        for address in self._watched.keys() - wanted:
            self._watched.pop(address).scope.cancel()
        for address in sorted(wanted - self._watched.keys())[: NODES_MAX - len(self._watched)]:
            self._watched[address] = WatchedNode()
            nursery.start_soon(self._watch, address, self._watched[address])

    async def _watch(self, address: Address, watched: WatchedNode) -> None:
        with watched.scope, AdminConnection(address, self.access) as connection:
            while True:
                try:
                    reading, events = await trio.to_thread.run_sync(
                        _poll, connection, watched.reading, limiter=self._threads
                    )
                    self._identity.verify(address, reading.member.views)
                except OperatorError as error:
                    watched.error = str(error)
                except (ValueError, TypeError, AttributeError, LookupError) as error:
                    watched.error = f"{address} sent an unexpected reply: {error!r}"
                else:
                    watched.reading, watched.error = reading, None
                    self.events += events
                await trio.sleep(POLL_PERIOD_S)

    def readings(self) -> dict[str, Reading]:
        """Return the last reading of each node by ID, however old it is."""
        found = (watched.reading for watched in self._watched.values() if watched.reading)
        return {reading.member.node_id: reading for reading in sorted(found, key=lambda reading: reading.at_s)}

    def topology(self) -> Topology:
        """Return the topology according to the last polls, without I/O. Do not use its connections: see `connect`."""
        fresh = [each.reading.member for each in self._watched.values() if each.reading and each.is_fresh]
        last_seen = [reading.member for reading in self.readings().values()]
        # A node that has been removed and reset still answers, but has no slots and knows only itself.
        members = {
            member.node_id: member
            for member in fresh
            if len(member.views) > 1 or member.myself.slot_count or len(last_seen) == 1
        }
        topology = Topology(members)
        for member in members.values() or last_seen[-1:]:
            for node_id, view in member.views.items():
                if node_id not in members and "handshake" not in view.flags:
                    topology.unreachable[node_id] = UnreachableNode(view, self._explain_absence(view.address))
        return topology

    def _explain_absence(self, address: Address | None) -> str:
        watched = self._watched.get(address) if address else None
        if watched is None:
            return "it has not been polled"
        if watched.is_fresh:
            return f"the node on {address} has been reset or replaced"
        return watched.error or "it has not answered the last poll"


def responding_addresses(topology: Topology) -> Sequence[Address]:
    """Return the addresses of the reachable nodes, primaries first, or raise NodeUnreachable."""
    if not topology.members:
        raise NodeUnreachable("no node of the cluster is reachable")
    return [member.address for member in sorted(topology.members.values(), key=lambda each: not each.is_primary)]


@contextmanager
def connect(topology: Topology, access: Access) -> Iterator[Topology]:
    """Yield a copy of the monitor's topology with new connections that log in with `access`."""
    members = {
        name: replace(each, connection=AdminConnection(each.address, access)) for name, each in topology.members.items()
    }
    with Topology(members, topology.unreachable) as connected:
        yield connected


def _poll(connection: AdminConnection, previous: Reading | None) -> tuple[Reading, list[Event]]:
    member = read_member(connection, allow_standalone=True)
    started_s = time.monotonic()
    connection.pipeline([("PING",)])  # MISCONF is an answer too.
    ping_ms = (time.monotonic() - started_s) * 1000
    if previous is None or previous.member.info["run_id"] != member.info["run_id"]:
        previous = Reading(member, ping_ms, 0, [])
    events: list[Event] = []
    last_event_id, migrations = previous.last_event_id, []
    with suppress(NodeRefused):  # Redis has neither command.
        events, last_event_id = read_events(connection, last_event_id)
        if events or previous.migrations:  # A migration starts with an event, and listing finished ones is costly.
            migrations = [job for job in list_jobs(connection) if job.active and job.exporting]
    return Reading(member, ping_ms, last_event_id, migrations), events
