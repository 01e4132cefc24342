"""Match the application's requests against rules, and inject their faults. Each request gets a thread."""

import threading
import time
from collections import deque
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from math import inf
from typing import NamedTuple

from pyredis_cluster.node.protocol.arguments.glob import matches

from ...admin.plan import Address
from ...admin.waiting import READY_TIMEOUT_S
from ...errors import OperatorError
from ...local.processes import has_connection
from .kinds import FAULTS, HANDSHAKE_FAULT, Condition, Hit
from .link import Link, Request
from .servers import Group, Servers, Survey

STEPS_MAX = 10_000
"""A recording ignores the requests after this many."""


@dataclass(frozen=True)
class Rule:
    """Which requests get a fault. See `LocalCluster.inject` for most attributes.

    Attributes:
        label: How to refer to the rule if no request gets its fault, or "" if that is no mistake.
        node: If set, the rule is for the commands that run there. Otherwise it is for those that arrive anywhere.
        error: A message and a code to fail the command with, instead of a fault from `FAULTS`.
    """

    fault: str = ""
    label: str = ""
    command: str | None = None
    key: bytes | None = None
    client: bytes | None = None
    occurrence: int = 1
    count: float = 1
    hold_s: float = inf
    yields_to_client: bool = False
    node: Address | None = None
    error: tuple[str, str] | None = None

    def selects(self, request: Request) -> bool:
        if self.node is None:
            is_here, is_default = request.route != "forwarded", request.is_handshake == (self.fault == HANDSHAKE_FAULT)
        else:
            is_here, is_default = (
                request.route != "gateway" and request.link.address == self.node,
                request.is_data_command,
            )
        return (
            is_here
            and (self.command in (request.command, request.command.partition("|")[0]) if self.command else is_default)
            and (self.key is None or any(matches(self.key, key) for key in request.keys))
            and (self.client is None or matches(self.client, request.client_name))
        )


class Step(NamedTuple):
    """A recorded request. `faults` has those that are possible there, and whether each is worth trying unasked."""

    time_ns: int
    command: str
    text: str
    is_handshake: bool
    faults: dict[str, bool]


@dataclass(eq=False)
class _Progress:
    """What a rule has done so far."""

    rule: Rule
    selected: int = 0
    used: int = 0
    hits: deque[str] = field(default_factory=lambda: deque(maxlen=STEPS_MAX))
    busy: set[Request] = field(default_factory=set)
    in_place: threading.Event = field(default_factory=threading.Event)
    released: threading.Event = field(default_factory=threading.Event)
    undo: ExitStack = field(default_factory=ExitStack)
    failure: Exception | None = None

    @property
    def wants_more(self) -> bool:
        return self.used < self.rule.count and not self.released.is_set()


@dataclass
class _Recording:
    faults: list[str]
    survey: Survey | None
    steps: list[Step] = field(default_factory=list)


def _holds(condition: Condition, request: Request, servers: Servers) -> bool:
    try:
        return bool(condition(request, servers))
    except OperatorError:  # The test has stopped or blocked a server.
        return False


def _list_faults(names: list[str], request: Request, survey: Survey) -> dict[str, bool]:
    """Return `Step.faults`."""
    holds = cache(lambda condition: _holds(condition, request, survey))
    possible = [FAULTS[name] for name in names if Rule(name).selects(request) and holds(FAULTS[name].is_possible)]
    survey.on_request(request)
    return {fault.name: holds(fault.is_worthwhile) for fault in possible}


