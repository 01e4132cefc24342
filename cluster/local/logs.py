"""The logs of several nodes as one, by time. Reading is lazy: a long log is never held as a whole."""

from __future__ import annotations

import heapq
import os
import re
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

POLL_S = 0.1
# What a turn of `follow` reads of one log; more waits for the next turn.
_TURN_BYTES = 1 << 20
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
# "13000:M 19 Dec 2026 08:38:11.037 * text", as Redis writes it.
_STAMP = re.compile(r"\d+:\w (\d\d) (\w{3}) (\d{4}) (\d\d:\d\d:\d\d\.\d{3}) ")

Moment = tuple[int, int, int, str]
_BEFORE_ALL: Moment = (0, 0, 0, "")


@dataclass(frozen=True, slots=True, order=True)
class Entry:
    """One line of the log of the node on `port`. One without a time, as in a traceback, has that of the line before."""

    at: Moment
    port: int
    text: str


def _moment(line: str) -> Moment | None:
    stamp = _STAMP.match(line)
    if stamp is None or stamp[2] not in _MONTHS:
        return None
    return int(stamp[3]), _MONTHS.index(stamp[2]), int(stamp[1]), stamp[4]


class _Log:
    """One node's log from an offset on; a line is read once it is whole."""

    def __init__(self, port: int, path: Path) -> None:
        self.port = port
        self.path = path
        self.offset = 0
        self._at = _BEFORE_ALL

    def entries(self, bytes_max: float) -> Iterator[Entry]:
        """entries(bytes_max) -> what was written since the last call, about so many bytes of it."""
        try:
            file = self.path.open("rb")
        except FileNotFoundError:
            return
        with file:
            if os.fstat(file.fileno()).st_size < self.offset:
                self.offset = 0  # emptied or replaced
            file.seek(self.offset)
            end = self.offset + bytes_max
            while self.offset < end and (line := file.readline()).endswith(b"\n"):
                self.offset += len(line)
                text = line.decode(errors="replace").rstrip("\r\n")
                self._at = _moment(text) or self._at
                yield Entry(self._at, self.port, text)


class Logs:
    """Logs({port: path}): first `written`, then, as long as one likes, `follow`."""

    def __init__(self, paths: Mapping[int, Path]) -> None:
        self._logs = [_Log(port, path) for port, path in paths.items()]

    def written(self) -> Iterator[Entry]:
        """written() -> all that the logs hold, by time; each node's lines in their order."""
        return heapq.merge(*(log.entries(float("inf")) for log in self._logs), key=lambda entry: entry.at)

    def follow(self) -> Iterator[Entry]:
        """follow() -> what comes after that, for ever. What is read in one turn is sorted."""
        while True:
            news = [entry for log in self._logs for entry in log.entries(_TURN_BYTES)]
            yield from sorted(news, key=lambda entry: entry.at)
            if not news:
                time.sleep(POLL_S)
