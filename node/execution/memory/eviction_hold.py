"""The rule that keeps an operator's step from evicting keys.

A tool cannot know that its step fits, because other steps and index builds change the memory after it has looked:

1. `reshard` finds that the keys fit. 2. `apply` finds that the target fits into a lower limit. 3. The keys arrive.

So a step that adds data or tightens the limit puts eviction on hold, and the node then behaves as under `noeviction`.
The hold ends once the step is over and the data fits, or when an operator accepts the loss.

A hold that keeps a node over its limit is saved, because a node that rejects writes is likely to be restarted.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import PurePath
from typing import Final

from ...host.files import write_atomically
from ...host.system import HOST
from ..client import Client
from ..context import NodeContext

LIMIT_SETTINGS: Final = frozenset({"maxmemory", "maxmemory-policy"})


class EvictionHold:
    """Whether eviction is on hold. `Eviction` decides when the data fits.

    Args:
        is_settling: Returns whether keys are still being loaded, migrated, purged or indexed.

    Attributes:
        tools: The connections of the tools whose steps are running.
    """

    def __init__(self, context: NodeContext, is_settling: Callable[[], bool]) -> None:
        self.tools: set[Client] = set()
        self._expiry_rule = context.expiry_rule
        self._is_settling = is_settling
        self._marker = PurePath(HOST.absolute(PurePath(f"{context.config.dbfilename}.eviction-hold")))
        self._has_begun = self._is_saved = HOST.exists(self._marker)

    def begin(self, tool: Client | None = None) -> None:
        """Put eviction on hold, for at least as long as `tool` stays connected."""
        self._has_begun = True
        if tool is not None:
            self.tools.add(tool)

    def end(self) -> None:
        """Let the node evict again, unless a step is running."""
        self._has_begun = self._is_step_running()
        if self._is_saved and not self._has_begun:
            self._is_saved = False
            with suppress(OSError):  # The next start then ends the hold once the data fits.
                HOST.unlink(self._marker)

    def save(self) -> None:
        """Make an active hold outlast a restart. After a disk error, the next call tries again."""
        if not self._is_saved and self.is_active():
            with suppress(OSError):
                write_atomically(
                    self._marker, [b"While this file exists, the node evicts nothing until its data fits.\n"]
                )
                self._is_saved = True

    def is_active(self) -> bool:
        self._has_begun |= self._expiry_rule.is_importing
        return self._has_begun

    def is_waiting_for_capacity(self) -> bool:
        """Return whether the hold may end as soon as the data fits."""
        return self.is_active() and not self._is_step_running() and not self._is_settling()

    def _is_step_running(self) -> bool:
        return bool(self.tools) or self._expiry_rule.is_importing
