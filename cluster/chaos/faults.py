"""The faults. Each is a generator that injects the fault, yields while it is in effect, and then undoes it.

A fault touches only the shards that it was given, and always leaves one copy of everything that was replicated.
Faults on different shards can therefore overlap without leaving the cluster's contract.
"""

import math
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path
from typing import Any

from pyredis_cluster.node.host import platform

from ..admin.connections import AdminConnection
from ..admin.durability import Durability, wait_for_aof
from ..admin.membership import add_node, fail_over, forget_node
from ..admin.plan import Address, Move
from ..admin.topology import Member, parse_info
from ..admin.waiting import describe_unready, wait_for, wait_until_members
from ..errors import NodeUnreachable, OperatorError
from ..local.directory import CATALOG_NAME, CONFIG_NAME, LOG_NAME, NODES_FILE_NAME
from ..local.processes import STOP_TIMEOUT_S
from ..local.rolling_restart import rolling_restart
from ..resharding.migrate_keys import finish_slot, move_keys, move_slot, open_slot
from ..resharding.migrate_slots import list_jobs, start_job
from ..resharding.reshard import Progress, Resharder, plan_goals
from .arena import HEAL_TIMEOUT_S, SLOW_CALL_TIMEOUT_MS, Injection, Shard
from .clients import Request
from .damage import DAMAGES
from .firewall import Action
from .history import Operation, Outcome
from .workloads import LargeKey, find_tags, read_register, tag_slot, write_register

LOAD_USER = "load"
"""The ACL user of `verify`'s clients, by which a fault tells their connections from its own."""
RESHARD_SLOTS = 200
OVERSIZED_LIST_LENGTH = 80_000
FREE_MEMORY_BYTES = 5 << 20
"""The memory that `reshard-to-full-node` leaves its target: too little for a list of OVERSIZED_LIST_LENGTH."""
_LOG_RESERVE_BYTES = 64 << 10
_DISK_ERROR_TIMEOUT_S = 5.0
_FIRST_SLOT_FIELD = 8
"""The index of the first slot range in a line of nodes.conf."""
_STATE_FILES = (NODES_FILE_NAME, CATALOG_NAME)
_SILENCE_S = (1.0, 4.0)
"""Around the default node timeout, so that some silent primaries are replaced and some return in time."""


class Impact(Enum):
    """What a fault may cost under asynchronous replication."""

    PLANNED = auto()
    """A routine operation. It loses nothing."""
    HARMLESS = auto()
    """A failure that replaces no primary. It loses nothing."""
    LOSSY = auto()
    """A failure that may replace a primary, and so lose what it had not replicated."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A kind of fault.

    Attributes:
        shards: How many shards it needs to itself. With 0, it can overlap with any fault on any shard.
        nodes_down: How many voters it takes out, or None for a whole shard.
        failovers: How many failovers it may cause.
        hold_s: The range of times for which `verify` leaves it in effect, at the default node timeout.
        exclusive: Whether it needs every node to be up.
        verify_only: Whether it needs a disposable cluster: it uses DEBUG, or changes files, settings or members.
        durability: The only mode in which it applies, or None for both.
    """

    name: str
    summary: str
    inject: Callable[[Injection], AbstractContextManager[None]]
    impact: Impact
    shards: int = 1
    nodes_down: int | None = 0
    failovers: int = 0
    hold_s: tuple[float, float] = (0.1, 1.5)
    exclusive: bool = False
    verify_only: bool = False
    needs_firewall: bool = False
    needs_linux: bool = False
    durability: Durability | None = None

    @property
    def is_lossless(self) -> bool:
        return self.impact is not Impact.LOSSY


FAULTS: dict[str, Fault] = {}
Steps = Iterator[None]


def _fault(name: str, impact: Impact, **traits: Any) -> Callable[[Callable[[Injection], Steps]], Fault]:
    def register(steps: Callable[[Injection], Steps]) -> Fault:
        summary = (steps.__doc__ or name).splitlines()[0].rstrip(".")
        FAULTS[name] = Fault(name, summary, contextmanager(steps), impact, **traits)
        return FAULTS[name]

    return register


def _read_node_timeout_ms(member: Member) -> int:
    return int(member.connection.call("CONFIG", "GET", "cluster-node-timeout")[1])


# Processes


def _kill_and_restart(run: Injection, *members: Member) -> Steps:
    run.kill(*members)
    yield
    run.start(*members)


@_fault("kill-primary", Impact.LOSSY, nodes_down=1, failovers=1)
def _kill_primary(run: Injection) -> Steps:
    """Kill a primary."""
    return _kill_and_restart(run, run.shards[0].primary)


