"""Run the planner's steps, until a cluster matches its spec or for ever."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from ..admin.acl import DEFAULT_USER, find_password
from ..admin.connections import Access
from ..admin.plan import Address
from ..admin.waiting import READY_TIMEOUT_S, describe_unready
from ..errors import ClusterUnready, OperatorError, PlanError
from .observe import Observation
from .planner import choose_step, plan_steps
from .spec import ClusterSpec
from .state import ClusterState, Receipt
from .steps import FileRejected, Join, MoveSlots, Step

FULL_SYNC_TIMEOUT_S = 3600.0
QUIET_S = 3.0
"""Shorter waits are not reported."""
POLL_S = 0.1
WATCH_POLL_S = 1.0
SETTLE_S = 2.0
"""How long a watcher waits after the file has changed, or a node has come or gone."""
ABSENCE_S = 10.0
"""The same while a listed node is down. It may only be restarting."""
UNSETTLED_MAX_S = 30.0
"""A node that keeps restarting delays the repair of others by no more than this."""
BACKOFF_FIRST_S, BACKOFF_MAX_S = 1.0, 600.0
RETRY_MAX_S = 15.0
LOGINS_MAX = 4

MATCHES = "the cluster matches the file"


class Backoff:
    """Doubles the pause before a step each time that it is needed again, because it has failed or was undone."""

    def __init__(self) -> None:
        self._steps: dict[Step, tuple[float, float]] = {}
        """When each recent step may run again, and the pause after that."""

    def try_start(self, step: Step, now_s: float) -> bool:
        self._steps = {each: times for each, times in self._steps.items() if now_s < times[0] + BACKOFF_MAX_S}
        due_s, pause_s = self._steps.get(step, (now_s, BACKOFF_FIRST_S))
        if now_s >= due_s:
            self._steps[step] = now_s + pause_s, min(2 * pause_s, BACKOFF_MAX_S)
        return now_s >= due_s

    def on_failed(self, step: Step, now_s: float) -> None:
        _, pause_s = self._steps[step]
        self._steps[step] = now_s + min(pause_s / 2, RETRY_MAX_S), pause_s


class Runner:
    """Applies a spec, and passes each change to `report` before making it.

    What it remembers only makes it more patient or more careful. A new one can continue at any point.
    """

    def __init__(self, spec: ClusterSpec, access: Access, report: Callable[[str], None]) -> None:
        self._access = access
        self._report = report
        self._explained = ""
        self._logins: list[Access] = []
        self._seeds: list[Address] = []
        self._member_ids: set[str] = set()
        self._use(spec)

    def _use(self, spec: ClusterSpec) -> None:
        self._spec, self._backoff, self._failure = spec, Backoff(), ""
        if password := find_password(spec.entries, self._access.username):
            self._logins = [*dict.fromkeys([replace(self._access, password=password), *self._logins])][:LOGINS_MAX]

    @contextmanager
    def _observe(self) -> Iterator[Observation]:
        anonymous = replace(self._access, username=DEFAULT_USER, password=None)
        logins = [*dict.fromkeys([*self._logins, self._access, anonymous])]
        with Observation(self._spec, logins, self._seeds) as cluster:
            members = {node.id: node.address for node in cluster.state.nodes if node.is_member}
            if members and self._member_ids and self._member_ids.isdisjoint(members):
                raise ClusterUnready("no member of the cluster answers. If it is gone for good, restart `apply`.")
            if cluster.state.owners:
                self._member_ids, self._seeds = {*members}, [*filter(None, members.values())]
            yield cluster

    def preview(self, wait_s: float) -> tuple[list[Step], str]:
        """Return the steps to expect and what will then remain wrong, or "". The spec overrides any earlier file.

        Raises:
            OperatorError: If the spec cannot be applied, or no step becomes possible within `wait_s`.
        """
        deadline_s, receipt = time.monotonic() + wait_s, Receipt()
        while True:
            steps: list[Step] = []
            try:
                with self._observe() as cluster:
                    if not receipt.digest:  # A file that is applied during the wait is a later one.
                        self._supersede(receipt := Receipt.find(cluster.state.catalog))
                    for step in plan_steps(self._spec, cluster.state):
                        # A new file may raise the limits first.
                        if isinstance(step, MoveSlots) and "maxmemory" not in self._spec.entries:
                            step.require_capacity(cluster.topology)
                        steps.append(step)
                return steps, ""
            except PlanError:
                raise
            except OperatorError as error:
                if steps:
                    return steps, str(error)
                if time.monotonic() >= deadline_s:
                    raise
                self._explain_wait(error, deadline_s - wait_s)
            time.sleep(POLL_S)

    def _explain_wait(self, error: OperatorError, since_s: float) -> None:
        if time.monotonic() - since_s > QUIET_S and str(error) != self._explained:
            self._explained = str(error)
            self._report(f"waiting: {error}")

    def _supersede(self, receipt: Receipt) -> None:
        if revision := self._spec.revision:
            changed_s = max(time.time(), receipt.changed_s + 0.001)
            self._spec = replace(self._spec, revision=revision._replace(changed_s=changed_s))

    def converge(self, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Take steps until the cluster matches the spec and is ready.

        Raises:
            OperatorError: If the spec cannot be applied, or nothing succeeds for `timeout_s`. A full sync gets longer.
        """
        progress_s = busy_s = time.monotonic()
        slots: list[tuple[int, ...]] = []
        while True:
            started_s = time.monotonic()
            try:
                with self._observe() as cluster:
                    is_syncing = any(each.info.get("master_sync_in_progress") == "1" for each in cluster.nodes.values())
                    previous_slots, slots = slots, [node.slots for node in cluster.state.owners]
                    if is_syncing or slots != previous_slots:  # A watcher may be the one that moves them.
                        busy_s = min(started_s, progress_s + FULL_SYNC_TIMEOUT_S)
                    if not self._advance(cluster, cluster.state):
                        return
                progress_s = busy_s = time.monotonic()
            except OperatorError as error:
                if isinstance(error, PlanError) or time.monotonic() - busy_s >= timeout_s:
                    raise
                self._explain_wait(error, progress_s)
                # Reading a large cluster takes CPU time that its nodes may need in order to get ready.
                time.sleep(min(max(POLL_S, time.monotonic() - started_s), WATCH_POLL_S))

    def _advance(self, cluster: Observation, state: ClusterState) -> bool:
        """Take one step, or return False if none is left. Raise OperatorError if it has to wait, or fails."""
        if (step := choose_step(self._spec, state)) is None:
            if problem := describe_unready([*cluster.topology.members.values()]):
                raise ClusterUnready(problem)
            return False
        lines = (step.first_part() if isinstance(step, MoveSlots) else step).describe()
        if not self._backoff.try_start(step, time.monotonic()):
            reason = self._failure or f"pausing before the next attempt to {lines[0]}"
            if isinstance(step, Join):  # Meanwhile, do without these nodes.
                members = tuple(node for node in state.nodes if node.is_member)
                return self._advance(cluster, replace(state, nodes=members, silent=(reason, *state.silent)))
            raise ClusterUnready(reason)
        self._failure = ""
        for line in lines:
            self._report(line)
        try:
            step.run(cluster)
        except OperatorError as error:
            self._failure = str(error)
            self._backoff.on_failed(step, time.monotonic())
            raise
        return True

    def watch(self, reload: Callable[[], ClusterSpec]) -> Iterator[str]:
        """Keep repairing, and yield the status after each round, or "" after a change.

        `reload` returns the current spec. If that raises PlanError or is rejected, the previous one stays in force.
        """
        settling, latest, accepted, rejection = _Settling(), self._spec, self._spec, ""
        while True:
            try:
                if (spec := reload()) != latest and self._is_complete(spec, reload):
                    latest, accepted, rejection = spec, self._spec, ""
                    self._use(spec)
                problem = rejection
            except PlanError as error:
                problem = str(error)
            status = MATCHES
            try:
                with self._observe() as cluster:
                    if not settling.is_over(cluster.state, time.monotonic()) and choose_step(self._spec, cluster.state):
                        raise ClusterUnready("nodes have just come or gone")
                    if self._advance(cluster, cluster.state):
                        status = ""
            except OperatorError as error:
                status = f"waiting: {error}"
                if isinstance(error, FileRejected) and self._spec is not accepted:
                    rejection = str(error)
                    self._use(accepted)
            yield f"{problem}\nWith the previous file: {status}" if problem and status else status
            time.sleep(WATCH_POLL_S if status else POLL_S)

    @staticmethod
    def _is_complete(spec: ClusterSpec, reload: Callable[[], ClusterSpec]) -> bool:
        """The first half of a file that is being written may be valid too."""
        time.sleep(SETTLE_S)
        return reload() == spec


class _Settling:
    """Tracks when the set of running nodes has last changed."""

    def __init__(self) -> None:
        self._running: set[Address | None] = set()
        self._first_change_s = self._last_change_s = -UNSETTLED_MAX_S

    def is_over(self, state: ClusterState, now_s: float) -> bool:
        listed = [node for node in state.nodes if node.is_listed]
        if (running := {node.address for node in listed if node.is_up}) != self._running:
            if now_s - self._last_change_s > ABSENCE_S:
                self._first_change_s = now_s
            self._running, self._last_change_s = running, now_s
        pause_s = ABSENCE_S if state.silent or len(running) < len(listed) else SETTLE_S
        return now_s >= min(self._last_change_s + pause_s, self._first_change_s + UNSETTLED_MAX_S)
