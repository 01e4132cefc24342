"""The rule that keeps an operator's step from evicting keys.

A tool cannot know that its step fits, because other steps and index builds change the memory after it has looked:

1. `reshard` finds that the keys fit. 2. `apply` finds that the target fits into a lower limit. 3. The keys arrive.

So a step that adds data or tightens the limit puts eviction on hold, and the node then behaves as under `noeviction`.
The hold ends once the step is over and the data fits, or when an operator accepts the loss.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ...storage.keyspace.expiry_rule import ExpiryRule
from ..client import Client

LIMIT_SETTINGS: Final = frozenset({"maxmemory", "maxmemory-policy"})


class EvictionHold:
    """Whether eviction is on hold. `Eviction` decides when the data fits.

    Args:
        is_settling: Returns whether keys are still being loaded, migrated, purged or indexed.

    Attributes:
        tools: The connections of the tools whose steps are running.
    """

    def __init__(self, expiry_rule: ExpiryRule, is_settling: Callable[[], bool]) -> None:
        self.tools: set[Client] = set()
        self._expiry_rule = expiry_rule
        self._is_settling = is_settling
        self._has_begun = False

    def begin(self, tool: Client | None = None) -> None:
        """Put eviction on hold, for at least as long as `tool` stays connected."""
        self._has_begun = True
        if tool is not None:
            self.tools.add(tool)

    def end(self) -> None:
        """Let the node evict again, unless a step is running."""
        self._has_begun = self._is_step_running()

    def is_active(self) -> bool:
        self._has_begun |= self._expiry_rule.is_importing
        return self._has_begun

    def is_waiting_for_capacity(self) -> bool:
        """Return whether the hold may end as soon as the data fits."""
        return self.is_active() and not self._is_step_running() and not self._is_settling()

    def _is_step_running(self) -> bool:
        return bool(self.tools) or self._expiry_rule.is_importing