@_fault("kill-replica", Impact.HARMLESS, nodes_down=1)
def _kill_replica(run: Injection) -> Steps:
    """Kill a replica."""
    return _kill_and_restart(run, run.rng.choice(run.shards[0].replicas))


@_fault("kill-both", Impact.LOSSY, shards=2, nodes_down=2, failovers=1)
def _kill_both(run: Injection) -> Steps:
    """Kill a primary and another shard's replica."""
    return _kill_and_restart(run, run.shards[0].primary, run.rng.choice(run.shards[1].replicas))


@_fault("kill-two", Impact.LOSSY, shards=2, nodes_down=2, failovers=2)
def _kill_two(run: Injection) -> Steps:
    """Kill two primaries at once."""
    return _kill_and_restart(run, run.shards[0].primary, run.shards[1].primary)


@_fault("kill-shard", Impact.LOSSY, nodes_down=None, failovers=1, verify_only=True)
def _kill_shard(run: Injection) -> Steps:
    """Kill all nodes of a shard, and restart them from their disks in any order."""
    members = run.shards[0].members
    run.kill(*members)
    yield
    for member in run.rng.sample(members, len(members)):
        run.start(member)


@_fault("freeze", Impact.LOSSY, nodes_down=1, failovers=1, hold_s=_SILENCE_S)
def _freeze(run: Injection) -> Steps:
    """Freeze a primary with SIGSTOP."""
    return _freeze_and_resume(run, run.shards[0].primary)


@_fault("freeze-replica", Impact.HARMLESS, nodes_down=1, hold_s=_SILENCE_S, verify_only=True)
def _freeze_replica(run: Injection) -> Steps:
    """Freeze a replica with SIGSTOP."""
    return _freeze_and_resume(run, run.rng.choice(run.shards[0].replicas))


def _freeze_and_resume(run: Injection, member: Member) -> Steps:
    run.hit(member)
    run.allow_loss(member)
    run.set_frozen(member, frozen=True)
    yield
    run.set_frozen(member, frozen=False)


@_fault("restart", Impact.PLANNED, nodes_down=1, failovers=1)
def _restart(run: Injection) -> Steps:
    """Stop a primary with SIGTERM and start it again."""
    run.terminate(run.shards[0].primary)
    run.start(run.shards[0].primary)
    yield


@_fault("restart-failover", Impact.PLANNED, nodes_down=1, failovers=1, verify_only=True)
def _restart_failover(run: Injection) -> Steps:
    """Stop a primary with SIGTERM under `shutdown-on-sigterm failover`."""
    primary = run.shards[0].primary
    primary.connection.call("CONFIG", "SET", "shutdown-on-sigterm", "failover")
    run.terminate(primary)
    yield
    run.start(primary)


@_fault("restart-shard", Impact.PLANNED, nodes_down=None, failovers=1, hold_s=(1.0, 3.0), verify_only=True)
def _restart_shard(run: Injection) -> Steps:
    """Stop a shard's replicas, then its primary, and start the outdated replicas first."""
    shard = run.shards[0]
    run.detail = f"{shard.primary.address} and its replicas"
    run.terminate(*shard.replicas)
    time.sleep(run.rng.uniform(0.3, 0.8))
    run.terminate(shard.primary)
    run.start(*shard.replicas)
    yield
    run.start(shard.primary)


@_fault("rolling-restart", Impact.PLANNED, failovers=1, exclusive=True, verify_only=True)
def _rolling_restart(run: Injection) -> Steps:
    """Restart every node in turn, each primary after a manual failover."""
    run.detail = "all nodes"
    run.hit()
    rolling_restart(run.arena.cluster, run.arena.access, lambda _: None)
    yield


@_fault("failover", Impact.PLANNED, failovers=1)
def _failover(run: Injection) -> Steps:
    """Fail over with CLUSTER FAILOVER."""
    primary = run.shards[0].primary
    run.hit(primary)
    run.detail += f" to {fail_over(run.topology, primary.node_id, None).address}"
    yield


# Disks

_OLD_FILES_TRAITS = {"nodes_down": 1, "failovers": 2, "hold_s": (0.0, 0.3), "verify_only": True}


@_fault("old-disk", Impact.LOSSY, **_OLD_FILES_TRAITS)
def _old_disk(run: Injection) -> Steps:
    """Kill a node and restart it from an earlier copy of its directory."""
    return _restart_from_copy(run, old_data=True, old_nodes_file=True)


