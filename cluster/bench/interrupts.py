"""Stop the benchmark's server processes however the program exits.

Signals are deferred while a process is being started or stopped. Any process that is left is stopped at exit.
"""

from __future__ import annotations

import atexit
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

from ..local import processes
from ..local.processes import ProcessHandle

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Interrupts:
    """Tracks child processes. Call `take_over` once to install the signal handlers."""

    def __init__(self) -> None:
        self._running: set[ProcessHandle] = set()
        self._held = 0
        self._arrived = 0

    def take_over(self) -> None:
        """Make SIGINT raise KeyboardInterrupt, and SIGTERM and SIGHUP SystemExit. Ignored signals stay ignored."""
        for number in SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, self._on_signal)

    def _on_signal(self, number: int, _frame: FrameType | None) -> None:
        if self._held:
            self._arrived = number
        elif number == signal.SIGINT:
            raise KeyboardInterrupt
        else:
            raise SystemExit(128 + number)

    @contextmanager
    def held(self) -> Iterator[None]:
        """Defer signals until the end of the block."""
        self._held += 1
        try:
            yield
        finally:
            self._held -= 1
            if self._arrived and not self._held:
                number, self._arrived = self._arrived, 0
                self._on_signal(number, None)

    def start(self, argv: Sequence[str], log_path: Path) -> ProcessHandle:
        """Start a process that is stopped when this program exits."""
        with self.held():
            process = processes.spawn(argv, log_path)
            self._running.add(process)
        return process

    def stop(self, process: ProcessHandle) -> None:
        """Stop a process and wait for it to exit."""
        with self.held():
            processes.stop([process])
            self._running.discard(process)

    def stop_all(self) -> None:
        """Stop all remaining processes, ignoring signals from now on."""
        self._held += 1
        processes.stop(self._running)
        self._running.clear()


INTERRUPTS = Interrupts()
atexit.register(INTERRUPTS.stop_all)
