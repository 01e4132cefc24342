"""Put the current data on disk on request, in the file that a restart would load."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from ..protocol.errors import CommandError
from .aof.manager import AppendOnlyFile
from .fork import Child
from .snapshots import Persistence

CHECKPOINT_TIMEOUT_MS: Final = 1_800_000
"""The longest wait for a checkpoint, which may take another child's snapshot and then its own."""

NOT_SAVED: Final = CommandError("The target cannot save the imported keys. Check its disk and its log", "MISCONF")


@dataclass(eq=False)
class Checkpoint:
    """A request to save all earlier writes. `is_saved` is None until it has succeeded or failed."""

    is_saved: bool | None = None


class Checkpoints:
    """Syncs the AOF, or else saves an RDB file in the background, and then calls `on_end`."""

    def __init__(self, persistence: Persistence, append_only: AppendOnlyFile, on_end: Callable[[], None]) -> None:
        self._persistence = persistence
        self._append_only = append_only
        self._context = persistence.context
        self._on_end = on_end
        self._waiting: list[Checkpoint] = []
        self._child: Child | None = None

    def request(self) -> Checkpoint:
        """Return a checkpoint, which may have ended already. In that case `on_end` is not called."""
        self._waiting = self._waiting or [Checkpoint()]
        checkpoint = self._waiting[0]
        self.start_waiting()
        return checkpoint

    def start_waiting(self) -> None:
        """Start the requested checkpoints, unless a child or a transaction is in the way."""
        checkpoints = self._waiting
        if not checkpoints or self._append_only.is_waiting or self._context.journal.held is not None:
            return
        if self._append_only.is_on:
            self._waiting = []
            _finish(checkpoints, is_saved=self._append_only.sync())
        elif self._persistence.can_fork:
            self._waiting = []
            try:
                self._persistence.bgsave(partial(self._on_child_exit, checkpoints))
                self._child = self._persistence.child
            except OSError:
                _finish(checkpoints, is_saved=False)

    def _on_child_exit(self, checkpoints: list[Checkpoint], is_saved: bool) -> None:
        if self._child is not None and self._child.killed:  # This node has cancelled it, as FLUSHALL does.
            self._waiting += checkpoints
        else:
            _finish(checkpoints, is_saved=is_saved)
            self._on_end()


def _finish(checkpoints: list[Checkpoint], *, is_saved: bool) -> None:
    for checkpoint in checkpoints:
        checkpoint.is_saved = is_saved
