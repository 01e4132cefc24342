"""The AOF manifest, which lists the files that make up the dataset in load order (Redis: aof.c).

Manifests are immutable, and this module does no I/O. A change takes effect when `AofFiles.put` writes it.
"""

from dataclasses import dataclass, replace
from typing import Final, Self

from ...protocol.quoting import quote, split_args

BASE, INCREMENT, HISTORY = "b", "i", "h"
LINE_MAX_BYTES: Final = 1024
_PRINTABLE: Final = frozenset(range(33, 127)) - {34, 39, 92}


class ManifestError(Exception):
    """The manifest is invalid. `line` (1-based) and `text` identify the bad line, or are 0 and ""."""

    def __init__(self, reason: str, line: int = 0, text: str = "") -> None:
        self.reason, self.line, self.text = reason, line, text
        super().__init__(reason)


@dataclass(frozen=True, slots=True)
class FileEntry:
    """A manifest line: a file's name, sequence number and kind (BASE, INCREMENT, or HISTORY if obsolete)."""

    name: str
    number: int
    kind: str

    def line(self) -> bytes:
        """Encode the entry, for example as `file appendonly.aof.1.incr.aof seq 1 type i` plus a newline."""
        name = self.name.encode("utf-8", "surrogateescape")
        encoded = name if name and _PRINTABLE.issuperset(name) else quote(name)
        return b"file %b seq %d type %b\n" % (encoded, self.number, self.kind.encode())


@dataclass(frozen=True, slots=True)
class Manifest:
    """The base and incremental files to load, and the history files to delete."""

    base: FileEntry | None = None
    increments: tuple[FileEntry, ...] = ()
    history: tuple[FileEntry, ...] = ()
    base_number: int = 0
    """The sequence number of the latest base file."""
    increment_number: int = 0

    @property
    def files(self) -> tuple[FileEntry, ...]:
        """The files that contain the dataset, in load order."""
        return self.increments if self.base is None else (self.base, *self.increments)

    @property
    def next_increment_number(self) -> int:
        """A number that no listed file has. Deleting a history file would otherwise delete the new one."""
        obsolete = [entry.number for entry in self.history if entry.name.endswith(".incr.aof")]
        return max([self.increment_number, *obsolete]) + 1

    def text(self) -> bytes:
        """Return the contents of the manifest file."""
        entries = (*((self.base,) if self.base is not None else ()), *self.history, *self.increments)
        return b"".join(entry.line() for entry in entries)

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Parse a manifest file. Raises ManifestError with Redis's message if it is invalid."""
        if not data:
            raise ManifestError("Found an empty AOF manifest")
        manifest = cls()
        for number, line in enumerate(data.split(b"\n")[: -1 if data.endswith(b"\n") else None], 1):
            if not line.startswith(b"#"):
                line_text = line.strip().decode("utf-8", "backslashreplace")
                if len(line) >= LINE_MAX_BYTES or not data.endswith(b"\n"):
                    raise ManifestError("The AOF manifest file contains too long line", number, line_text)
                try:
                    manifest = manifest._with_entry(_parse_line(line.strip()))
                except ManifestError as error:
                    raise ManifestError(error.reason, number, line_text) from None
        return manifest

    def _with_entry(self, entry: FileEntry) -> Self:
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
        """Return a copy with a new incremental file at the end."""
        number = self.next_increment_number
        entry = FileEntry(f"{file_name}.{number}.incr.aof", number, INCREMENT)
        return replace(self, increments=(*self.increments, entry), increment_number=number)

    def with_base(self, file_name: str, *, is_rdb: bool, kept: int) -> Self:
        """Return a copy in which a new base replaces the old base and all but the last `kept` incremental files."""
        number = self.base_number + 1
        entry = FileEntry(f"{file_name}.{number}.base.{'rdb' if is_rdb else 'aof'}", number, BASE)
        split = len(self.increments) - kept
        old = (*self.increments[:split], *((self.base,) if self.base is not None else ()))
        history = (*(replace(each, kind=HISTORY) for each in old), *self.history)
        return replace(self, base=entry, base_number=number, increments=self.increments[split:], history=history)

    def without_history(self) -> Self:
        """Return a copy without the history files."""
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
