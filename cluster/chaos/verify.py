"""The driver of `verify`: runs workloads and overlapping faults on a temporary cluster, and returns the history."""

import random
import secrets
import shutil
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.connections import Access
from ..admin.durability import Durability, durability_settings
from ..admin.plan import Address, plan_layout
from ..admin.topology import Member
from ..diagnostics.check import check_cluster, plan_repairs
from ..errors import OperatorError
from ..local.fork_server import ForkServer
from ..local.launcher import NodeCommand, prepare
from ..local.ports import PortClaims
from ..resharding.fix import fix_slots
from . import snapshots
from .arena import Arena, Injection, Shard, list_shards
from .clients import BundledClient, Client, DirectClient, StandaloneClient
from .episode import FAULT_FREE_S, run_episode
from .faults import FAULTS, LOAD_USER, Fault
from .firewall import Firewall
from .history import FaultEvent, History, Incident, LossWindow, Snapshot
from .load import Load, Recorder, Worker
from .schedule import ScheduledFault, plan_episodes
from .workloads import (
    SHORT_TTL_MAX_MS,
    SMALL_KEY_WORKLOADS,
    WORKLOAD_NAMES,
    LargeKey,
    RandomCommands,
    Workload,
    find_tags,
    tag_slot,
)

HOST = "127.0.0.1"
CLIENT_KINDS = ("direct", "bundled", "gateway")
SETTINGS = {
    "appendonly": "yes",
    # Replaying a long AOF would take most of the time of each restart.
    "auto-aof-rewrite-min-size": "1mb",
    "enable-debug-command": "yes",
    "gateway-retry-ms": "1000",
    # Otherwise one shard's outage would stop the load that the overlapping faults are meant to hit.
    "cluster-require-full-coverage": "no",
    # The schedule relies on every shard keeping its number of replicas.
    "cluster-migration-barrier": "1000",
}
TAGS_PER_SHARD = 8
PIPELINE_MAX = 5
REQUEST_TIMEOUT_MS = 1_500.0
_DEFAULT_NODE_TIMEOUT_MS = 2_000
_SPARE_PORTS = 4
_COMPARE_ATTEMPTS = 4


@dataclass(frozen=True, slots=True)
class VerifyOptions:
    """What to run.

    Attributes:
        fault_count: The run ends once it has lasted `duration_s` and has injected this many faults.
        rate_per_s: Operations per second, over all clients.
    """

    duration_s: float = 60.0
    fault_count: int = 0
    seed: int = 0
    shards: int = 3
    replicas: int = 1
    durability: Durability = "sync"
    rate_per_s: float = 600.0
    large_key_size: int = 20_000
    faults: Sequence[Fault] = tuple(
        fault for fault in FAULTS.values() if not fault.needs_firewall and fault.durability != "async"
    )
    workloads: Sequence[str] = WORKLOAD_NAMES
    settings: Sequence[tuple[str, str]] = ()
    firewall: Firewall | None = None
    node_command: NodeCommand = field(default_factory=NodeCommand)


def run_verify(
    options: VerifyOptions, log_directory: Path, on_episode: Callable[[Sequence[FaultEvent]], None]
) -> History:
    """Run episodes of faults and copy the nodes' logs to `log_directory`.

    If the cluster does not recover, the run ends early and the history says why.

    Raises:
        OperatorError: If the cluster cannot be started.
    """
    password = secrets.token_hex(8)
    directives = durability_settings(options.durability, options.replicas) | SETTINGS | dict(options.settings)
    settings = [*directives.items(), ("user", f"{LOAD_USER} on >{password} ~* &* +@all")]
    with temporary_arena(options, options.shards * (1 + options.replicas), settings, log_directory) as arena:
        arena.cluster.lay_out(plan_layout(arena.cluster.addresses, options.replicas))
        arena.start_new(arena.cluster.nodes)
        arena.begin()
        run = _Run(arena, options, Access(LOAD_USER, password, REQUEST_TIMEOUT_MS))
        try:
            run.execute(on_episode)
        except OperatorError as error:
            arena.report_failures()
            problems = [str(error)]
            with suppress(OperatorError), arena.read() as topology:
                problems += (f"check: {each}" for each in check_cluster(topology, with_repairs=False).problems)
            arena.history.add(Incident("unavailable", "\n".join(problems), arena.history.now()))
        return arena.history


