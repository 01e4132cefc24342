"""Turn what happens in a simulation into the output lines of a scenario.

Events come from the cores' effects and state changes, never from their logs, so rewording a log line changes no
scenario.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.effects import (
    BecomePrimary,
    BecomeReplica,
    Effect,
    PauseWrites,
    ResumeWrites,
    Send,
)
from pyredis_cluster.gossip.model.member import NEVER
from pyredis_cluster.gossip.model.messages import KIND_NAMES, Evidence, Kind

if TYPE_CHECKING:
    from ..hosts import SimNode

STATE_HOLD_MS = 500.0
"""A `cluster_state` is shown only if it lasts this long, because it flickers during every failover."""

SUSPICIONS, VOTES, REPORTS, MESSAGES = "suspicions", "votes", "reports", "messages"
DETAILS = (SUSPICIONS, VOTES, REPORTS, MESSAGES)
"""The kinds of event that are hidden until `show` enables them."""


CONSEQUENCES = (
    "gives up", "replica of", "replicates from", "FAIL is cleared", "no longer suspected", "discovers", "forgets",
    "resumes writes", "cluster_state",
)  # fmt: skip
"""Events that many nodes have in arbitrary order. They are listed after their causes."""


@dataclass(slots=True)
class Event:
    """Something that happened to a node. Events with the same `what` are merged into one line."""

    at_ms: float
    number: int
    node_name: str
    what: str


@dataclass(slots=True)
class _View:
    """A node's state when it was last observed."""

    primary_id: str = ""
    config_epoch: int = 0
    slots: int = 0
    members: frozenset[str] = frozenset()
    suspected: frozenset[str] = frozenset()
    failed: frozenset[str] = frozenset()
    ok: bool = False
    candidate_epoch: int = 0


@dataclass(slots=True)
class _PendingState:
    """A change of `cluster_state` that is not shown until it has lasted for STATE_HOLD_MS."""

    at_ms: float
    text: str
    ok: bool


