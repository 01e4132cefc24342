"""Run the planner's steps, until a cluster matches its spec or for ever."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from pyredis_cluster.node.findings.members import examine_voter_placement

from ..admin.acl import DEFAULT_USER, find_password
from ..admin.catalog import REBALANCING, SPEC
from ..admin.connections import Access
from ..admin.losses import Loss, Risk, require_allowed
from ..admin.plan import Address
from ..admin.waiting import READY_TIMEOUT_S, describe_unready
from ..errors import ClusterUnready, OperatorError, PlanError
from .defaults import choose_defaults
from .identity import require_identity
from .observe import Observation
from .planner import choose_step, plan_steps, require_authority
from .spec import ClusterSpec, Contact
from .state import ClusterState
from .steps import Join, MoveSlots, Replicate, Step
from .store import StoreSpec, plan_store

FULL_SYNC_TIMEOUT_S = 3600.0
QUIET_S = 3.0
"""Shorter waits are not reported."""
POLL_S = 0.1
WATCH_POLL_S = 1.0
SETTLE_S = 2.0
"""How long a watcher waits after the desired state has changed, or a node has come or gone."""
ABSENCE_S = 10.0
"""The same while a listed node is down. It may only be restarting."""
UNSETTLED_MAX_S = 30.0
"""A node that keeps restarting delays the repair of others by no more than this."""
BACKOFF_FIRST_S, BACKOFF_MAX_S = 1.0, 600.0
RETRY_MAX_S = 15.0
LOGINS_MAX = 4

MATCHES = "the cluster is in its desired state"


class Backoff:
    """Doubles the pause before a step each time that it is needed again, because it has failed or was undone."""

    def __init__(self) -> None:
        self._steps: dict[Hashable, tuple[float, float]] = {}
        """When each recent step may run again, and the pause after that."""

    def try_start(self, step: Hashable, now_s: float) -> bool:
        self._steps = {each: times for each, times in self._steps.items() if now_s < times[0] + BACKOFF_MAX_S}
        due_s, pause_s = self._steps.get(step, (now_s, BACKOFF_FIRST_S))
        if now_s >= due_s:
            self._steps[step] = now_s + pause_s, min(2 * pause_s, BACKOFF_MAX_S)
        return now_s >= due_s

    def on_failed(self, step: Hashable, now_s: float) -> None:
        _, pause_s = self._steps[step]
        self._steps[step] = now_s + min(pause_s / 2, RETRY_MAX_S), pause_s


@dataclass
class Plan:
    """The steps to expect. `obstacle` is what will remain wrong after them, or ""."""

    steps: list[Step] = field(default_factory=list)
    losses: list[Loss] = field(default_factory=list)
    warnings: Collection[str] = ()
    obstacle: str = ""


class _Worker(ABC):
    """Reads a cluster and takes steps. It passes each change to `report` before making it.

    What it remembers only makes it more patient or more careful. A new one can continue at any point.
    """

    def __init__(
        self, spec: ClusterSpec, access: Access, report: Callable[[str], None], *, allowed: Collection[Risk] = ()
    ) -> None:
        self._spec = spec
        self._allowed = allowed
        self._access = access
        self._report = report
        self._backoff, self._failure = Backoff(), ""
        self._logins: list[Access] = []
        self._seeds: list[Address] = []

    def _add_password(self, password: str | None) -> None:
        if password:
            self._logins = [*dict.fromkeys([replace(self._access, password=password), *self._logins])][:LOGINS_MAX]

    @contextmanager
    def _observe(self, seeds: Collection[Address] = ()) -> Iterator[Observation]:
        anonymous = replace(self._access, username=DEFAULT_USER, password=None)
        logins = [*dict.fromkeys([*self._logins, self._access, anonymous])]
        with Observation(self._spec, logins, [*self._seeds, *seeds]) as cluster:
            self._require_own_cluster(cluster)
            if cluster.state.owners:
                self._seeds = [node.address for node in cluster.state.nodes if node.is_member and node.address]
            yield cluster

    @abstractmethod
    def _require_own_cluster(self, cluster: Observation) -> None:
        """Raise OperatorError unless these are the nodes to work on."""

    def _advance(self, cluster: Observation, state: ClusterState) -> bool:
        """Take one step, or return False if none is left. Raise OperatorError if it has to wait, or fails."""
        if (step := choose_step(self._spec, state)) is None:
            if problem := describe_unready([*cluster.topology.members.values()]):
                raise ClusterUnready(problem)
            return False
        if not (delay := self._try_step(cluster, step)):
            return True
        if not isinstance(step, Join):
            raise ClusterUnready(delay)
        members = tuple(node for node in state.nodes if node.is_member)  # Meanwhile, do without the others.
        return self._advance(cluster, replace(state, nodes=members, silent=(delay, *state.silent)))

    def _try_step(self, cluster: Observation, step: Step) -> str:
        """Run a step and return "", or return why it is not due yet. Raise LossRefused if it lacks a flag."""
        # The plan's check is not enough. 1. A file adds X, which is down. 2. X starts, and saves nothing.
        require_allowed(step.list_losses(cluster, cluster.state, {}), self._allowed)
        lines = (step.first_part() if isinstance(step, MoveSlots) else step).describe()
        key = step if isinstance(step, MoveSlots) else tuple(lines)  # A node gets a new ID each time that it is reset.
        if not self._backoff.try_start(key, time.monotonic()):
            return self._failure or f"pausing before the next attempt to {lines[-1]}"
        self._failure = ""
        for line in lines:
            self._report(line)
        try:
            step.run(cluster)
        except OperatorError as error:
            self._failure = str(error)
            self._backoff.on_failed(key, time.monotonic())
            raise
        return ""


class Runner(_Worker):
    """Makes a cluster match a spec. A spec with a name first becomes the cluster's desired state."""

    def __init__(
        self,
        spec: ClusterSpec,
        access: Access,
        report: Callable[[str], None],
        *,
        may_create: bool = False,
        allowed: Collection[Risk] = (),
    ) -> None:
        super().__init__(spec, access, report, allowed=allowed)
        self._may_create = may_create
        self._explained = ""
        self._member_ids: set[str] = set()
        self._is_stored = False
        self._reviewed_entries: dict[str, str] | None = None
        """The catalog that the plan has been compared with."""
        self._add_password(find_password(spec.entries, access.username))

    def _require_own_cluster(self, cluster: Observation) -> None:
        members = {node.id for node in cluster.state.nodes if node.is_member}
        if members and self._member_ids and self._member_ids.isdisjoint(members):
            raise ClusterUnready("no member of the cluster answers")
        require_identity(self._spec, cluster, may_create=self._may_create)
        if cluster.state.owners:
            self._member_ids = members

    def _add_defaults(self, cluster: Observation) -> None:
        if not cluster.state.owners:
            nodes = sorted(cluster.nodes.values(), key=lambda node: node is not cluster.reference)
            self._spec = replace(self._spec, defaults=choose_defaults(self._spec, nodes))

    def _plan_store(self, cluster: Observation) -> StoreSpec | None:
        """Return the change of the catalog that is still needed. Raise PlanError if another run has made one."""
        spec, catalog = self._spec, cluster.state.catalog
        if not spec.name:
            return None
        require_authority(spec, cluster.state)
        if self._is_stored:
            if catalog.get(SPEC) != spec.encode():
                raise PlanError("another `apply` has replaced the desired state, so this one stops")
            return None
        step = plan_store(spec, cluster, self._allowed)
        if step and self._may_create and cluster.state.owners:  # A new cluster gets its slots after its entries.
            raise PlanError(f"'{spec.name}' exists, and differs from the file. To change it, omit --create.")
        entries = {name: value for name, value in catalog.items() if name != REBALANCING}
        if step and self._reviewed_entries not in (None, entries):
            raise PlanError("the catalog has changed since the plan was made. Run `apply` again to see a new plan.")
        self._reviewed_entries, self._is_stored = entries, step is None
        return step

    def preview(self, wait_s: float) -> Plan:
        """Return the plan without changing anything.

        Raises:
            OperatorError: If the spec cannot be applied, or no step becomes possible within `wait_s`.
        """
        deadline_s = time.monotonic() + wait_s
        while True:
            plan = Plan()
            try:
                with self._observe() as cluster:
                    self._fill_plan(plan, cluster)
                return plan
            except PlanError:
                raise
            except OperatorError as error:
                if plan.steps:
                    return replace(plan, obstacle=str(error))
                if time.monotonic() >= deadline_s:
                    raise
                self._explain_wait(error, deadline_s - wait_s)
            time.sleep(POLL_S)

    def _fill_plan(self, plan: Plan, cluster: Observation) -> None:
        state = cluster.state
        self._add_defaults(cluster)
        if not state.silent:
            voters = [node.location for node in state.nodes if node.is_listed and node.is_up]
            plan.warnings = [*map(str, examine_voter_placement(voters))]
        if store := self._plan_store(cluster):
            plan.steps, plan.losses, state = [store], [*store.losses], store.predict(state)
        changes = store.changes if store else {}
        for step in plan_steps(self._spec, state):
            if isinstance(step, MoveSlots) and "maxmemory" not in changes:
                step.require_capacity(cluster.topology)
            plan.losses = [*dict.fromkeys([*plan.losses, *step.list_losses(cluster, state, changes)])]
            plan.steps.append(step)
            state = step.predict(state)

    def _explain_wait(self, error: OperatorError, since_s: float) -> None:
        if time.monotonic() - since_s > QUIET_S and str(error) != self._explained:
            self._explained = str(error)
            self._report(f"waiting: {error}")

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
                    self._add_defaults(cluster)
                    if not (self._store(cluster) or self._advance(cluster, cluster.state)):
                        return
                progress_s = busy_s = time.monotonic()
            except OperatorError as error:
                if isinstance(error, PlanError) or time.monotonic() - busy_s >= timeout_s:
                    raise
                self._explain_wait(error, progress_s)
                # Reading a large cluster takes CPU time that its nodes may need in order to get ready.
                time.sleep(min(max(POLL_S, time.monotonic() - started_s), WATCH_POLL_S))

    def _store(self, cluster: Observation) -> bool:
        """Change the catalog, or return False if it has the spec already."""
        if (step := self._plan_store(cluster)) is None:
            return False
        if delay := self._try_step(cluster, step):
            raise ClusterUnready(delay)
        self._reviewed_entries, self._is_stored = None, not step.is_partial
        return True


