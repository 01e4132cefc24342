"""Give inputs to a `ClusterCore`, and pass its effects, in order, to the components that carry them out.

The core gets its inputs in the Trio thread, and never during a script or a write, so that no role change or slot
handoff can interrupt one.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import effects
from pyredis_cluster.gossip.model.errors import ClusterError, StaleEpoch

from ..findings.reports import SLOW_FSYNC_MS
from ..host.logging import VERBOSE
from ..host.system import HOST
from ..networking.reactor import Reactor
from ..protocol.errors import CommandError
from ..scripting.scripting import Scripting
from .critical import CORE_INPUT, CORE_SECTION
from .event_log import EventLog
from .nodes_file import NodesFile

log = logging.getLogger("pyredis")

STALE_EPOCH = "STALEEPOCH"
"""The error code for a claim under an epoch that is no longer the highest. The source can retry with a later one."""
_LEVELS = {"verbose": VERBOSE, "notice": logging.INFO, "warning": logging.WARNING}


class CoreDriver:
    """The way to change the core. It saves nodes.conf and writes the log, and components `handle` the other effects.

    Attributes:
        before_effects: Called with each batch of effects, before one of them can let a command run.
        after_effects: Called once no effect is left.
    """

    def __init__(self, core: ClusterCore, file: NodesFile, reactor: Reactor, scripting: Scripting) -> None:
        self.core = core
        self.events = EventLog()
        self.events.add("notice", "Node started.")
        self.before_effects: list[Callable[[list[effects.Effect]], None]] = []
        self.after_effects: list[Callable[[], None]] = []
        self.is_applying = self._has_more_effects = False
        self._file = file
        self._reactor = reactor
        self._scripting = scripting
        self._handlers: dict[type[effects.Effect], list[Callable[[Any], None]]] = {}
        self.handle(effects.Persist, self._persist)
        self.handle(effects.Log, lambda effect: self.report(effect.level, effect.text))

    def handle(self, kind: type[effects.Effect], handler: Callable[[Any], None]) -> None:
        """Subscribe to a kind of effect. An effect without any handler stops the node."""
        self._handlers.setdefault(kind, []).append(handler)

    @staticmethod
    def now_ms() -> float:
        """Return the core's clock, in monotonic milliseconds."""
        return HOST.monotonic_ns() / 1e6

    @staticmethod
    def wall_ms(core_ms: float) -> int:
        """Convert a timestamp of the core to Unix milliseconds."""
        return int(core_ms + (HOST.unix_ns() - HOST.monotonic_ns()) / 1e6)

    @property
    def can_take_input(self) -> bool:
        """False while a script runs."""
        return self._scripting.running is None

    @contextmanager
    def changing(self, *, defers_effects: bool = False) -> Iterator[ClusterCore]:
        """Yield the core for an input, and then apply its effects. ClusterError is converted to CommandError.

        With `defers_effects`, the caller must have the effects applied.
        """
        try:
            with CORE_INPUT:
                yield self.core
        except ClusterError as error:
            raise CommandError(str(error), STALE_EPOCH if isinstance(error, StaleEpoch) else None) from None
        finally:
            if not defers_effects:
                self.apply_effects()

    def advance(self) -> None:
        """Let the core notice the time."""
        with self.changing() as core:
            core.advance(self.now_ms())

    def apply_effects(self) -> None:
        """Apply the core's pending effects. Call this after each input to the core."""
        if self.is_applying:
            self._has_more_effects = True
            return
        self.is_applying = True
        with CORE_SECTION:
            while True:
                self._has_more_effects = False
                pending = self.core.take_effects()
                for prepare in self.before_effects:
                    prepare(pending)
                for effect in pending:
                    for handler in self._handlers[type(effect)]:
                        handler(effect)
                if not self._has_more_effects:
                    break
            self.is_applying = False
            for callback in self.after_effects:
                callback()

    def apply_effects_soon(self) -> None:
        """Have the core updated after the current command or script."""
        self._reactor.continue_later(self)

    def on_time_slice(self) -> None:
        if self.can_take_input:
            self.advance()

    def report(self, level: str, text: str) -> None:
        """Write to the log and to CLUSTER EVENTS."""
        log.log(_LEVELS[level], "%s", text)
        if level != "verbose":
            self.events.add(level, text)

    def save(self) -> None:
        """Write nodes.conf (CLUSTER SAVECONFIG), or raise OSError."""
        self._save(self.core.dump(), durable=True)

    def _save(self, text: str, *, durable: bool) -> None:
        stats, started_ns = self.core.stats, HOST.monotonic_ns()
        self._file.save(text, durable=durable)
        save_ms = (HOST.monotonic_ns() - started_ns) // 1_000_000
        self.core.clock.record_delay(save_ms)
        was_slow, fsyncs = stats.fsync_ms >= SLOW_FSYNC_MS, 2 if durable else 1
        stats.fsyncs_ms = [*stats.fsyncs_ms[1:], save_ms // fsyncs]
        if stats.fsync_ms >= SLOW_FSYNC_MS and not was_slow:
            self.report("warning", f"The disk is slow: an fsync takes {stats.fsync_ms} ms, which delays failovers.")

    def _persist(self, effect: effects.Persist) -> None:
        try:
            self._save(effect.render(), durable=effect.durable)
        except OSError as error:
            if not effect.is_required:  # To exit would cost the data that this disk cannot save either.
                log.warning(
                    "Cannot update the cluster config file: %s. Check the disk now: this node exits if it cannot "
                    "save a vote or an epoch.",
                    error,
                )
                return
            log.critical("Fatal: can't update cluster config file: %s", error)
            # As in Redis, exit at once rather than act on a vote or an epoch that is not on disk.
            HOST.exit(1)

    def close(self) -> None:
        """Save pending changes, and release nodes.conf."""
        try:
            self.save()
        except OSError as error:
            log.warning("Can't update cluster config file: %s", error)
        self._file.close()