@contextmanager
def temporary_arena(
    options: VerifyOptions, size: int, settings: Sequence[tuple[str, str]], log_directory: Path, sentinels: int = 0
) -> Iterator[Arena]:
    """Prepare `size` nodes without starting them. Afterwards, keep only their logs."""
    for earlier in log_directory.glob("node-*.log"):
        earlier.unlink()
    with ExitStack() as stack:
        ports = stack.enter_context(PortClaims(HOST)).choose(size + _SPARE_PORTS)
        directory = Path(tempfile.mkdtemp(prefix="pyredis-verify-"))
        # The fork server ends the nodes and removes the directory, even if this process is killed.
        forks = stack.enter_context(ForkServer(directory))
        cluster = prepare(
            directory / "cluster", ports[:size], HOST, settings, options.node_command, sentinels=sentinels
        )
        cluster.fork_server = forks
        try:
            yield Arena(cluster, Access(), spare_ports=deque(ports[size:]), firewall=options.firewall)
        finally:
            for node in cluster.nodes:
                if cluster.log_path(node.port).exists():
                    shutil.copyfile(cluster.log_path(node.port), log_directory / f"node-{node.port}.log")
            cluster.destroy()


class _Run:
    def __init__(self, arena: Arena, options: VerifyOptions, load_access: Access) -> None:
        self._arena = arena
        self._history = arena.history
        self._options = options
        self._load_access = load_access
        self._rng = random.Random(options.seed)
        self._replicated_s = 0.0
        with arena.read() as topology:
            shard_slots = {shard.primary.node_id: shard.slots for shard in list_shards(topology)}
            _, timeout_ms = topology.primaries[0].connection.call("CONFIG", "GET", "cluster-node-timeout")
        self._hold_scale = min(1.0, int(timeout_ms) / _DEFAULT_NODE_TIMEOUT_MS)
        found = find_tags(shard_slots, TAGS_PER_SHARD)
        tags = [found[node_id] for node_id in shard_slots]
        self._shard_workloads = self._make_workloads(tags)
        self._workloads = [workload for group in self._shard_workloads for workload in group]
        self._load = Load(self._make_workers(), (tag_slot(tag) for each in tags for tag in each))

    def _make_workloads(self, tags: Sequence[Sequence[str]]) -> list[list[Workload]]:
        """Return the workloads of each shard."""
        names = self._options.workloads
        groups = [[make(each) for name, make in SMALL_KEY_WORKLOADS.items() if name in names] for each in tags]
        if LargeKey.name in names:
            for index in range(max(len(groups), len(LargeKey.KINDS))):
                kind, shard = LargeKey.KINDS[index % len(LargeKey.KINDS)], index % len(groups)
                groups[shard].append(LargeKey(kind, self._rng.choice(tags[shard]), self._options.large_key_size))
        return groups

    def _make_workers(self) -> list[Worker]:
        # Most clients stay with the keys of one shard, so that a stalled shard does not stop the load on the others.
        groups = [*self._shard_workloads, self._workloads]
        rate_per_s = self._options.rate_per_s / (len(groups) * len(CLIENT_KINDS))
        return [
            Worker(self._connect(kind, f"{kind}-{index}"), group, self._new_rng(), rate_per_s, PIPELINE_MAX)
            for index, group in enumerate(groups)
            for kind in CLIENT_KINDS
        ]

    def _new_rng(self) -> random.Random:
        return random.Random(self._rng.getrandbits(32))

    def _connect(self, kind: str, name: str) -> Recorder:
        cluster, access, rng = self._arena.cluster, self._load_access, self._new_rng()
        client: Client
        if kind == "bundled":
            client = BundledClient(cluster.addresses, access, retry_timeout_ms=REQUEST_TIMEOUT_MS)
        elif kind == "direct":
            client = DirectClient(lambda: cluster.addresses, access, rng)
        else:
            client = StandaloneClient(lambda: Address(HOST, rng.choice(cluster.nodes).gateway_port), access)
        return Recorder(name, client, self._history)

    def execute(self, on_episode: Callable[[Sequence[FaultEvent]], None]) -> None:
        options, arena = self._options, self._arena
        with arena.connect() as driver:
            for workload in self._workloads:
                for request in workload.fill() if isinstance(workload, LargeKey) else ():
                    driver.execute_until_ok(request)
        with self._load:
            deadline_s, injected = time.monotonic() + options.duration_s, 0
            self._compare_while_paused()
            for episode in plan_episodes(options.faults, options.shards, options.replicas, options.seed):
                self._run_episode(episode, on_episode)
                self._compare_while_paused()
                injected += len(episode)
                if time.monotonic() >= deadline_s and injected >= options.fault_count:
                    break
            time.sleep(FAULT_FREE_S)
        with arena.connect() as driver:
            driver.read_all(self._load.final_reads())
        arena.check_slots()
        with arena.read() as topology:
            for member in topology.members.values():  # An AOF reload stalls a node, but must cause no failover.
                member.connection.call("CONFIG", "SET", "cluster-node-timeout", int(snapshots.TIMEOUT_MS))
        self._compare_copies("*", reload=True)
        self._arena.report_failures()

    def _run_episode(
        self, episode: Sequence[ScheduledFault], on_episode: Callable[[Sequence[FaultEvent]], None]
    ) -> None:
        def hold(scheduled: ScheduledFault, _: Injection) -> None:
            time.sleep(scheduled.hold_s * self._hold_scale)

        with self._arena.read() as topology:
            before = list_shards(topology)
        events = run_episode(self._arena, self._load, before, episode, hold, on_episode)
        if any(event.error for event in events):
            with self._arena.read() as topology:
                fix_slots(topology, plan_repairs(topology), lambda _: None)
        self._allow_unscheduled_failovers(episode, before)

    def _allow_unscheduled_failovers(self, episode: Sequence[ScheduledFault], before: Sequence[Shard]) -> None:
        """Allow for a primary that an overloaded machine stalled. The cluster cannot tell that from a freeze."""
        expected = {
            index
            for scheduled in episode
            if scheduled.fault.failovers
            for index in (range(len(before)) if scheduled.fault.exclusive else scheduled.shards)
        }
        with self._arena.read() as topology:
            primaries = {primary.node_id for primary in topology.primaries}
        for index, shard in enumerate(before):
            if index not in expected and shard.primary.node_id not in primaries:
                kind, port, now_s = "unscheduled-failover", shard.primary.address.port, self._history.now()
                self._history.add(Incident(kind, f"{port} was replaced for no scheduled reason", now_s, False))
                self._arena.permit_loss(LossWindow(kind, port, ((0, SLOT_COUNT - 1),), self._replicated_s, now_s))

    def _compare_while_paused(self) -> None:
        """Compare the keys that are most likely to diverge now, since the next full sync would hide it."""
        with self._load.paused():
            self._compare_copies(f"{RandomCommands.name}:*", reload=False)

    def _compare_copies(self, pattern: str, *, reload: bool) -> None:
        now_s = self._history.now()
        with self._arena.read() as topology:
            for shard in list_shards(topology):
                group = f"{shard.primary.address.port} at {now_s:.1f} s"
                for snapshot in self._snapshot_shard(shard, group, pattern):
                    self._history.add(snapshot)
                for member in shard.members if reload else ():
                    member.connection.call("DEBUG", "LOADAOF", timeout_ms=snapshots.TIMEOUT_MS)
                    self._history.add(self._snapshot(member, group, pattern, " after an AOF reload"))
        self._replicated_s = now_s

    def _snapshot_shard(self, shard: Shard, group: str, pattern: str) -> list[Snapshot]:
        """Snapshot all members. An expiry or a late request can make them differ briefly, so try again if they do."""
        for attempt in range(_COMPARE_ATTEMPTS):
            if attempt or pattern == "*":
                time.sleep(2 * SHORT_TTL_MAX_MS / 1000)
            shard.wait_for_replicas()
            taken = [self._snapshot(member, group, pattern) for member in shard.members]
            if all(snapshot.keys == taken[0].keys for snapshot in taken):
                break
        return taken

    def _snapshot(self, member: Member, group: str, pattern: str, stage: str = "") -> Snapshot:
        copy = f"{member.myself.role} {member.address.port}{stage}"
        return Snapshot(group, copy, self._history.now(), snapshots.fingerprint_keys(member.connection, pattern))
