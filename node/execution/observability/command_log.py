"""Bounded logs of slow commands, large requests and large replies (Redis: slowlog.c; Valkey: commandlog.c)."""

from collections import deque
from dataclasses import dataclass
from itertools import islice

ARGUMENTS_MAX = 32
ARGUMENT_MAX_BYTES = 128
"""The default limits of one entry."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A logged command. `value` is in microseconds or bytes, depending on the log."""

    id: int
    time_s: int
    value: int
    args: list[bytes]
    peer: bytes
    client_name: bytes


@dataclass(slots=True)
class SlowTotals:
    """The number and the durations of the calls that entered the slow log."""

    count: int = 0
    sum_us: int = 0
    max_us: int = 0

    def add(self, took_us: int) -> None:
        self.count += 1
        self.sum_us += took_us
        self.max_us = max(self.max_us, took_us)


class CommandLog:
    """The newest `entries_max` entries of one log."""

    def __init__(self) -> None:
        self._entries: deque[Entry] = deque()
        self._next_id = 0
        self.entries_max = 0
        self._entry_limits = ARGUMENTS_MAX, ARGUMENT_MAX_BYTES

    def add(self, time_s: int, value: int, args: list[bytes], peer: bytes, name: bytes) -> None:
        """Add an entry, dropping the oldest if the log is full. `peer` and `name` identify the client. O(1)."""
        self._entries.appendleft(
            Entry(self._next_id, time_s, value, truncate_args(args, *self._entry_limits), peer, name)
        )
        self._next_id += 1
        self._trim()

    def limit(self, entries_max: int, arguments_max: int, argument_max_bytes: int) -> None:
        """Set the maximum length and the limits of new entries, and drop any excess entries."""
        self._entry_limits = arguments_max, argument_max_bytes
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


def truncate_args(
    args: list[bytes], arguments_max: int = ARGUMENTS_MAX, argument_max_bytes: int = ARGUMENT_MAX_BYTES
) -> list[bytes]:
    """Limit the number and length of the arguments, noting how much was omitted."""
    kept = args if len(args) <= arguments_max else args[: arguments_max - 1]
    truncated = [
        arg
        if len(arg) <= argument_max_bytes
        else b"%b... (%d more bytes)" % (arg[:argument_max_bytes], len(arg) - argument_max_bytes)
        for arg in kept
    ]
    if len(kept) < len(args):
        truncated.append(b"... (%d more arguments)" % (len(args) - len(kept)))
    return truncated
