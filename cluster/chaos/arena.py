"""A local cluster under test, and the primitives from which faults are built."""

import random
import re
import threading
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from pyredis_cluster.gossip.model.slots import slot_ranges

from ..admin.connections import Access, AdminConnection
from ..admin.durability import wait_for_aof
from ..admin.topology import Member, Topology, parse_info, read_topology
from ..admin.waiting import describe_unready, wait_for, wait_until_members
from ..diagnostics.check import plan_repairs
from ..errors import OperatorError
from ..local import processes
from ..local.directory import CONFIG_NAME
from ..local.launcher import LaunchedCluster, LaunchedNode
from .clients import DirectClient, Request
from .firewall import Firewall, source_address
from .history import History, Incident, LossWindow
from .load import Load, Recorder

HEAL_TIMEOUT_S = 60.0
CATCH_UP_TIMEOUT_S = 20.0
SLOW_CALL_TIMEOUT_MS = 30_000.0
_CLEANUP_TIMEOUT_S = 10.0
_LOGGED_ERROR = re.compile(r"(?:Internal error in .* \(occurrence|^Traceback).*(?:\n(?!\d+:\w ).*)*", re.MULTILINE)
"""Matches an internal error or any other traceback, up to the next log entry."""


@dataclass(frozen=True, slots=True)
class Shard:
    """A primary that owns slots, and its replicas."""

    primary: Member
    replicas: Sequence[Member]

    @property
    def members(self) -> list[Member]:
        return [self.primary, *self.replicas]

    @property
    def slots(self) -> frozenset[int]:
        return frozenset(self.primary.myself.slots)

    def wait_until_ready(self) -> Shard:
        """Wait until one member is the primary and the others are in sync, and return them in their current roles."""

        def describe_problem(members: Sequence[Member]) -> str | None:
            count = sum(member.is_primary for member in members)
            return describe_unready(members) if count == 1 else f"a shard has {count} primaries"

        members = wait_until_members([member.connection for member in self.members], describe_problem, HEAL_TIMEOUT_S)
        *replicas, primary = sorted(members, key=lambda member: member.is_primary)
        return Shard(primary, replicas)

    def wait_for_replicas(self) -> None:
        """Wait until every replica has all that the primary has acknowledged so far.

        In sync mode they must also be in the in-sync set, so that losing one disk never destroys the only in-sync copy.

        Raises:
            OperatorError: If a member does not answer, or a replica does not catch up.
        """
        target = parse_info(self.primary.connection.text("INFO", "replication"))

        def describe_lag() -> str | None:
            for replica in self.replicas:
                info = parse_info(replica.connection.text("INFO"))
                if (
                    info.get("master_link_status") != "up"
                    or info.get("cluster_sync_state") == "out_of_sync"
                    or info["master_replid"] != target["master_replid"]
                    or int(info["slave_repl_offset"]) < int(target["master_repl_offset"])
                ):
                    return f"{replica.address} is behind {self.primary.address}"
            return None

        wait_for(describe_lag, CATCH_UP_TIMEOUT_S)


def list_shards(topology: Topology) -> list[Shard]:
    """Return the shards, ordered by their first slot."""
    return [Shard(each, topology.replicas_of(each.node_id)) for each in topology.primaries if each.myself.slot_count]


