"""Dictionaries for auto-completion, and the FT.SUG* commands. They are ordinary keys, and need no index."""

import heapq
import math
import struct
import sys
from collections.abc import Iterator
from itertools import takewhile
from typing import Annotated, Final, NamedTuple, Self

from pyredis_cluster.node.modules.api import CommandError, Key, Value, WritableKey, decode_text, parse_float
from sortedcontainers import SortedList

from .base import module

PREFIX_MAX_BYTES: Final = 1024

_EXACT_MATCH_SCORE: Final = 2.0**31
_TYPO_FACTOR: Final = 1 / 8
_FLOAT32: Final = struct.Struct("<f")
_FLOAT32_MAX: Final = 3.4028234663852886e38
_HEADER: Final = struct.Struct("<fII")
_ENTRY_OVERHEAD_BYTES: Final = 280


class Entry(NamedTuple):
    """A suggestion's score and its payload, which is empty if it has none."""

    score: float
    payload: bytes


@module.value_type("PySuggest")
class Suggestions(Value):
    """Strings with scores, which are found by a prefix in any case."""

    __slots__ = ("_size_bytes", "_sorted", "entries")

    def __init__(self) -> None:
        self.entries: dict[bytes, Entry] = {}
        self._sorted: SortedList[tuple[str, bytes]] = SortedList()
        self._size_bytes = _ENTRY_OVERHEAD_BYTES

    def put(self, string: bytes, entry: Entry) -> None:
        self.remove(string)
        self.entries[string] = entry
        self._sorted.add((_fold(string), string))
        self._size_bytes += _entry_size_bytes(string, entry)

    def remove(self, string: bytes) -> bool:
        """Remove a string, and return whether it existed."""
        if (entry := self.entries.pop(string, None)) is None:
            return False
        self._sorted.remove((_fold(string), string))
        self._size_bytes -= _entry_size_bytes(string, entry)
        return True

    def complete(self, prefix: bytes, count: int, *, is_fuzzy: bool) -> list[tuple[bytes, float]]:
        """Return the best completions and their scores, which favor short strings. O(matches)."""
        typed = _fold(prefix)
        scores = {}
        for start in _drop_extensions(self._list_edits(typed)) if is_fuzzy else [typed]:
            for folded, string in self._scan(start):
                score = _EXACT_MATCH_SCORE if folded == typed else self.entries[string].score
                factor = 1 if folded.startswith(typed) else _TYPO_FACTOR
                scores[string] = score * factor / math.sqrt(1 + abs(len(folded) - len(typed)))
        best = heapq.nsmallest(count, scores, key=lambda string: (-scores[string], string))
        return [(string, _round_score(scores[string])) for string in best]

    def _scan(self, prefix: str) -> Iterator[tuple[str, bytes]]:
        return takewhile(lambda item: item[0].startswith(prefix), self._sorted.irange((prefix, b"")))

    def _list_edits(self, typed: str) -> Iterator[str]:
        """Yield the prefixes within one edit of `typed` that a stored string might have."""
        yield typed
        for index in range(len(typed)):
            head, tail = typed[:index], typed[index:]
            yield head + tail[1:]
            for character in self._list_next_characters(head):
                yield head + character + tail
                yield head + character + tail[1:]

    def _list_next_characters(self, head: str) -> Iterator[str]:
        code = 0
        while code <= sys.maxunicode:
            item = next(self._sorted.irange((head + chr(code), b"")), None)
            if item is None or not item[0].startswith(head):
                return
            yield (character := item[0][len(head)])
            code = ord(character) + 1

    def to_bytes(self) -> bytes:
        return b"".join(
            _HEADER.pack(score, len(string), len(payload)) + string + payload
            for string, (score, payload) in sorted(self.entries.items())
        )

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        suggestions, end = cls(), 0
        while end < len(data) or not suggestions.entries:
            score, string_length, payload_length = _HEADER.unpack_from(data, end)
            start = end + _HEADER.size
            middle = start + string_length
            end = middle + payload_length
            if end > len(data) or not string_length or not math.isfinite(score):
                raise ValueError("invalid suggestion")
            suggestions.put(data[start:middle], Entry(score, data[middle:end]))
        return suggestions

    def size_bytes(self) -> int:
        return self._size_bytes


def _fold(string: bytes) -> str:
    return decode_text(string).casefold()


def _entry_size_bytes(string: bytes, entry: Entry) -> int:
    return _ENTRY_OVERHEAD_BYTES + 2 * len(string) + len(entry.payload)


def _drop_extensions(prefixes: Iterator[str]) -> list[str]:
    """Keep the prefixes that start with no other, so that no string is scanned twice."""
    kept: list[str] = []
    for prefix in sorted(prefixes):
        if not kept or not prefix.startswith(kept[-1]):
            kept.append(prefix)
    return kept


def _round_score(score: float) -> float:
    if not abs(score) <= _FLOAT32_MAX:
        raise CommandError("invalid score")
    return float(_FLOAT32.unpack(_FLOAT32.pack(score))[0])


Score = Annotated[float, lambda argument: parse_float(argument, "invalid score")]


@module.command("ft.sugadd", in_place=True)
def add(
    key: WritableKey[Suggestions], string: bytes, score: Score, *, incr: bool = False, payload: bytes | None = None
) -> int:
    """Adds a string to a suggestion dictionary, and returns the number of strings."""
    suggestions = key.get() or Suggestions()
    if not string:
        raise CommandError("A suggestion cannot be empty")
    old = suggestions.entries.get(string, Entry(0.0, b""))
    score = _round_score(old.score + score if incr else score)
    suggestions.put(string, Entry(score, old.payload if payload is None else payload))
    key.set(suggestions)
    return len(suggestions.entries)


@module.command("ft.sugget", in_place=True)
def complete(
    key: Key[Suggestions],
    prefix: bytes,
    *,
    fuzzy: bool = False,
    withscores: bool = False,
    withpayloads: bool = False,
    max: int = 5,
) -> list[bytes | float | None]:
    """Returns the best completions of a prefix from a suggestion dictionary.

    Complexity: O(N) where N is the number of strings with the prefix
    """
    if len(prefix) > PREFIX_MAX_BYTES:
        raise CommandError(f"The prefix is longer than {PREFIX_MAX_BYTES} bytes")
    if max < 1:
        raise CommandError("MAX must be positive")
    suggestions = key.get() or Suggestions()
    reply: list[bytes | float | None] = []
    for string, score in suggestions.complete(prefix, max, is_fuzzy=fuzzy):
        reply.append(string)
        if withscores:
            reply.append(score)
        if withpayloads:
            reply.append(suggestions.entries[string].payload or None)
    return reply


@module.command("ft.sugdel", in_place=True, allow_oom=True)
def delete(key: WritableKey[Suggestions], string: bytes) -> int:
    """Deletes a string from a suggestion dictionary, and the key with its last string."""
    suggestions = key.get()
    if suggestions is None or not suggestions.remove(string):
        return 0
    if suggestions.entries:
        key.set(suggestions)
    else:
        key.delete()
    return 1


@module.command("ft.suglen", in_place=True, fast=True)
def count_strings(key: Key[Suggestions]) -> int:
    """Returns the number of strings in a suggestion dictionary."""
    return len((key.get() or Suggestions()).entries)
