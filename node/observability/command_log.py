"""Bounded logs of slow commands, large requests and large replies (Redis: slowlog.c; Valkey: commandlog.c)."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from itertools import islice

ARGUMENTS_MAX = 32
ARGUMENT_MAX_BYTES = 128
"""Limits for one entry (Redis: SLOWLOG_ENTRY_MAX_ARGC, SLOWLOG_ENTRY_MAX_STRING)."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A logged command. `value` is in microseconds or bytes, depending on the log."""

    id: int
    time_s: int
    value: int
    args: list[bytes]
    peer: bytes
    client_name: bytes


class CommandLog:
    """The newest `entries_max` entries of one log."""

    def __init__(self) -> None:
        self._entries: deque[Entry] = deque()
        self._next_id = 0
        self.entries_max = 0

    def add(self, time_s: int, value: int, args: list[bytes], peer: bytes, name: bytes) -> None:
        """Add an entry, dropping the oldest if the log is full. `peer` and `name` identify the client. O(1)."""
        self._entries.appendleft(Entry(self._next_id, time_s, value, truncate_args(args), peer, name))
        self._next_id += 1
        self._trim()

    def limit(self, entries_max: int) -> None:
        """Set the maximum length and drop any excess entries."""
        self.entries_max = entries_max
        self._trim()

    def _trim(self) -> None:
        while len(self._entries) > self.entries_max:
            self._entries.pop()

    def newest(self, count: int) -> list[Entry]:
        """Return up to `count` entries, newest first, or all of them if `count` is negative."""
        return [*islice(self._entries, count if count >= 0 else None)]

    def clear(self) -> None:
        """Remove all entries. IDs keep increasing."""
        self._entries.clear()

    def __len__(self) -> int:
        return len(self._entries)


def truncate_args(args: list[bytes]) -> list[bytes]:
    """Limit the number and length of the arguments, noting how much was omitted. O(1)."""
    kept = args if len(args) <= ARGUMENTS_MAX else args[: ARGUMENTS_MAX - 1]
    truncated = [
        arg
        if len(arg) <= ARGUMENT_MAX_BYTES
        else b"%b... (%d more bytes)" % (arg[:ARGUMENT_MAX_BYTES], len(arg) - ARGUMENT_MAX_BYTES)
        for arg in kept
    ]
    if len(kept) < len(args):
        truncated.append(b"... (%d more arguments)" % (len(args) - len(kept)))
    return truncated