@dataclass(slots=True)
class Arena:
    """A local cluster whose nodes several threads may stop and start.

    Attributes:
        spare_ports: Reserved ports for nodes that join.
        stopped: The ports of the nodes that were stopped on purpose. Any other dead node has crashed.
        is_sync: Whether the cluster has `cluster-durability sync`, in which no fault may lose a write.
    """

    cluster: LaunchedCluster
    access: Access
    history: History = field(default_factory=History)
    spare_ports: deque[int] = field(default_factory=deque)
    firewall: Firewall | None = None
    stopped: set[int] = field(default_factory=set)
    is_sync: bool = False
    _log_offsets: dict[int, int] = field(default_factory=dict)
    _start_lock: threading.Lock = field(default_factory=threading.Lock)

    def read(self) -> Topology:
        return read_topology(self.cluster.running_addresses(), self.access)

    def begin(self) -> None:
        """Wait for a healthy cluster, note its mode, and skip what its nodes have logged so far."""
        if stopped := [node.port for node in self.cluster.nodes if not node.alive]:
            raise OperatorError(f"node {stopped[0]} is stopped. Start it first.")
        self.wait_until_healed()
        self._log_offsets = {node.port: self.cluster.log_path(node.port).stat().st_size for node in self.cluster.nodes}
        with self.read() as topology:
            self.is_sync = topology.is_sync

    @contextmanager
    def connect(self, *seeds: Member, timeout_ms: float = SLOW_CALL_TIMEOUT_MS) -> Iterator[Recorder]:
        """Yield a client for operations outside the load. It gets the slot map from `seeds`, or from any node."""
        addresses, access = [seed.address for seed in seeds], replace(self.access, timeout_ms=timeout_ms)
        with closing(DirectClient(lambda: addresses or self.cluster.addresses, access, random.Random())) as client:
            yield Recorder("driver", client, self.history)

    def permit_loss(self, window: LossWindow) -> None:
        if not self.is_sync:
            self.history.add(window)

    def start_new(self, nodes: Sequence[LaunchedNode]) -> None:
        """Start nodes for the first time."""
        for node in nodes if self.firewall else ():
            with (self.cluster.node_directory(node.port) / CONFIG_NAME).open("a") as config:
                config.write(f"bind-source-addr {source_address(node.port)}\n")
        self.start(nodes)

    def start(self, nodes: Sequence[LaunchedNode]) -> None:
        with self._start_lock:
            self.cluster.start(nodes, self.access)
        self.stopped.difference_update(node.port for node in nodes)

    def remove(self, node: LaunchedNode) -> None:
        """Stop a node that has left the cluster, and release its directory and port."""
        if node.process is not None:
            processes.stop([node.process])
        self._report_exceptions(node.port)
        del self._log_offsets[node.port]
        self.cluster.remove_node(node)
        self.spare_ports.append(node.port)

    def report_failures(self) -> None:
        """Record an incident for each node that has exited by itself, and each new exception in a log."""
        for node in self.cluster.nodes:
            self._report_exceptions(node.port)
            if not node.alive and node.port not in self.stopped:
                tail = processes.log_tail(self.cluster.log_path(node.port), 10)
                detail = f"{node.port} exited by itself. Its log ends:\n{tail}"
                self.history.add(Incident("crash", detail, self.history.now()))

    def _report_exceptions(self, port: int) -> None:
        with self.cluster.log_path(port).open("rb") as log:
            log.seek(self._log_offsets.get(port, 0))
            text = log.read().decode(errors="replace")
            self._log_offsets[port] = log.tell()
        for error in _LOGGED_ERROR.findall(text):
            self.history.add(Incident("internal-error", f"{port} logged {error}", self.history.now()))

    def check_slots(self) -> None:
        """Raise ClusterUnready if a slot stays open or unassigned, or has keys on several primaries."""

        def describe_damaged_slots() -> str | None:
            with self.read() as topology:
                slots = [repair.slot for repair in plan_repairs(topology)]
            return f"slots {slots} are open, unassigned or have keys on several primaries" if slots else None

        wait_for(describe_damaged_slots, _CLEANUP_TIMEOUT_S)

    def revive(self) -> None:
        """Resume every frozen node and start every dead one."""
        for node in self.cluster.nodes:
            if node.process is not None:
                processes.set_frozen(node.process, frozen=False)
        if dead := [node for node in self.cluster.nodes if not node.alive]:
            self.start(dead)

    def wait_until_healed(self) -> None:
        """Wait until all nodes are up, agree, are in sync and suspect no one, so that no election is under way.

        Raises:
            ClusterUnready: After `HEAL_TIMEOUT_S`.
        """
        with ExitStack() as stack:
            connections = [stack.enter_context(AdminConnection(each, self.access)) for each in self.cluster.addresses]
            wait_until_members(
                connections, lambda members: describe_unready(members) or _describe_suspicion(members), HEAL_TIMEOUT_S
            )


