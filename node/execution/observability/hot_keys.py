"""HOTKEYS: find the keys that use the most CPU time and network traffic (Redis 8.6: hotkeys.c).

A session uses bounded memory. There is no overhead while none is active.
"""

from collections.abc import Collection
from dataclasses import dataclass
from random import Random
from resource import RUSAGE_SELF

from ...host.clock import Clock
from ...host.system import HOST
from ...networking.traffic import request_bytes
from ..client import CLIENT_SCRIPT, Client
from ..command import Command
from .heavy_hitters import HeavyHitters

ENTRIES_PER_KEY = 32
"""The number of keys tracked per reported key, which keeps the top results accurate."""

KEY_MAX_BYTES = 4096
"""Longer keys are not tracked."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The options of HOTKEYS START.

    A `duration_ms` of 0 runs until STOP. `slots` is None for all slots. One in `sample_ratio` commands is sampled.
    """

    cpu: bool
    net: bool
    count: int = 10
    duration_ms: int = 0
    sample_ratio: int = 1
    slots: Collection[int] | None = None


@dataclass(slots=True)
class Totals:
    """The CPU time and network traffic of a group of commands."""

    cpu_ns: int = 0
    net_bytes: int = 0

    def add(self, cpu_ns: int, net_bytes: int) -> None:
        self.cpu_ns += cpu_ns
        self.net_bytes += net_bytes


class HotKeys:
    """A HOTKEYS session. It observes commands while `active` and keeps its results afterwards."""

    def __init__(self, plan: Plan, clock: Clock, rng: Random) -> None:
        self.plan = plan
        self._clock = clock
        self._rng = rng
        self.started = clock.instant()
        self.active = True
        self._ended_ms = 0
        self._start_cpu_s = self._cpu_times_s()
        self._end_cpu_s = (0.0, 0.0)
        self.by_cpu = HeavyHitters(plan.count * ENTRIES_PER_KEY)
        self.by_net = HeavyHitters(plan.count * ENTRIES_PER_KEY)
        self.all = Totals()
        self.selected = Totals()
        self.sampled = Totals()
        self._resumed: Client | None = None

    @staticmethod
    def _cpu_times_s() -> tuple[float, float]:
        used = HOST.getrusage(RUSAGE_SELF)
        return used.ru_utime, used.ru_stime

    @property
    def duration_ms(self) -> int:
        """How long the session has run."""
        return (self._clock.monotonic_ms if self.active else self._ended_ms) - self.started.monotonic_ms

    @property
    def is_due(self) -> bool:
        """Whether the session is active and has reached its duration."""
        return self.active and 0 < self.plan.duration_ms <= self.duration_ms

    @property
    def used_ms(self) -> tuple[int, int]:
        """The process's user and system CPU time during the session."""
        now = self._cpu_times_s() if self.active else self._end_cpu_s
        user, system = (int((after - before) * 1000) for after, before in zip(now, self._start_cpu_s, strict=True))
        return user, system

    def stop(self) -> None:
        """End the session."""
        self._ended_ms, self._end_cpu_s = self._clock.monotonic_ms, self._cpu_times_s()
        self.active = False

    def before_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Note whether this is a blocked command running again, so that its request is counted only once."""
        self._resumed = client if client.blocked is not None else None

    def after_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """Charge a command to its keys. Commands in a transaction count individually; a script counts as one."""
        keys = [args[at] for at in command.key_positions(args)]
        if not keys or client.flags & CLIENT_SCRIPT:
            return
        net_bytes = len(reply) + (0 if client is self._resumed else request_bytes(args))
        self.all.add(took_ns, net_bytes)
        plan = self.plan
        if plan.slots is not None and client.db.slot_of(keys[0]) not in plan.slots:
            return
        self.selected.add(took_ns, net_bytes)
        if plan.sample_ratio > 1 and self._rng.randrange(plan.sample_ratio):
            return
        self.sampled.add(took_ns, net_bytes)
        for key in keys:
            if len(key) <= KEY_MAX_BYTES:
                if plan.cpu:
                    self.by_cpu.add(key, took_ns // len(keys))
                if plan.net:
                    self.by_net.add(key, net_bytes // len(keys))