@_fault("old-data", Impact.LOSSY, **_OLD_FILES_TRAITS)
def _old_data(run: Injection) -> Steps:
    """Kill a node and restart it with earlier data files and its current nodes.conf."""
    return _restart_from_copy(run, old_data=True, old_nodes_file=False)


@_fault("old-nodes-conf", Impact.LOSSY, **_OLD_FILES_TRAITS)
def _old_nodes_conf(run: Injection) -> Steps:
    """Kill a node and restart it with its current data and a nodes.conf from before a failover."""
    return _restart_from_copy(run, old_data=False, old_nodes_file=True)


def _restart_from_copy(run: Injection, *, old_data: bool, old_nodes_file: bool) -> Steps:
    member = run.rng.choice(run.shards[0].members)
    directory = run.directory(member)
    run.detail = f"{member.myself.role} {member.address}"
    with tempfile.TemporaryDirectory(dir=directory.parent) as copy:
        # Frozen, so that the copy is the disk of one moment. A forked child goes on, but writes only temporary files.
        run.set_frozen(member, frozen=True)
        try:
            state = _read_state_files(directory)
            ignored = shutil.ignore_patterns(LOG_NAME, *_STATE_FILES, "temp*")
            shutil.copytree(directory, copy, ignore=ignored, dirs_exist_ok=True)
        finally:
            run.set_frozen(member, frozen=False)
        if not old_data or run.rng.random() < 0.5:
            successor = fail_over(run.topology, run.shards[0].primary.node_id, None)
            run.detail += f", after a failover to {successor.address}"
            run.shards = [run.shards[0].wait_until_ready()]
            member = next(each for each in run.shards[0].members if each.node_id == member.node_id)
        time.sleep(run.rng.uniform(0.1, 0.4))
        run.checkpoint()
        run.kill(member)
        if old_data:
            _erase_data(directory)
            shutil.copytree(copy, directory, dirs_exist_ok=True)
        if old_nodes_file:
            _restore_state_files(directory, state)
    yield
    run.start(member)


@_fault("empty-disk", Impact.LOSSY, nodes_down=1, failovers=1, hold_s=(0.0, 0.3), verify_only=True)
def _empty_disk(run: Injection) -> Steps:
    """Kill a node and restart it with its identity, but without its data."""
    member = run.rng.choice(run.shards[0].members)
    run.kill(member)
    _erase_data(run.directory(member))
    yield
    run.start(member)


@_fault("damaged-file", Impact.LOSSY, nodes_down=1, failovers=1, hold_s=(0.0, 0.3), verify_only=True)
def _damaged_file(run: Injection) -> Steps:
    """Kill a node and restart it with a flipped bit, garbage or zeros in a data file, or with that file cut short."""
    member, kind = run.rng.choice(run.shards[0].members), run.rng.choice([*DAMAGES])
    run.kill(member)
    paths = [
        path for pattern in ("dump.rdb", "appendonlydir/appendonly*") for path in run.directory(member).glob(pattern)
    ]
    if paths := sorted(path for path in paths if path.stat().st_size):
        path = run.rng.choice(paths)
        run.detail += f", {kind} in {path.name}"
        path.write_bytes(DAMAGES[kind](path.read_bytes(), run.rng))
    yield
    run.start(member)


def _read_state_files(directory: Path) -> dict[str, bytes]:
    return {name: (directory / name).read_bytes() for name in _STATE_FILES if (directory / name).exists()}


def _restore_state_files(directory: Path, state: dict[str, bytes]) -> None:
    for name in _STATE_FILES:
        if name in state:
            (directory / name).write_bytes(state[name])
        else:
            (directory / name).unlink(missing_ok=True)


def _erase_data(directory: Path) -> None:
    for path in directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        elif path.name not in (CONFIG_NAME, LOG_NAME, *_STATE_FILES):
            path.unlink(missing_ok=True)


@_fault("full-disk", Impact.HARMLESS, verify_only=True, needs_linux=True)
def _full_disk(run: Injection) -> Steps:
    """Make a node's writes to its AOF fail."""
    member = run.rng.choice(run.shards[0].members)
    with _disk_filled(run, member):
        yield
    wait_for_aof(member.connection)


@_fault("full-disk-kill", Impact.LOSSY, nodes_down=1, failovers=1, verify_only=True, needs_linux=True)
def _full_disk_kill(run: Injection) -> Steps:
    """Kill a primary while its own disk or a replica's is full."""
    primary, member = run.shards[0].primary, run.rng.choice(run.shards[0].members)
    with _disk_filled(run, member):
        time.sleep(run.rng.uniform(0, 0.3))
        if not run.arena.is_sync:  # What a replica has only in memory is no part of the tail.
            run.checkpoint()
        run.kill(primary)
        yield
    run.start(primary)
    wait_for_aof(member.connection)