@dataclass(slots=True)
class Observer:
    """Collects the events of all nodes. `name` maps a node ID to its letter."""

    name: Callable[[str], str]
    clock: Callable[[], float]
    details: set[str] = field(default_factory=set)
    events: list[Event] = field(default_factory=list)
    _views: dict[str, _View] = field(default_factory=dict)
    _count: int = 0
    _suspecting: dict[str, set[str]] = field(default_factory=dict)
    _suspicions: dict[str, Event] = field(default_factory=dict)
    """The first suspicion of each node, which is shown only if it leads to FAIL."""
    _failing: dict[str, set[str]] = field(default_factory=dict)
    _states: dict[str, _PendingState] = field(default_factory=dict)

    def begin(self, nodes: Iterable[SimNode]) -> None:
        """Take the current state as the baseline."""
        for node in nodes:
            if node.core is not None:
                self._views[node.id] = _view_of(node.core, _View())
        self.events.clear()

    def on_process_died(self, node: SimNode) -> None:
        """Forget the state of a node whose process has died."""
        self._views.pop(node.id, None)
        self._states.pop(node.id, None)
        for observers in (*self._suspecting.values(), *self._failing.values()):
            observers.discard(node.id)

    def add_event(self, node: SimNode, what: str) -> None:
        """Add an event that the node's effects do not show."""
        self._add(node.id, what)

    def observe(self, node: SimNode, effects: Sequence[Effect]) -> None:
        """Derive events from the state of `node` and the effects that it is about to apply."""
        core = node.core
        assert core is not None
        old = self._views.get(node.id)
        if old is None:
            old = _view_of(core, _View())
            old.failed = old.suspected = frozenset()
        new = self._views[node.id] = _view_of(core, old)
        self._observe_failures(core, old, new)
        self._observe_members(core, old, new)
        self._observe_role(core, old, new, effects)
        self._observe_state(core, old, new)
        for effect in effects:
            if isinstance(effect, Send):
                self._observe_message(core, new, effect)
            elif isinstance(effect, PauseWrites):
                self._add(node.id, "pauses writes for a manual failover")
            elif isinstance(effect, ResumeWrites):
                self._add(node.id, "resumes writes")

    def take(self) -> list[Event]:
        """Return the events since the last call, in order. A failed state is withheld until it has lasted."""
        now_ms = self.clock()
        for node_id, pending in list(self._states.items()):
            has_lasted = now_ms - pending.at_ms >= STATE_HOLD_MS
            if has_lasted:
                self.events.append(self._event(pending.at_ms, node_id, pending.text))
            if has_lasted or pending.ok:
                del self._states[node_id]
        taken, self.events = sorted(self.events, key=lambda event: (event.at_ms, event.number)), []
        return taken

    def _event(self, at_ms: float, node_id: str, what: str) -> Event:
        self._count += 1
        return Event(at_ms, self._count, self.name(node_id), what)

    def _add(self, node_id: str, what: str) -> None:
        self.events.append(self._event(self.clock(), node_id, what))

    def _observe_failures(self, core: ClusterCore, old: _View, new: _View) -> None:
        """Report the first suspicion and FAIL mark of a node, and when the last observer clears them."""
        me = core.myself.id
        for subject in sorted(new.suspected - old.suspected):
            if not self._suspecting.setdefault(subject, set()):
                refused = core.nodes[subject].refused_at_ms != NEVER
                what = f"suspected, {'refused' if refused else 'no answer'}"
                self._suspicions[subject] = self._event(self.clock(), subject, what)
                if SUSPICIONS in self.details:
                    self.events.append(self._suspicions.pop(subject))
            self._suspecting[subject].add(me)
        for subject in sorted(new.failed - old.failed):
            if not self._failing.setdefault(subject, set()):
                if subject in self._suspicions:
                    self.events.append(self._suspicions.pop(subject))
                self._add(subject, "FAIL")
            self._failing[subject].add(me)
        for subject in sorted(old.failed - new.failed):
            self._failing.setdefault(subject, set()).discard(me)
            if not self._failing[subject] and subject in new.members:
                self._add(subject, "FAIL is cleared")
        for subject in sorted(old.suspected - new.suspected):
            self._suspecting.setdefault(subject, set()).discard(me)
            if subject in old.failed or self._suspecting[subject] or self._failing.get(subject):
                continue
            if SUSPICIONS in self.details and subject in new.members:
                self._add(subject, "no longer suspected")

    def _observe_members(self, core: ClusterCore, old: _View, new: _View) -> None:
        for what, others in (("discovers", new.members - old.members), ("forgets", old.members - new.members)):
            if others:
                self._add(core.myself.id, f"{what} {','.join(sorted(map(self.name, others)))}")

    def _observe_role(self, core: ClusterCore, old: _View, new: _View, effects: Sequence[Effect]) -> None:
        me = core.myself.id
        promoted = next((effect for effect in effects if isinstance(effect, BecomePrimary)), None)
        epoch = f"configEpoch {new.config_epoch}"
        if promoted is not None and promoted.replaces:
            slots = slots_text(new.slots)
            self._add(me, f"primary of {slots} with {epoch}, replacing {self.name(promoted.replaces)}")
        elif old.primary_id != new.primary_id:
            self._add(me, f"replica of {self.name(new.primary_id)}" if new.primary_id else "primary without slots")
        elif not new.primary_id:
            gained, given_up = new.slots & ~old.slots, old.slots & ~new.slots
            if gained:
                self._add(me, f"claims {slots_text(gained)} with {epoch}")
            elif new.config_epoch != old.config_epoch:
                self._add(me, f"takes {epoch}")
            if given_up:
                self._add(me, f"gives up {slots_text(given_up)}")
        elif any(isinstance(effect, BecomeReplica) for effect in effects):
            self._add(me, f"replicates from {self.name(new.primary_id)}")

    def _observe_state(self, core: ClusterCore, old: _View, new: _View) -> None:
        if new.ok == old.ok:
            return
        pending = self._states.get(core.myself.id)
        if pending is not None and pending.ok != new.ok:
            has_lasted = self.clock() - pending.at_ms >= STATE_HOLD_MS
            del self._states[core.myself.id]
            if not has_lasted:
                return
            self.events.append(self._event(pending.at_ms, core.myself.id, pending.text))
        text = "cluster_state ok" if new.ok else f"cluster_state fail: {core.health.reason}"
        self._states[core.myself.id] = _PendingState(self.clock(), text, new.ok)

    def _observe_message(self, core: ClusterCore, view: _View, send: Send) -> None:
        me, message = core.myself.id, send.message
        to = self.name(_node_at(core, send.address))
        kind, body = message.kind, message.body
        if MESSAGES in self.details:
            self._add(me, f"sends {KIND_NAMES[Kind(kind)]} to {to}")
        if kind == Kind.AUTH_REQUEST and body[0] > view.candidate_epoch:
            view.candidate_epoch = body[0]
            self._add(me, f"asks for votes in epoch {body[0]}")
        elif kind == Kind.MF_START:
            self._add(me, f"asks {to} to pause writes")
        elif VOTES in self.details and kind == Kind.AUTH_ACK:
            self._add(me, f"votes for {to} in epoch {body[0]}")
        elif VOTES in self.details and kind == Kind.AUTH_NACK:
            self._add(me, f"refuses {to} its vote in epoch {body[0]}")
        elif REPORTS in self.details and kind == Kind.REPORT:
            self._observe_report(me, body)

    def _observe_report(self, me: str, body: tuple[Any, ...]) -> None:
        evidence = {Evidence.CLEAR: "back", Evidence.SILENT: "silent", Evidence.REFUSED: "refusing"}
        self._add(me, f"reports {self.name(body[0].hex())} as {evidence[Evidence(body[2])]}")


