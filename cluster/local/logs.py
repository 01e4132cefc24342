"""Merge the logs of several nodes by time, without loading them into memory."""

import heapq
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

POLL_S = 0.1
# The most that `follow` reads from one log per poll.
_POLL_BYTES_MAX = 1 << 20
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
# Redis's log format: "13000:M 19 Dec 2026 08:38:11.037 * text".
_STAMP = re.compile(r"\d+:\w (\d\d) (\w{3}) (\d{4}) (\d\d:\d\d:\d\d\.\d{3}) ")

Timestamp = tuple[int, int, int, str]
_EARLIEST: Timestamp = (0, 0, 0, "")


@dataclass(frozen=True, slots=True, order=True)
class Entry:
    """One log line. A line without a timestamp, as in a traceback, inherits that of the previous line."""

    at: Timestamp
    port: int
    text: str


def _parse_timestamp(line: str) -> Timestamp | None:
    stamp = _STAMP.match(line)
    if stamp is None or stamp[2] not in _MONTHS:
        return None
    return int(stamp[3]), _MONTHS.index(stamp[2]), int(stamp[1]), stamp[4]


class _Log:
    """A position in one node's log. Only complete lines are read."""

    def __init__(self, port: int, path: Path) -> None:
        self.port = port
        self.path = path
        self.offset = 0
        self._at = _EARLIEST

    def entries(self, bytes_max: float) -> Iterator[Entry]:
        """Yield the lines written since the last call, up to about `bytes_max` bytes."""
        try:
            file = self.path.open("rb")
        except FileNotFoundError:
            return
        with file:
            if os.fstat(file.fileno()).st_size < self.offset:
                self.offset = 0  # truncated or replaced
            file.seek(self.offset)
            end = self.offset + bytes_max
            while self.offset < end and (line := file.readline()).endswith(b"\n"):
                self.offset += len(line)
                text = line.decode(errors="replace").rstrip("\r\n")
                self._at = _parse_timestamp(text) or self._at
                yield Entry(self._at, self.port, text)


class Logs:
    """The logs of several nodes, by port."""

    def __init__(self, paths: Mapping[int, Path]) -> None:
        self._logs = [_Log(port, path) for port, path in paths.items()]

    def read_existing(self) -> Iterator[Entry]:
        """Yield all unread lines by time, keeping each node's lines in order."""
        return heapq.merge(*(log.entries(float("inf")) for log in self._logs), key=lambda entry: entry.at)

    def skip_existing(self) -> None:
        """Make `follow` start at the end of each log."""
        for log in self._logs:
            with suppress(FileNotFoundError):
                log.offset = log.path.stat().st_size

    def follow(self, is_running: Callable[[], bool] = lambda: True) -> Iterator[Entry]:
        """Yield new lines until there are none and `is_running` returns False. Each poll is sorted by time."""
        while True:
            is_last_poll = not is_running()
            entries = [entry for log in self._logs for entry in log.entries(_POLL_BYTES_MAX)]
            yield from sorted(entries, key=lambda entry: entry.at)
            if not entries:
                if is_last_poll:
                    return
                time.sleep(POLL_S)