@contextmanager
def _disk_filled(run: Injection, member: Member) -> Iterator[None]:
    """Limit the size of a node's files, and write until its AOF has hit the limit.

    nodes.conf still fits, as it does in its reserved space on a real disk. So does the log, which is the evidence.
    """
    directory, process, key = run.directory(member), run.process(member), f"filler:{{{_unused_tag(run)}}}"
    limit_bytes = _LOG_RESERVE_BYTES + sum((directory / name).stat().st_size for name in (LOG_NAME, NODES_FILE_NAME))
    filler = Request("", key, "fill", (), [("SET", key, bytes(limit_bytes), "PX", 100)], lambda reply: None)

    def fill() -> str | None:
        with suppress(NodeUnreachable):  # The first error can close the connection.
            if "aof_last_write_status:err" in member.connection.text("INFO", "persistence"):
                return None
        with run.arena.connect(run.shards[0].primary, timeout_ms=200) as driver:
            driver.execute([filler])
        return f"{member.address} reports no AOF error"

    wait_for_aof(member.connection)
    run.detail = f"{member.myself.role} {member.address}"
    run.hit(member)
    platform.limit_file_size(process.pid, limit_bytes)
    try:
        wait_for(fill, _DISK_ERROR_TIMEOUT_S)
        yield
    finally:
        if run.local(member).alive:
            platform.limit_file_size(process.pid, None)


@_fault("slow-save", Impact.PLANNED, nodes_down=1, failovers=1, hold_s=(0.0, 0.1), verify_only=True)
def _slow_save(run: Injection) -> Steps:
    """Stop a node with SIGTERM, with a final save that takes about the node timeout."""
    member = run.rng.choice(run.shards[0].members)
    member.connection.call("CONFIG", "SET", "shutdown-on-sigterm", "save")
    _slow_down_saves(run, member)
    run.terminate(member)
    yield
    run.start(member)


@_fault("slow-save-kill", Impact.LOSSY, nodes_down=1, failovers=1, hold_s=(0.0, 0.3), verify_only=True)
def _slow_save_kill(run: Injection) -> Steps:
    """Kill a node during a slow snapshot or AOF rewrite."""
    member, command = run.rng.choice(run.shards[0].members), run.rng.choice(["BGSAVE", "BGREWRITEAOF"])
    duration_s = _slow_down_saves(run, member)
    run.detail += f" in {command}"
    member.connection.pipeline([(command,)])  # An error means that it is saving already.
    time.sleep(run.rng.uniform(0, duration_s / 2))
    try:
        run.checkpoint()
    finally:
        run.kill(member)
    yield
    run.start(member)


def _slow_down_saves(run: Injection, member: Member) -> float:
    """Delay a node's saves until it restarts, and return by how many seconds."""
    run.detail = f"{member.myself.role} {member.address}"
    duration_s = min(run.rng.uniform(0.5, 1.5) * _read_node_timeout_ms(member) / 1000, STOP_TIMEOUT_S / 3)
    wait_for_aof(member.connection)
    delay_us = math.ceil(1e6 * duration_s / max(1, member.connection.call("DBSIZE")))
    member.connection.call("CONFIG", "SET", "rdb-key-save-delay", delay_us)
    return duration_s


@_fault("rewrite-aof", Impact.PLANNED, shards=0, verify_only=True)
def _rewrite_aof(run: Injection) -> Steps:
    """Start an AOF rewrite on two nodes."""
    members = run.rng.sample(_sorted_members(run), 2)
    run.hit(*members)
    for member in members:
        with suppress(OperatorError):  # Another fault may have stopped it.
            member.connection.call("BGREWRITEAOF")
    yield


def _sorted_members(run: Injection) -> list[Member]:
    return sorted(run.topology.members.values(), key=lambda member: member.address.port)


# Two failures in one shard, which only synchronous replication survives

_SYNC_TRAITS = {"nodes_down": None, "failovers": 1, "verify_only": True, "durability": "sync"}


@_fault("kill-after-drop", Impact.LOSSY, hold_s=_SILENCE_S, **_SYNC_TRAITS)
def _kill_after_drop(run: Injection) -> Steps:
    """Freeze a replica, then kill its primary around when the replica leaves the in-sync set (sync)."""
    primary, replica = run.shards[0].primary, run.rng.choice(run.shards[0].replicas)
    timeout_ms = _read_node_timeout_ms(primary)
    run.hit(primary, replica)
    run.set_frozen(replica, frozen=True)
    time.sleep(run.rng.uniform(0.9, 2.0) * timeout_ms / 1000)
    run.kill(primary)
    run.set_frozen(replica, frozen=False)
    yield
    run.start(primary)


