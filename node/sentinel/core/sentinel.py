"""The core's entry points.

For each input, a driver calls `advance`, passes the input on, and carries out `take_effects` until there are none.
Whenever `context.is_saved` is false, it tries to save sentinel.conf before it carries out an effect or sends a reply.
"""

import re
from typing import Final

from ...protocol.errors import CommandError
from .context import Context
from .effects import Effect, Event
from .group import Group
from .instances import Vote
from .messages import Address, parse_hello
from .monitor import Monitor
from .settings import GroupSettings

TICK_RANGE_MS: Final = (50, 150)
"""The interval between ticks is random, so that Sentinels rarely stand for election at the same moment."""


class Sentinel:
    """The monitors of all primaries, by name."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.monitors: dict[str, Monitor] = {}
        self.tilts = 0
        self._urgent: list[Monitor] = []
        """The monitors that decide after every input, and not only on a tick."""

    def advance(self, now_ms: int, *, has_saved: bool = False) -> None:
        """Set the time. After a stall, what the Sentinel knows is out of date, so it enters TILT mode."""
        context = self.context
        stall_ms, context.now_ms = now_ms - context.now_ms, now_ms
        if has_saved:  # Every vote is saved, so on a slow disk no failover would get past its election.
            stall_ms -= min((each.group.settings.down_after_ms for each in self.monitors.values()), default=0)
        if stall_ms > context.timing.tilt_trigger_ms:
            context.tilt_since_ms = now_ms
            self.tilts += 1
            context.emit(Event("+tilt", "#tilt mode entered"))
            for monitor in self.monitors.values():
                monitor.failover = None  # Even a rollback could undo the work of a later leader.
                monitor.election.withdraw()
        elif context.tilt_since_ms is not None and now_ms - context.tilt_since_ms >= context.timing.tilt_period_ms:
            context.tilt_since_ms = None
            context.emit(Event("-tilt", "#tilt mode exited"))

    def tick(self) -> int:
        """Do the periodic work, and return the milliseconds until the next tick."""
        for monitor in self.monitors.values():
            monitor.probe()
            if not self.context.is_tilted:
                monitor.decide()
        self._urgent = [monitor for monitor in self.monitors.values() if monitor.is_urgent]
        return self.context.rng.randint(*TICK_RANGE_MS)

    def take_effects(self) -> list[Effect]:
        """React to the latest inputs, and return the effects since the last call."""
        for monitor in () if self.context.is_tilted else self._urgent:
            monitor.decide()
        effects, self.context.effects = self.context.effects, []
        return effects

    def on_hello(self, text: str) -> None:
        """Handle a trusted hello, unless it is malformed, this Sentinel's own or about another primary."""
        if self.context.my_id not in text and (hello := parse_hello(text)) and hello.name in self.monitors:
            self.monitors[hello.name].on_hello(hello)

    def on_resolved(self, host: str, ip: str) -> None:
        if self.context.hosts.learn(host, ip):
            for monitor in self.monitors.values():
                monitor.group.discover_replicas()

    def on_question(self, primary: Address, request: Vote) -> None:
        """Handle IS-MASTER-DOWN-BY-ADDR, which may cast a vote. Save the state, and then reply with `answer`."""
        if request.leader != "*" and (monitor := self._find_monitor(primary)):
            monitor.election.consider(request)

    def answer(self, primary: Address, request: Vote) -> tuple[bool, Vote]:
        """Return whether a primary seems down and, to a candidate, this Sentinel's vote."""
        if (monitor := self._find_monitor(primary)) is None:
            return False, Vote()
        is_down = monitor.group.primary.is_down and not self.context.is_tilted
        return is_down, Vote() if request.leader == "*" else monitor.election.saved_vote

    def _find_monitor(self, primary: Address) -> Monitor | None:
        is_same = self.context.hosts.is_same
        return next((each for each in self.monitors.values() if is_same(each.group.primary.address, primary)), None)

    def add_monitor(self, name: str, address: Address, quorum: int) -> Monitor:
        """Start monitoring a primary, or raise CommandError."""
        if quorum <= 0:
            raise CommandError("Quorum must be 1 or greater.")
        if not address.has_valid_port:
            raise CommandError("Invalid port number.")
        if name in self.monitors:
            raise CommandError("Duplicate master name.")
        if not re.fullmatch(r"[^\x00-\x20,]+", name):
            raise CommandError("A master name must not be empty or contain commas, spaces or control characters.")
        context, timing = self.context, self.context.timing
        settings = GroupSettings(quorum, timing.default_down_after_ms, timing.default_failover_timeout_ms)
        self.monitors[name] = Monitor(context, Group(context, name, address, settings, self.on_hello))
        context.is_saved = False
        return self.monitors[name]

    def remove_monitor(self, monitor: Monitor) -> None:
        monitor.group.notify("-monitor", monitor.group.primary)
        self.monitors.pop(monitor.group.name).reset()
        self._urgent = [each for each in self._urgent if each is not monitor]
