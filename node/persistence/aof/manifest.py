"""The manifest of an append-only directory: which files hold the data set, in which order (Redis: aof.c).

Law: a `Manifest` is a value; each change gives a new one, which counts once it is written. Nothing here touches a disk.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final, Self

from ...resp.quoting import quote, split_args

BASE, INCREMENT, HISTORY = "b", "i", "h"
LINE_MAX_BYTES: Final = 1024
_PRINTABLE: Final = frozenset(range(33, 127)) - {34, 39, 92}


class ManifestError(Exception):
    """The manifest can't be used; `line` is where, from 1 on, and `text` what stands there (0 and "" for none)."""

    def __init__(self, reason: str, line: int = 0, text: str = "") -> None:
        self.reason, self.line, self.text = reason, line, text
        super().__init__(reason)


@dataclass(frozen=True, slots=True)
class FileEntry:
    """One line: a file's name, its number, and whether it is a BASE, an INCREMENT, or HISTORY that may be deleted."""

    name: str
    number: int
    kind: str

    def line(self) -> bytes:
        """line() -> b"file appendonly.aof.1.incr.aof seq 1 type i\\n"."""
        name = self.name.encode("utf-8", "surrogateescape")
        written = name if name and _PRINTABLE.issuperset(name) else quote(name)
        return b"file %b seq %d type %b\n" % (written, self.number, self.kind.encode())


@dataclass(frozen=True, slots=True)
class Manifest:
    """What to load: the base, then the increments; and what to delete."""

    base: FileEntry | None = None
    increments: tuple[FileEntry, ...] = ()
    history: tuple[FileEntry, ...] = ()
    base_number: int = 0
    """The last base's number."""
    increment_number: int = 0

    @property
    def files(self) -> tuple[FileEntry, ...]:
        """The files that hold the data set, in the order of loading."""
        return self.increments if self.base is None else (self.base, *self.increments)

    def text(self) -> bytes:
        """text() -> the file's content."""
        entries = (*((self.base,) if self.base is not None else ()), *self.history, *self.increments)
        return b"".join(entry.line() for entry in entries)

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """parse(data) -> the manifest. Raises ManifestError with Redis's text."""
        if not data:
            raise ManifestError("Found an empty AOF manifest")
        made = cls()
        for number, line in enumerate(data.split(b"\n")[: -1 if data.endswith(b"\n") else None], 1):
            if not line.startswith(b"#"):
                shown = line.strip().decode("utf-8", "backslashreplace")
                if len(line) >= LINE_MAX_BYTES or not data.endswith(b"\n"):
                    raise ManifestError("The AOF manifest file contains too long line", number, shown)
                try:
                    made = made._with(_parse_line(line.strip()))
                except ManifestError as error:
                    raise ManifestError(error.reason, number, shown) from None
        return made

    def _with(self, entry: FileEntry) -> Self:
        if entry.kind == BASE:
            if self.base is not None:
                raise ManifestError("Found duplicate base file information")
            return replace(self, base=entry, base_number=entry.number)
        if entry.kind == HISTORY:
            return replace(self, history=(*self.history, entry))
        if entry.kind != INCREMENT:
            raise ManifestError("Unknown AOF file type")
        if entry.number <= self.increment_number:
            raise ManifestError("Found a non-monotonic sequence number")
        return replace(self, increments=(*self.increments, entry), increment_number=entry.number)

    def with_increment(self, file_name: str) -> Self:
        """with_increment("appendonly.aof") -> one more file to append to, the last of `increments`."""
        number = self.increment_number + 1
        entry = FileEntry(f"{file_name}.{number}.incr.aof", number, INCREMENT)
        return replace(self, increments=(*self.increments, entry), increment_number=number)

    def with_base(self, file_name: str, *, is_rdb: bool, kept: int) -> Self:
        """with_base("appendonly.aof", is_rdb=True, kept=1) -> a new base for all but the last `kept` increments."""
        number = self.base_number + 1
        entry = FileEntry(f"{file_name}.{number}.base.{'rdb' if is_rdb else 'aof'}", number, BASE)
        split = len(self.increments) - kept
        old = (*self.increments[:split], *((self.base,) if self.base is not None else ()))
        history = (*(replace(each, kind=HISTORY) for each in old), *self.history)
        return replace(self, base=entry, base_number=number, increments=self.increments[split:], history=history)

    def without_history(self) -> Self:
        """without_history() -> the same once those files are deleted."""
        return replace(self, history=())


def _parse_line(line: bytes) -> FileEntry:
    words = split_args(line) if line else None
    if words is None or len(words) < 6 or len(words) % 2:
        raise ManifestError("Invalid AOF manifest file format")
    fields = {name.lower(): value for name, value in zip(words[::2], words[1::2], strict=True)}
    name, number, kind = (fields.get(key, b"") for key in (b"file", b"seq", b"type"))
    if b"/" in name or b"\\" in name:
        raise ManifestError("File can't be a path, just a filename")
    if not name or not number.isdigit() or not int(number) or not kind:
        raise ManifestError("Invalid AOF manifest file format")
    return FileEntry(name.decode("utf-8", "surrogateescape"), int(number), kind[:1].decode("latin-1"))