@_fault("kill-successor", Impact.LOSSY, **_SYNC_TRAITS)
def _kill_successor(run: Injection) -> Steps:
    """Kill a primary, then a replica during or just after the failover (sync)."""
    victims = [run.shards[0].primary, run.rng.choice(run.shards[0].replicas)]
    run.hit(*victims)
    run.kill(victims[0])
    time.sleep(run.rng.uniform(0, 0.3))
    run.kill(victims[1])
    yield
    for member in run.rng.sample(victims, len(victims)):
        run.start(member)


@_fault("kill-shard-and-disk", Impact.LOSSY, **_SYNC_TRAITS)
def _kill_shard_and_disk(run: Injection) -> Steps:
    """Kill all nodes of a shard, and restart one of them first and without its data (sync)."""
    emptied, *others = run.rng.sample(run.shards[0].members, len(run.shards[0].members))
    for member in others:
        wait_for_aof(member.connection)
    run.checkpoint()
    run.kill(emptied, *others)  # In this order, so that it cannot commit anything alone.
    _erase_data(run.directory(emptied))
    run.start(emptied)
    yield
    run.start(*others)


# The network


@_fault("partition", Impact.LOSSY, nodes_down=1, failovers=1, hold_s=_SILENCE_S, verify_only=True)
def _partition(run: Injection) -> Steps:
    """Cut a primary off from all other nodes, but not from clients."""
    run.allow_loss(run.shards[0].primary)
    return _cut_off(run, _sorted_members(run))


@_fault("partition-one-way", Impact.LOSSY, nodes_down=1, failovers=1, hold_s=_SILENCE_S, verify_only=True)
def _partition_one_way(run: Injection) -> Steps:
    """Drop all that a primary sends to other nodes, or all that it receives from them."""
    primary = run.shards[0].primary
    direction, reverse = run.rng.sample(["INBOUND", "OUTBOUND"], 2)
    run.detail = f"{primary.address} {direction.lower()}"
    run.allow_loss(primary)
    return _cut_off(run, _sorted_members(run), (direction,), (reverse,))


@_fault("partition-replicas", Impact.HARMLESS, nodes_down=None, hold_s=_SILENCE_S, verify_only=True)
def _partition_replicas(run: Injection) -> Steps:
    """Cut only the links between a primary and its replicas."""
    return _cut_off(run, list(run.shards[0].replicas))


def _cut_off(
    run: Injection, peers: list[Member], direction: tuple[str, ...] = (), reverse: tuple[str, ...] = ()
) -> Steps:
    shard = run.shards[0]
    run.hit(shard.primary)
    try:
        # A node silences only the TCP connections that it opened, and it is the replica that opens the link.
        for replica in shard.replicas:
            replica.connection.call("DEBUG", "CUT-OFF", *reverse, shard.primary.address.port)
        ports = [peer.address.port for peer in peers if peer is not shard.primary]
        with suppress(NodeUnreachable):  # In sync mode the command runs, but its reply may be held and discarded.
            shard.primary.connection.call("DEBUG", "CUT-OFF", *direction, *ports)
        yield
    finally:
        for member in (*shard.replicas, shard.primary):
            try:
                member.connection.call("DEBUG", "CUT-OFF", timeout_ms=SLOW_CALL_TIMEOUT_MS)
            except NodeUnreachable:
                member.connection.call("DEBUG", "CUT-OFF", timeout_ms=SLOW_CALL_TIMEOUT_MS)


_FIREWALL_TRAITS = {"nodes_down": 1, "failovers": 1, "hold_s": _SILENCE_S, "verify_only": True, "needs_firewall": True}


@_fault("firewall-drop", Impact.LOSSY, **_FIREWALL_TRAITS)
def _firewall_drop(run: Injection) -> Steps:
    """DROP all packets between a primary and the other nodes (--firewall)."""
    return _isolate_with_firewall(run, "drop")


@_fault("firewall-reject", Impact.LOSSY, **_FIREWALL_TRAITS)
def _firewall_reject(run: Injection) -> Steps:
    """REJECT all packets between a primary and the other nodes, so it looks dead at once (--firewall)."""
    return _isolate_with_firewall(run, "reject")


def _isolate_with_firewall(run: Injection, action: Action) -> Steps:
    primary = run.shards[0].primary
    assert run.arena.firewall is not None
    run.hit(primary)
    run.allow_loss(primary)
    with run.arena.firewall.isolate(primary.address.port, action):
        yield