def _describe_suspicion(members: Sequence[Member]) -> str | None:
    for member in members:
        for view in member.views.values():
            if view.is_failing:
                return f"{member.address} suspects {view.address}"
    return None


@dataclass(slots=True)
class Injection:
    """One run of a fault: the shards that it may harm, and a record of what it did to them.

    The primitives that can make a primary lose writes record a `LossWindow`, and no others do.

    Attributes:
        detail: The nodes or slots that the fault acted on, for reports.
        slots: The slots whose clients may notice it.
        hit_s: When it first acted, on the history's clock.
        replicated_s: Whatever the shards acknowledged before this time is on all of their replicas.
        reads: Reads of the fault's own keys, to be made once the cluster has healed.
    """

    arena: Arena
    topology: Topology
    shards: Sequence[Shard]
    load: Load
    rng: random.Random
    name: str
    detail: str = ""
    slots: frozenset[int] = frozenset()
    hit_s: float | None = None
    replicated_s: float = 0.0
    reads: list[Request] = field(default_factory=list)
    _open_windows: list[LossWindow] = field(default_factory=list)

    def checkpoint(self) -> None:
        """Advance `replicated_s` to now."""
        now_s = self.arena.history.now()
        for shard in self.shards:
            shard.wait_for_replicas()
        self.replicated_s = now_s

    def hit(self, *members: Member) -> None:
        """Record that the fault is about to act on these nodes."""
        if self.hit_s is None:
            self.hit_s = self.arena.history.now()
        self.detail = self.detail or " and ".join(str(member.address) for member in members)
        self.slots |= {slot for member in members for slot in member.myself.slots}

    def local(self, member: Member) -> LaunchedNode:
        return self.arena.cluster.require_node(member.node_id)

    def directory(self, member: Member) -> Path:
        return self.arena.cluster.node_directory(self.local(member).port)

    def kill(self, *members: Member, importing: Iterable[int] = ()) -> None:
        """Send SIGKILL to all at once. `importing` are slots that they may have taken over since the fault began."""
        handles = [self.process(member) for member in members]
        self.hit_s = self.hit_s or self.arena.history.now()
        self.arena.stopped.update(member.address.port for member in members)
        processes.kill(handles)
        self.hit(*members)  # This takes a millisecond, which must not delay the kill.
        for member in members:
            if member.is_primary:
                self.arena.permit_loss(self._window(member, importing))

    def terminate(self, *members: Member) -> None:
        """Send SIGTERM and wait for the nodes to exit."""
        for member in members:
            wait_for_aof(member.connection)  # Until then it refuses to exit.
        self.hit(*members)
        self.arena.stopped.update(member.address.port for member in members)
        history = self.arena.history
        by_process = {self.process(member): member for member in members}
        for killed in processes.stop(by_process):
            member = by_process[killed]
            detail = f"{member.address.port} was killed {processes.STOP_TIMEOUT_S:.0f} s after SIGTERM"
            history.add(Incident("slow-shutdown", detail, history.now(), is_violation=False))
            self.allow_loss(member)

    def start(self, *members: Member) -> None:
        for member in members:
            member.connection.close()  # It reconnects to the new process.
        self.arena.start([self.local(member) for member in members])

    def set_frozen(self, member: Member, *, frozen: bool) -> None:
        if not processes.set_frozen(self.process(member), frozen=frozen):
            raise OperatorError(f"{member.address} is not running")

    def allow_loss(self, member: Member) -> None:
        """Record that a primary may be replaced while it still runs. The window stays open until `finish`."""
        if member.is_primary:
            self._open_windows.append(self._window(member))

    def finish(self) -> None:
        """Close the loss windows. Call it once the cluster has healed."""
        while self._open_windows:
            self.arena.permit_loss(replace(self._open_windows.pop(), end_s=self.arena.history.now()))

    def process(self, member: Member) -> processes.ProcessHandle:
        process = self.local(member).process
        assert process is not None
        return process

    def _window(self, primary: Member, importing: Iterable[int] = ()) -> LossWindow:
        slots = tuple(slot_ranges({*primary.myself.slots, *importing}))
        return LossWindow(self.name, primary.address.port, slots, self.replicated_s, self.arena.history.now())
