"""HOTKEYS: which keys take the most processor time and network traffic (Redis 8.6: hotkeys.c).

Law: a session's memory is bounded, whatever keys there are. While none runs, nothing is looked at.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from random import Random
from resource import RUSAGE_SELF, getrusage
from typing import TYPE_CHECKING

from ..dispatch.command import Command
from ..networking.client import CLIENT_SCRIPT, Client
from ..networking.traffic import request_bytes
from .heavy_hitters import HeavyHitters

if TYPE_CHECKING:
    from ..clock import Clock

ENTRIES_PER_KEY = 32
"""So many keys are followed for each that is to be told, so that these are the right ones."""

KEY_MAX_BYTES = 4096
"""Longer keys aren't followed."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What HOTKEYS START asks for. `duration_ms` 0: until STOP; `slots` None: all; one in `sample_ratio` commands."""

    cpu: bool
    net: bool
    count: int = 10
    duration_ms: int = 0
    sample_ratio: int = 1
    slots: Collection[int] | None = None


@dataclass(slots=True)
class Totals:
    """Of some commands: nanoseconds and bytes."""

    cpu_ns: int = 0
    net_bytes: int = 0

    def add(self, cpu_ns: int, net_bytes: int) -> None:
        """add(cpu_ns, net_bytes): one more command."""
        self.cpu_ns += cpu_ns
        self.net_bytes += net_bytes


class HotKeys:
    """One session. An observer of commands while `active`; its results stay."""

    def __init__(self, plan: Plan, clock: Clock, rng: Random) -> None:
        self.plan = plan
        self._clock = clock
        self._rng = rng
        self.started_ms = clock.now_ms
        self.active = True
        self._ended_ms = 0
        self._used_before_s = self._used_s()
        self._used_after_s = (0.0, 0.0)
        self.by_cpu = HeavyHitters(plan.count * ENTRIES_PER_KEY)
        self.by_net = HeavyHitters(plan.count * ENTRIES_PER_KEY)
        self.all = Totals()
        self.selected = Totals()
        self.sampled = Totals()
        self._served: Client | None = None

    @staticmethod
    def _used_s() -> tuple[float, float]:
        used = getrusage(RUSAGE_SELF)
        return used.ru_utime, used.ru_stime

    @property
    def duration_ms(self) -> int:
        """duration_ms -> how long it has run."""
        return (self._clock.now_ms if self.active else self._ended_ms) - self.started_ms

    @property
    def is_due(self) -> bool:
        """Whether its time is over."""
        return self.active and 0 < self.plan.duration_ms <= self.duration_ms

    @property
    def used_ms(self) -> tuple[int, int]:
        """used_ms -> the process's time meanwhile: user's and system's."""
        now = self._used_s() if self.active else self._used_after_s
        user, system = (int((after - before) * 1000) for after, before in zip(now, self._used_before_s, strict=True))
        return user, system

    def stop(self) -> None:
        """stop(): nothing is added any more."""
        self._ended_ms, self._used_after_s = self._clock.now_ms, self._used_s()
        self.active = False

    def began(self, client: Client, command: Command, args: list[bytes]) -> None:
        """A parked command that runs again was sent only once."""
        self._served = client if client.blocked is not None else None

    def ended(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """A transaction's commands count one by one, a script as a whole."""
        keys = [args[at] for at in command.key_positions(args)]
        if not keys or client.flags & CLIENT_SCRIPT:
            return
        net_bytes = len(reply) + (0 if client is self._served else request_bytes(args))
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