def _view_of(core: ClusterCore, old: _View) -> _View:
    record = core.myself.record
    others = [node for node in core.nodes.values() if node is not core.myself]
    return _View(
        record.primary_id,
        record.config_epoch,
        record.slots,
        frozenset(node.id for node in others),
        frozenset(node.id for node in others if node.suspected),
        frozenset(core.failed),
        core.health.ok,
        old.candidate_epoch,
    )


def _node_at(core: ClusterCore, address: tuple[str, int]) -> str:
    return next((node.id for node in core.nodes.values() if node.address == address), "")


def slots_text(slots: int) -> str:
    """Format a slot set as "0-99,200" or "no slots"."""
    spans = (str(first) if first == last else f"{first}-{last}" for first, last in slot_set.ranges(slots))
    return ",".join(spans) or "no slots"


def render(events: Iterable[Event], start_ms: float, order: Sequence[str], *, exact: bool) -> list[str]:
    """Format events as lines such as "<1s  d,e: replica of a".

    Equal events are merged, with their nodes sorted by `order`. Times are coarse upper bounds, so that tuning the
    protocol does not change them, or milliseconds with `exact`.
    """
    joined: dict[str, dict[str, float]] = {}
    for event in events:
        joined.setdefault(event.what, {}).setdefault(event.node_name, event.at_ms)
    rows: list[tuple[float, int, str]] = []
    for what, first_at_ms in joined.items():
        names = sorted(first_at_ms, key=order.index)
        last_ms = max(first_at_ms.values()) - start_ms
        rank = next((rank for rank, text in enumerate(CONSEQUENCES, 1) if what.startswith(text)), 0)
        line = f"{','.join(names)}: {what}"
        rows.append((last_ms, 0, line) if exact else (_bound_ms(last_ms), rank, line))
    rows.sort(key=lambda row: (row[0], row[1], row[2] if row[1] else ""))
    width = 8 if exact else 5
    return [f"{_time_text(at_ms, exact=exact):<{width}} {text}" for at_ms, _, text in rows]


BOUNDS_MS = (1000, 3000, 10_000, 30_000)


def _bound_ms(elapsed_ms: float) -> float:
    return next((bound for bound in BOUNDS_MS if elapsed_ms < bound), float("inf"))


def _time_text(at_ms: float, *, exact: bool) -> str:
    if exact:
        return f"{at_ms:.0f}ms"
    if at_ms == float("inf"):
        return "later"
    return f"<{at_ms / 1000:.0f}s"