class Watcher(_Worker):
    """Repairs a cluster towards its stored state. It never forms a cluster, and never changes that state.

    If `load` raises PlanError after its first call, its previous result stays in force.
    """

    def __init__(
        self, load: Callable[[], Contact], access: Access, report: Callable[[str], None], *, max_bytes_per_s: int = 0
    ) -> None:
        self._load = load
        self._contact = load()
        self._settling = _Settling()
        unknown = ClusterSpec(shards=0, replicas=0, nodes=self._contact.nodes, max_bytes_per_s=max_bytes_per_s)
        super().__init__(unknown, access, report)

    def watch(self) -> Iterator[str]:
        """Keep repairing, and yield the status after each attempt, or "" after a change."""
        while True:
            problem = ""
            try:
                self._contact = self._load()
            except PlanError as error:
                problem = f"{error}\n"
            try:
                status = "" if self._repair() else problem + MATCHES
            except OperatorError as error:
                status = f"{problem}waiting: {error}"
            yield status
            time.sleep(WATCH_POLL_S if status else POLL_S)

    def _require_own_cluster(self, cluster: Observation) -> None:
        name, state = self._spec.name, cluster.state
        if not (cluster.reference and cluster.reference.cluster_name == name and state.owners):
            reason = state.silent[0] if state.silent else "Run `apply` once without --watch"
            raise ClusterUnready(f"no member of the cluster '{name}' answers. {reason}")

    def _repair(self) -> bool:
        self._add_password(self._contact.password)
        self._spec = replace(self._spec, name=self._contact.name)
        with self._observe(self._contact.nodes) as cluster:
            state = cluster.state
            if (stored := ClusterSpec.find_stored(state.catalog)) is None:
                require_authority(self._spec, state)  # Without a majority, the catalog has not been read.
                raise ClusterUnready("the cluster has no desired state. Run `apply` once without --watch")
            if stored.encode() != self._spec.encode():
                self._spec = replace(stored, max_bytes_per_s=self._spec.max_bytes_per_s)
                self._backoff, self._failure, self._settling = Backoff(), "", _Settling()
                return True  # Other nodes may be listed now, so the cluster has to be read again.
            if not self._settling.is_over(state, time.monotonic()) and choose_step(self._spec, state):
                raise ClusterUnready("the nodes or the desired state have just changed")
            return self._advance(cluster, self._exclude_unfit(cluster, state))

    def _exclude_unfit(self, cluster: Observation, state: ClusterState) -> ClusterState:
        """Return the state without the replicas that would need a flag, so that they hold up no other repair."""
        step = choose_step(self._spec, state)
        for node, primary in step.pairs if isinstance(step, Replicate) else ():
            for loss in Replicate(((node, primary),)).list_losses(cluster, state, {}):
                problem = f"{loss} Only `apply` without --watch takes that flag."
                state = replace(state.changed([node], may_get_keys=False), silent=(problem, *state.silent))
                return self._exclude_unfit(cluster, state)
        return state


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
