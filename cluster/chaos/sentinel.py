"""`verify --sentinel`: the workloads and checks of `verify`, with one fault at a time on servers under Sentinel."""

import random
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.connections import AdminConnection
from ..admin.sentinel import GroupStatus, fail_over_group, read_group, wait_for_group
from ..admin.waiting import wait_for
from ..errors import OperatorError
from ..local import processes
from ..local.launcher import LaunchedNode
from ..local.sentinel import SENTINELS
from . import snapshots
from .arena import CATCH_UP_TIMEOUT_S, Arena
from .clients import BundledClient
from .episode import FAULT_FREE_S
from .faults import Impact
from .history import FaultEvent, History, Incident, LossWindow, Snapshot
from .load import Load, Recorder, Worker
from .verify import PIPELINE_MAX, REQUEST_TIMEOUT_MS, TAGS_PER_SHARD, VerifyOptions, temporary_arena
from .workloads import SHORT_TTL_MAX_MS, SMALL_KEY_WORKLOADS

SETTINGS = {"appendonly": "yes", "auto-aof-rewrite-min-size": "1mb", "save": "''", "enable-debug-command": "yes"}
CLIENTS = 4
HOLD_S = (1.0, 5.0)
"""Around `down-after-milliseconds`, so that some primaries are replaced and some return in time."""


def _fail_over(arena: Arena, node: LaunchedNode) -> None:
    fail_over_group(arena.cluster.addresses, arena.access)


def _kill(arena: Arena, node: LaunchedNode) -> None:
    assert node.process is not None
    arena.stopped.add(node.port)
    processes.kill([node.process])


def _freeze(arena: Arena, node: LaunchedNode) -> None:
    assert node.process is not None
    processes.set_frozen(node.process, frozen=True)


def _restart_empty(arena: Arena, node: LaunchedNode) -> None:
    _kill(arena, node)
    directory = arena.cluster.node_directory(node.port)
    shutil.rmtree(directory / "appendonlydir", ignore_errors=True)
    (directory / "dump.rdb").unlink(missing_ok=True)
    arena.start([node])


class GroupFault(NamedTuple):
    """What to do to a random process that has `role`. `Arena.revive` undoes it."""

    role: str
    inject: Callable[[Arena, LaunchedNode], None]
    impact: Impact


GROUP_FAULTS = {
    "failover": GroupFault("primary", _fail_over, Impact.PLANNED),
    "kill-primary": GroupFault("primary", _kill, Impact.LOSSY),
    "kill-replica": GroupFault("replica", _kill, Impact.HARMLESS),
    "kill-sentinel": GroupFault("sentinel", _kill, Impact.HARMLESS),
    "freeze": GroupFault("primary", _freeze, Impact.LOSSY),
    "freeze-replica": GroupFault("replica", _freeze, Impact.HARMLESS),
    "empty-disk": GroupFault("primary", _restart_empty, Impact.LOSSY),
}


def verify_group(
    faults: Sequence[str], options: VerifyOptions, log_directory: Path, on_fault: Callable[[Sequence[FaultEvent]], None]
) -> History:
    """Like `run_verify`, but with these names from `GROUP_FAULTS`."""
    settings = [*(SETTINGS | dict(options.settings)).items()]
    with temporary_arena(options, 1 + options.replicas + SENTINELS, settings, log_directory, SENTINELS) as arena:
        arena.start(arena.cluster.nodes)
        wait_for_group(arena.cluster.addresses, arena.access)
        try:
            _Run(arena, options).execute(faults, on_fault)
        except OperatorError as error:
            arena.history.add(Incident("unavailable", str(error), arena.history.now()))
        arena.report_failures()
        return arena.history


class _Run:
    def __init__(self, arena: Arena, options: VerifyOptions) -> None:
        self._arena = arena
        self._history = arena.history
        self._options = options
        self._rng = random.Random(options.seed)

    def execute(self, faults: Sequence[str], on_fault: Callable[[Sequence[FaultEvent]], None]) -> None:
        options = self._options
        with self._make_load() as load:
            deadline_s = time.monotonic() + options.duration_s
            for injected, name in enumerate(cycle(self._rng.sample(faults, len(faults))), start=1):
                time.sleep(FAULT_FREE_S)
                on_fault([self._inject(name, GROUP_FAULTS[name])])
                if time.monotonic() >= deadline_s and injected >= options.fault_count:
                    break
            time.sleep(FAULT_FREE_S)
        driver = self._connect("driver")
        with closing(driver.client):
            driver.read_all(load.final_reads())
        self._compare_copies()

    def _make_load(self) -> Load:
        tags = [f"t{number}" for number in range(TAGS_PER_SHARD)]
        workloads = [make(tags) for name, make in SMALL_KEY_WORKLOADS.items() if name in self._options.workloads]
        rate_per_s = self._options.rate_per_s / CLIENTS
        clients = [self._connect(f"bundled-{index}") for index in range(CLIENTS)]
        workers = [
            Worker(each, workloads, random.Random(self._rng.random()), rate_per_s, PIPELINE_MAX) for each in clients
        ]
        return Load(workers, slots=())

    def _connect(self, name: str) -> Recorder:
        sentinels, access = (
            self._arena.cluster.sentinel_addresses,
            replace(self._arena.access, timeout_ms=REQUEST_TIMEOUT_MS),
        )
        client = BundledClient(sentinels, access, retry_timeout_ms=REQUEST_TIMEOUT_MS, via_sentinel=True)
        return Recorder(name, client, self._history)

    def _inject(self, name: str, fault: GroupFault) -> FaultEvent:
        arena, history, error = self._arena, self._history, ""
        replicated_s, before = history.now(), self._wait_for_replicas()
        victim, start_s = self._rng.choice(before.with_role(fault.role)).address, history.now()
        try:
            fault.inject(arena, arena.cluster.node_at(victim.port))
        except OperatorError as failure:
            error = str(failure)
        time.sleep(0 if fault.impact is Impact.PLANNED else self._rng.uniform(*HOLD_S))
        event = FaultEvent(name, str(victim), fault.impact is not Impact.LOSSY, start_s, history.now(), error)
        history.add(event)
        arena.report_failures()
        arena.revive()
        wait_for_group(arena.cluster.addresses, arena.access)
        if fault.impact is Impact.LOSSY:
            arena.permit_loss(LossWindow(name, victim.port, ((0, SLOT_COUNT - 1),), replicated_s, history.now()))
        return event

    def _read(self) -> GroupStatus:
        return read_group(self._arena.cluster.addresses, self._arena.access)

    def _wait_for_replicas(self) -> GroupStatus:
        """Wait until the replicas have all that has been acknowledged so far, and return the status from before."""
        status = self._read()
        target = max(each.offset or 0 for each in status.processes)

        def describe_lag() -> str | None:
            behind = [each for each in self._read().with_role("replica") if (each.offset or 0) < target]
            return f"{behind[0].address} is behind its primary" if behind else None

        wait_for(describe_lag, CATCH_UP_TIMEOUT_S)
        return status

    def _compare_copies(self) -> None:
        time.sleep(2 * SHORT_TTL_MAX_MS / 1000)
        status = self._wait_for_replicas()
        for server in (*status.with_role("primary"), *status.with_role("replica")):
            with AdminConnection(server.address, self._arena.access) as connection:
                keys = snapshots.fingerprint_keys(connection, "*")
            self._history.add(Snapshot("the end", f"{server.role} {server.address.port}", self._history.now(), keys))