@_fault("lost-replies", Impact.HARMLESS, shards=0, verify_only=True)
def _lost_replies(run: Injection) -> Steps:
    """Close client connections, also the gateway's, between running their commands and replying."""
    run.detail = "all primaries"
    run.hit()
    for _ in range(8):
        for primary in run.topology.primaries:
            # Another fault may have stopped the node.
            with suppress(OperatorError), AdminConnection(primary.address, run.arena.access) as sleeper:
                primary.connection.call("PING", timeout_ms=200)
                # Requests pile up during the sleep. They run in the same event-loop iteration as the kill, which
                # arrives last and so discards their replies.
                sleeper.begin([("DEBUG", "SLEEP", 0.06)])
                time.sleep(0.05)
                primary.connection.call("CLIENT", "KILL", "USER", LOAD_USER, timeout_ms=200)
    yield


# Overload


@_fault("memory-pressure", Impact.HARMLESS, verify_only=True)
def _memory_pressure(run: Injection) -> Steps:
    """Lower a primary's maxmemory, so that it evicts the keys with a TTL and rejects writes."""
    primary = run.shards[0].primary
    run.hit(primary)
    _limit_memory(primary.connection, "volatile-lru", run.rng.randint(-200_000, 50_000))
    try:
        yield
    finally:
        primary.connection.call("CONFIG", "SET", "maxmemory", 0)


def _limit_memory(connection: AdminConnection, policy: str, free_bytes: int) -> None:
    used_bytes = int(parse_info(connection.text("INFO", "memory"))["used_memory"])
    connection.call("CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", used_bytes + free_bytes)


@_fault("slow-command", Impact.LOSSY, nodes_down=1, failovers=1, hold_s=(0.0, 0.1), verify_only=True)
def _slow_command(run: Injection) -> Steps:
    """Run a write that takes twice the node timeout. If it is acknowledged, it must survive."""
    primary = run.shards[0].primary
    timeout_ms = _read_node_timeout_ms(primary)
    key = f"slow:{{{_unused_tag(run)}}}:{run.arena.history.now()}"
    write = write_register(key, 1)
    run.hit(primary)
    run.allow_loss(primary)
    run.reads.append(read_register(key))
    # With a `cluster-busy-timeout` of 0, the primary is replaced while the command runs.
    busy_timeout_ms = run.rng.choice([0, 10 * timeout_ms])
    with (
        run.arena.connect(primary, timeout_ms=SLOW_CALL_TIMEOUT_MS + 2 * timeout_ms) as recorder,
        _temporary_setting(primary.connection, "cluster-busy-timeout", busy_timeout_ms),
    ):
        slow_write = replace(write, commands=[("DEBUG", "SLEEP", 2 * timeout_ms / 1000), *write.commands])
        recorder.execute([slow_write], durable=True)
    yield


@contextmanager
def _temporary_setting(connection: AdminConnection, name: str, value: int) -> Iterator[None]:
    _, before = connection.call("CONFIG", "GET", name)
    connection.call("CONFIG", "SET", name, value)
    try:
        yield
    finally:
        connection.call("CONFIG", "SET", name, before, timeout_ms=SLOW_CALL_TIMEOUT_MS)


def _unused_tag(run: Injection) -> str:
    return find_tags({"": run.shards[0].slots - run.load.slots}, 1)[""][0]


# Slot migration


