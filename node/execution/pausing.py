"""Pauses of all commands or of writes, for CLIENT PAUSE, shutdown, failover, slot migration and indexing.

Each purpose has its own pause, so CLIENT UNPAUSE cannot end a failover's. No key expires during a pause.
"""

import enum

FOREVER_MS = 1 << 53
"""The end of a pause that protects data. Only its owner lifts it."""


class PausePurpose(enum.Enum):
    """The reason for a pause. The values appear in INFO as `paused_reason`."""

    CLIENT = "client_pause"
    CATALOG = "catalog_catching_up"
    SHUTDOWN = "shutdown_in_progress"
    FAILOVER = "failover_in_progress"
    SLOT_MIGRATION = "slot_migration_in_progress"
    MIGRATION_THROTTLE = "slot_migration_catching_up"
    INDEXING = "index_catching_up"


class Pauses:
    """The current pauses. `active`, `writes_only` and `until_ms` describe their combined effect."""

    __slots__ = ("_by_purpose", "active", "reason", "until_ms", "writes_only")

    def __init__(self) -> None:
        self._by_purpose: dict[PausePurpose, tuple[int, bool]] = {}
        self._combine()

    def set(self, purpose: PausePurpose, until_ms: int, writes_only: bool) -> None:
        """Start or extend a pause. The later end and the stricter mode win."""
        pause = self._by_purpose.get(purpose)
        if pause is not None:
            until_ms, writes_only = max(until_ms, pause[0]), writes_only and pause[1]
        self._by_purpose[purpose] = until_ms, writes_only
        self._combine()

    def drop(self, purpose: PausePurpose) -> None:
        """End a pause, if it exists."""
        self._by_purpose.pop(purpose, None)
        self._combine()

    def has(self, purpose: PausePurpose) -> bool:
        """Return whether there is a pause for this purpose."""
        return purpose in self._by_purpose

    @property
    def is_offset_final(self) -> bool:
        """Whether a replica may take over at the current offset. Any further entry would then force a full sync."""
        return self.has(PausePurpose.FAILOVER) or self.has(PausePurpose.SHUTDOWN)

    def drop_ended(self, now_ms: int) -> None:
        """Remove the pauses that have ended."""
        self._by_purpose = {purpose: pause for purpose, pause in self._by_purpose.items() if pause[0] > now_ms}
        self._combine()

    def next_end_ms(self) -> int | None:
        """Return the earliest end of any pause, or None."""
        return min((until_ms for until_ms, _ in self._by_purpose.values()), default=None)

    def _combine(self) -> None:
        pauses = self._by_purpose.values()
        self.active = bool(pauses)
        self.writes_only = bool(pauses) and all(writes_only for _, writes_only in pauses)
        self.until_ms = max((until_ms for until_ms, _ in pauses), default=0)
        self.reason = (
            max(self._by_purpose, key=lambda purpose: self._by_purpose[purpose][0]).value if pauses else "none"
        )
