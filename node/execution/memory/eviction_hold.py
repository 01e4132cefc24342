"""The rule that keeps an operator's step from evicting keys.

A tool cannot know that its step fits, because other steps and index builds change the memory after it has looked:

1. `reshard` finds that the keys fit. 2. `apply` finds that the target fits into a lower limit. 3. The keys arrive.

So a step that adds data or tightens the limit puts eviction on hold, and the node then behaves as under `noeviction`.
The hold never rejects a write once the step is over. If the data does not fit then, the node's size becomes its limit,
so that a write evicts only what it adds. That lasts until the data fits or an operator accepts the loss, also across
a restart.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import PurePath
from typing import Final

from ...host.files import write_atomically
from ...host.system import HOST
from ..client import Client
from ..context import NodeContext

LIMIT_SETTINGS: Final = frozenset({"maxmemory", "maxmemory-policy"})

FULL_SHARE: Final = 100
FULL_MIN_BYTES: Final = 256 << 10
"""A node is merely full if it is within 1/100 of its limit, or within this many bytes."""


class EvictionHold:
    """Whether eviction is on hold.

    Args:
        is_settling: Returns whether keys are still being loaded, migrated, purged or indexed.

    Attributes:
        tools: The connections of the tools whose steps are running.
        raised_limit_bytes: The limit that replaces `maxmemory` after a step that did not fit, or 0.
    """

    def __init__(self, context: NodeContext, is_settling: Callable[[], bool]) -> None:
        self.tools: set[Client] = set()
        self._expiry_rule = context.expiry_rule
        self._is_settling = is_settling
        self._marker = PurePath(HOST.absolute(PurePath(f"{context.config.dbfilename}.eviction-hold")))
        self._has_begun = self._is_saved = HOST.exists(self._marker)
        self._has_fit, self.raised_limit_bytes = False, 0

    def begin(self, tool: Client | None = None) -> None:
        """Put eviction on hold, for at least as long as `tool` stays connected."""
        self._has_begun, self._has_fit, self.raised_limit_bytes = True, False, 0
        if tool is not None:
            self.tools.add(tool)

    def end(self) -> None:
        """Let the node evict again, unless a step is running."""
        self._has_begun, self.raised_limit_bytes = self._is_step_running(), 0
        if self._is_saved and not self._has_begun:
            self._is_saved = False
            with suppress(OSError):  # The next start then ends the hold once the data fits.
                HOST.unlink(self._marker)

    def save(self) -> None:
        """Make a hold outlast a restart. After a disk error, the next call tries again."""
        if not self._is_saved and self._has_begun:
            with suppress(OSError):
                write_atomically(self._marker, [b"While this file exists, the node does not shrink to maxmemory.\n"])
                self._is_saved = True

    def is_active(self) -> bool:
        """Return whether no key may be evicted."""
        if self._expiry_rule.is_importing:
            self.begin()
        return self._has_begun and not self.raised_limit_bytes

    def needs_review(self) -> bool:
        """Return whether the hold has outlasted its step."""
        is_held = self.is_active() or self.raised_limit_bytes > 0
        return is_held and not self._is_step_running() and (self._has_fit or not self._is_settling())

    def review(self, limit_bytes: int, over_bytes: int, *, is_for_write: bool) -> None:
        """End the hold or raise the limit. A full node waits for a write, or a tool's connection could evict keys."""
        margin_bytes = _margin_bytes(limit_bytes)
        self._has_fit |= over_bytes <= margin_bytes  # Any later growth is not the step's.
        if self._has_fit and (is_for_write or self.raised_limit_bytes or over_bytes <= -margin_bytes):
            self.end()
        elif is_for_write:
            self.raised_limit_bytes = limit_bytes + over_bytes

    def awaits_write(self) -> bool:
        """Return whether the next write will end the hold or raise the limit, so that it does not get OOM."""
        return self.is_active() and self.needs_review()

    def predict_raised_limit(self, limit_bytes: int, over_bytes: int) -> int:
        """Return what `raised_limit_bytes` will be for the next write."""
        will_raise = self.awaits_write() and not self._has_fit and over_bytes > _margin_bytes(limit_bytes)
        return limit_bytes + over_bytes if will_raise else self.raised_limit_bytes

    def _is_step_running(self) -> bool:
        return bool(self.tools) or self._expiry_rule.is_importing


def _margin_bytes(limit_bytes: int) -> int:
    return max(limit_bytes // FULL_SHARE, FULL_MIN_BYTES)