class Injector:
    """The rules of one fixture. It intercepts requests only while there is a rule or a recording."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._servers = Servers(group)
        self._changed = threading.Condition()
        """Guards the rules' progress and the recording."""
        self._links_lock = threading.Lock()
        self._links: dict[Address, Link] = {}
        self._ids = count()
        self._rules: dict[int, _Progress] = {}
        self._recording: _Recording | None = None

    # Rules

    def add(self, rule: Rule) -> int:
        """Start applying a rule, and return its ID."""
        with self._changed:
            self._rules[rule_id := next(self._ids)] = _Progress(rule)
        self.update_links()
        return rule_id

    def list_hits(self, rule_id: int) -> list[str]:
        """Return the latest requests that have got a rule's fault."""
        return [*self._find(rule_id).hits]

    def wait(self, rule_id: int, timeout_s: float) -> bool:
        """Return whether a rule's fault has happened within the timeout."""
        return self._find(rule_id).in_place.wait(timeout_s)

    def release(self, rule_id: int) -> None:
        """Stop applying a rule and end its effects. Raise OperatorError if its fault could not be injected."""
        if (progress := self._rules.get(rule_id)) is None:
            return
        self.update_links()  # A frozen node would not answer.
        try:
            with progress.undo, self._changed:
                progress.released.set()
                if not self._changed.wait_for(lambda: not progress.busy, 2 * READY_TIMEOUT_S):
                    raise OperatorError(f"the fault {progress.rule.fault!r} does not end")
                failure, progress.failure = progress.failure, None
        finally:
            self.update_links()
        if failure is not None:
            raise OperatorError(f"could not inject the fault {progress.rule.fault!r}: {failure!r}")

    def remove_from_node(self, node: Address, *commands: str | None) -> None:
        """Forget a node's rules for these commands, or all of its rules."""
        for rule_id, progress in [*self._rules.items()]:
            if progress.rule.node == node and (not commands or progress.rule.command in commands):
                self.release(rule_id)
                self._rules.pop(rule_id, None)

    def remove_unused(self) -> list[str]:
        """Forget the labelled rules that have not had an effect, and return their labels."""
        labels = []
        for rule_id, progress in [*self._rules.items()]:
            if progress.rule.label and (progress.failure or not progress.used):
                self.release(rule_id)
                labels.append(self._rules.pop(rule_id).rule.label)
        return labels

    def reset(self) -> bool:
        """Forget everything, and return as `Servers.reset` does. Held requests never run."""
        self.stop_recording()
        for rule_id, progress in [*self._rules.items()]:
            for request in [*progress.busy]:
                if request.state != "finished":
                    request.close()
            with suppress(OperatorError):
                self.release(rule_id)
        self._rules.clear()
        return self._servers.reset()

    def _find(self, rule_id: int) -> _Progress:
        if rule_id not in self._rules:
            raise OperatorError("this fault has been removed, for example by `reset`")
        return self._rules[rule_id]

    # Recording

    def start_recording(self, faults: list[str]) -> None:
        """Record the application's requests, and which of these faults are possible at each."""
        self._recording = _Recording(faults, Survey(self._group) if faults else None)
        self.update_links()

    def stop_recording(self) -> list[Step] | None:
        """Return the recorded requests, or None if `reset` has ended the recording."""
        with self._changed:
            recording, self._recording = self._recording, None
        self.update_links()
        if recording is not None and recording.survey is not None:
            recording.survey.close()
        return recording.steps if recording else None

    # Requests

    def update_links(self) -> None:
        """Intercept exactly the running processes that need it."""
        with self._links_lock:
            nodes = {each.rule.node for each in [*self._rules.values()] if each.busy or not each.released.is_set()}
            wanted = self._group.list_servers() if nodes or self._recording else []
            if None not in nodes and not self._recording:
                wanted = [each for each in wanted if each in nodes]
            wanted += [each for each in self._group.list_sentinels() if each in nodes] if nodes - {None} else []
            for address, link in [*self._links.items()]:
                if address not in wanted or not link.is_open:
                    self._links.pop(address).close()
            for address in wanted:
                if address not in self._links:
                    self._links[address] = Link(address, self._servers.call, self._start_thread)

    def _start_thread(self, request: Request) -> None:
        threading.Thread(target=self._handle, args=[request], daemon=True).start()

    def _handle(self, request: Request) -> None:
        try:
            if self._is_internal(request):
                request.ignore_connection()
            elif (request.link.address, request.route) in self._servers.unreachable:
                request.close()
            else:
                self._record(request)
                for progress in self._select(request):
                    self._inject(progress, request)
        finally:
            request.finish()

    def _is_internal(self, request: Request) -> bool:
        """Go by the sending process, because a replica, a Sentinel and an application may all begin with PING."""
        link, (host, _, port) = request.link, request.peer.rpartition(":")
        if request.route != "direct" or request.client_id in link.application_ids:
            return False
        if has_connection(self._group.list_pids(), (host, int(port)), (link.address.host, link.address.port)):
            return True
        link.application_ids.add(request.client_id)
        return False

    def _record(self, request: Request) -> None:
        recording, time_ns = self._recording, time.monotonic_ns()
        if recording is None or request.route == "forwarded" or len(recording.steps) >= STEPS_MAX:
            return
        faults = _list_faults(recording.faults, request, recording.survey) if recording.survey else {}
        recording.steps.append(Step(time_ns, request.command, str(request), request.is_handshake, faults))

    def _select(self, request: Request) -> list[_Progress]:
        """Count a request, and return the rules that have reached their occurrence."""
        with self._changed:
            selecting = [each for each in [*self._rules.values()] if each.rule.selects(request)]
            for progress in selecting:
                progress.selected += 1
            return [each for each in selecting if each.selected >= each.rule.occurrence and each.wants_more]

    def _inject(self, progress: _Progress, request: Request) -> None:
        rule = progress.rule
        if request.state != "stopped" or (
            rule.fault and not _holds(FAULTS[rule.fault].is_possible, request, self._servers)
        ):
            return
        with self._changed:
            if not progress.wants_more:
                return
            progress.used += 1
            progress.hits.append(str(request))
            progress.busy.add(request)
        hit = Hit(
            request,
            self._servers,
            released=progress.released,
            undo=progress.undo,
            hold_s=rule.hold_s,
            yields_to_client=rule.yields_to_client,
            on_holding=progress.in_place.set,
        )
        try:
            if rule.fault:
                FAULTS[rule.fault].inject(hit)
            elif (status := hit.run(rule.error)) and status.has_unused_error:  # A redirect came first, for example.
                with self._changed:
                    progress.used -= 1
        except Exception as error:
            progress.failure = error
        if progress.released.is_set():
            request.finish()  # before `release` returns
        with self._changed:
            progress.in_place.set()
            progress.busy.remove(request)
            self._changed.notify_all()