def _choose_slots(run: Injection, count: int) -> tuple[Shard, Shard, frozenset[int]]:
    """Return a source, a target and slots to move, among them half of those that the load uses on the source."""
    source, target = sorted(run.shards, key=lambda shard: not shard.slots & run.load.slots)
    used = sorted(source.slots & run.load.slots)
    slots = run.rng.sample(used, (len(used) + 1) // 2)
    slots += sorted(source.slots - run.load.slots, reverse=True)[: max(0, count - len(slots))]
    run.detail = f"{len(slots)} slots from {source.primary.address} to {target.primary.address}"
    run.load.prepare_migration(frozenset(slots))
    return source, target, frozenset(slots)


def _resharder(
    run: Injection, source: Member, target: Member, slots: frozenset[int], tick: Callable[[Progress], None]
) -> Resharder:
    goals = plan_goals([Move(source.node_id, target.node_id, tuple(sorted(slots)))], run.topology)
    return Resharder([source.address, *run.arena.cluster.running_addresses()], run.arena.access, goals, tick)


@_fault("reshard", Impact.PLANNED, shards=2)
def _reshard(run: Injection) -> Steps:
    """Move slots with CLUSTER MIGRATESLOTS."""
    source, target, run.slots = _choose_slots(run, RESHARD_SLOTS)
    run.hit()
    _resharder(run, source.primary, target.primary, run.slots, lambda _: None).run()
    yield


@_fault("reshard-by-key", Impact.PLANNED, shards=2, verify_only=True, durability="async")
def _reshard_by_key(run: Injection) -> Steps:
    """Move slots with SETSLOT and MIGRATE, as redis-cli does."""
    source, target, run.slots = _choose_slots(run, 0)
    run.hit()
    for slot in sorted(run.slots):
        move_slot(slot, source.primary, target.primary, [], lambda _: time.sleep(0.02))
    yield


@_fault("reshard-kill-source", Impact.LOSSY, shards=2, nodes_down=1, failovers=1)
def _reshard_kill_source(run: Injection) -> Steps:
    """Kill the source of a slot migration."""
    return _interrupted_reshard(run, hit_source=True, kill=True)


@_fault("reshard-kill-target", Impact.LOSSY, shards=2, nodes_down=1, failovers=1)
def _reshard_kill_target(run: Injection) -> Steps:
    """Kill the target of a slot migration."""
    return _interrupted_reshard(run, hit_source=False, kill=True)


_STOP_TRAITS = {"shards": 2, "failovers": 1, "hold_s": (0.0, 0.5), "verify_only": True}


@_fault("reshard-stop-source", Impact.PLANNED, nodes_down=1, **_STOP_TRAITS)
def _reshard_stop_source(run: Injection) -> Steps:
    """Stop the source of a slot migration with SIGTERM."""
    return _interrupted_reshard(run, hit_source=True, kill=False)


@_fault("reshard-stop-target", Impact.PLANNED, nodes_down=1, **_STOP_TRAITS)
def _reshard_stop_target(run: Injection) -> Steps:
    """Stop the target of a slot migration with SIGTERM."""
    return _interrupted_reshard(run, hit_source=False, kill=False)


@_fault("open-slot-stop", Impact.PLANNED, nodes_down=1, durability="async", **_STOP_TRAITS)
def _open_slot_stop(run: Injection) -> Steps:
    """Stop either side of a SETSLOT migration with SIGTERM."""
    with _slots_opened(run, *_choose_slots(run, 0)):
        victim = run.rng.choice(run.shards).primary
        run.detail += f", {victim.address} stopped"
        _choose_sigterm_action(run, victim)
        run.terminate(victim)
        yield
        run.start(victim)


@_fault("open-slot-old-conf", Impact.HARMLESS, nodes_down=None, durability="async", **_STOP_TRAITS)
def _open_slot_old_conf(run: Injection) -> Steps:
    """Restart either shard of a SETSLOT migration, its primary with a nodes.conf from before it."""
    shard = run.rng.choice(run.shards)
    directory = run.directory(shard.primary)
    state = _read_state_files(directory)
    with _slots_opened(run, *_choose_slots(run, 0)):
        run.detail += f", {shard.primary.address} restored"
        run.terminate(*shard.replicas)  # Otherwise one would take over, and the file would not matter.
        run.terminate(shard.primary)
        _restore_state_files(directory, state)
        yield
        run.start(*shard.members)


@contextmanager
def _slots_opened(run: Injection, source: Shard, target: Shard, slots: frozenset[int]) -> Iterator[None]:
    """Open slots and move the keys of every other one. After the block, finish them on the current primaries."""
    run.hit()
    for index, slot in enumerate(sorted(slots)):
        open_slot(slot, source.primary, target.primary)
        if index % 2 == 0:
            move_keys(slot, source.primary, target.primary, lambda _: None)
    yield
    source, target = source.wait_until_ready(), target.wait_until_ready()
    wait_until_members([source.primary.connection, target.primary.connection], describe_unready)
    for slot in sorted(slots):
        finish_slot(slot, source.primary, target.primary, [], lambda _: None)


def _choose_sigterm_action(run: Injection, member: Member) -> None:
    if run.rng.random() < 0.5:
        member.connection.call("CONFIG", "SET", "shutdown-on-sigterm", "failover")
        run.detail += " with a failover"


@_fault("reshard-kill-handoff", Impact.LOSSY, shards=2, nodes_down=1, failovers=1, hold_s=(0, 1), verify_only=True)
def _reshard_kill_handoff(run: Injection) -> Steps:
    """Kill the target of a slot migration as it claims the slots, and maybe erase its data."""
    source, target, slots = _choose_slots(run, RESHARD_SLOTS)
    directory = run.directory(target.primary)
    erase = run.rng.random() < 0.5
    run.detail += f", {target.primary.address} killed{' and emptied' if erase else ''}"

    def saved_slots() -> list[str]:
        lines = (directory / NODES_FILE_NAME).read_text().splitlines()
        return next(line for line in lines if "myself" in line).split()[_FIRST_SLOT_FIELD:]

    before = saved_slots()
    with ThreadPoolExecutor(1) as pool:
        reshard = pool.submit(_resharder(run, source.primary, target.primary, slots, lambda _: None).run)
        # A node saves its claim before it announces it, about a millisecond later.
        while saved_slots() == before and not reshard.done():
            time.sleep(0.0001)
        run.kill(target.primary, importing=slots)
        if erase:
            _erase_data(directory)
        yield
        run.start(target.primary)
        reshard.result()


def _interrupted_reshard(run: Injection, *, hit_source: bool, kill: bool) -> Steps:
    source, target, slots = _choose_slots(run, RESHARD_SLOTS)
    victim = (source if hit_source else target).primary
    run.detail += f", {victim.address} {'killed' if kill else 'stopped'}"
    if not kill:
        _choose_sigterm_action(run, victim)
    underway = threading.Event()

    def tick(progress: Progress) -> None:
        if progress.batches:
            underway.set()

    with ThreadPoolExecutor(1) as pool:
        reshard = pool.submit(_resharder(run, source.primary, target.primary, slots, tick).run)
        reshard.add_done_callback(lambda _: underway.set())
        underway.wait()
        time.sleep(run.rng.uniform(0, 0.05))
        if kill:
            run.kill(victim, importing=slots)
        else:
            run.terminate(victim)
        yield
        run.start(victim)
        reshard.result()


# Membership


def _join(run: Injection, primary: Member | None) -> Member:
    """Start a node and add it to the cluster, as a replica of `primary` or as an empty primary."""
    arena = run.arena
    node = arena.cluster.add_node(arena.spare_ports.popleft())
    arena.start_new([node])
    with AdminConnection(Address(arena.cluster.host, node.port), arena.access) as connection:
        return add_node(run.topology, connection, primary)


def _remove(run: Injection, member: Member) -> None:
    arena, node = run.arena, run.local(member)
    arena.wait_until_healed()
    with arena.read() as topology:
        forget_node(topology, member.node_id)
    arena.remove(node)


@_fault("replace-replica", Impact.PLANNED, exclusive=True, verify_only=True)
def _replace_replica(run: Injection) -> Steps:
    """Add a new replica to a shard and remove an old one."""
    old = run.rng.choice(run.shards[0].replicas)
    run.hit(old)
    run.detail += f" by {_join(run, run.shards[0].primary).address}"
    yield
    _remove(run, old)


@_fault("reshard-to-full-node", Impact.PLANNED, hold_s=(0.1, 0.3), exclusive=True, verify_only=True)
def _reshard_to_full_node(run: Injection) -> Steps:
    """Move a list to a new primary that evicts and has too little memory for it, then remove that node."""
    source, tag, history = run.shards[0].primary, _unused_tag(run), run.arena.history
    slot, large = tag_slot(tag), LargeKey("list", tag, OVERSIZED_LIST_LENGTH)
    with run.arena.connect(source) as recorder:
        for request in large.fill():
            recorder.execute_until_ok(request)
        target = _join(run, None)
        with closing(target.connection):
            run.detail = f"slot {slot} from {source.address} to {target.address}"
            run.hit()
            _limit_memory(target.connection, "allkeys-lru", FREE_MEMORY_BYTES)
            started_s = history.now()
            if has_moved := _try_migration(source, target, slot):
                # Once the target owns the list it may evict it, but only as a whole.
                times_s, key = (started_s, history.now()), large.key
                history.add(Operation(0, "eviction", "register", key, "write", (None,), *times_s, Outcome.UNKNOWN))
            yield
            recorder.execute_until_ok(large.read())
            target.connection.call("CONFIG", "SET", "maxmemory", 0)
        recorder.execute_until_ok(replace(write_register(large.key, 0), args=(None,), commands=[("UNLINK", large.key)]))
    if has_moved:
        _resharder(run, target, source, frozenset({slot}), lambda _: None).run()
    _remove(run, target)


def _try_migration(source: Member, target: Member, slot: int) -> bool:
    """Run one migration job to its end, and return whether it succeeded."""
    earlier = {job.name for job in list_jobs(source.connection)}
    start_job(source.connection, [slot], target.node_id)
    wait_for(
        lambda: "still migrating" if any(job.active for job in list_jobs(source.connection)) else None, HEAL_TIMEOUT_S
    )
    return any(job.succeeded for job in list_jobs(source.connection) if job.name not in earlier)
