"""Parse RESP replies with their types, and format them as redis-cli does.

hiredis cannot be used here, because it returns the same bytes for the status `OK` and the string "OK".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from io import BufferedIOBase

from pyredis_cluster.node.protocol.quoting import quote

_LINES = b"+-:,#("
_STRINGS = b"$=!"
_AGGREGATES = b"*~>%|"
_NESTING_MAX = 64
_MARK_OF_KIND = {"~": "~", "%": "#"}
_EMPTY = {"*": "(empty array)", "~": "(empty set)", "%": "(empty hash)", ">": "(empty push)"}
# The format prefix of a verbatim string, such as "txt:".
_FORMAT_BYTES = 4

# Commands whose replies are printed without quoting.
TEXT_COMMANDS = frozenset(
    {
        *("INFO", "LOLWUT", "CLUSTER NODES", "CLUSTER INFO", "CLIENT LIST", "CLIENT INFO"),
        *("LATENCY GRAPH", "LATENCY DOCTOR", "MEMORY DOCTOR", "MEMORY MALLOC-STATS"),
        *("DEBUG HTSTATS", "DEBUG HTSTATS-KEY", "DEBUG CLIENT-EVICTION"),
    }
)


class ReplyError(Exception):
    """The connection closed or sent invalid RESP."""


@dataclass(frozen=True, slots=True)
class Reply:
    """One reply. `kind` is its RESP type byte, or "_" for null. A map's `items` alternate between keys and values."""

    kind: str
    data: bytes = b""
    items: tuple[Reply, ...] = ()

    @property
    def is_error(self) -> bool:
        return self.kind == "-"

    @property
    def text(self) -> str:
        return self.data.decode(errors="backslashreplace")


NULL = Reply("_")


class LimitedStream:
    """A stream that raises ReplyError rather than read more than a number of bytes."""

    def __init__(self, stream: BufferedIOBase, limit_bytes: int) -> None:
        self._stream = stream
        self._limit_bytes = self._left_bytes = limit_bytes

    def readline(self) -> bytes:
        line = self._stream.readline(self._left_bytes + 1)
        self._spend(len(line))
        return line

    def read(self, size: int) -> bytes:
        self._spend(size)
        return self._stream.read(size)

    def _spend(self, size: int) -> None:
        self._left_bytes -= size
        if self._left_bytes < 0:
            raise ReplyError(f"the command ran, but its reply is larger than {self._limit_bytes:,} bytes")


def read_reply(stream: BufferedIOBase | LimitedStream, depth: int = 0) -> Reply:
    """Read one RESP2 or RESP3 reply, or raise ReplyError."""
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise ReplyError("the server closed the connection")
    mark, rest = line[0], line[1:-2]
    if mark in _LINES:
        return Reply(chr(mark), rest)
    if mark == ord("_"):
        return NULL
    try:
        count = int(rest)
        if count < 0:
            return NULL
        if mark in _STRINGS:
            return _read_string(stream, chr(mark), count)
        if mark in _AGGREGATES and depth < _NESTING_MAX:
            count *= 2 if mark in b"%|" else 1
            items = tuple(read_reply(stream, depth + 1) for _ in range(count))
            # Skip an attribute and return the reply that follows it.
            return read_reply(stream, depth) if mark == ord("|") else Reply(chr(mark), items=items)
    except ValueError:
        pass
    raise ReplyError(f"invalid RESP reply: {line[:40]!r}")


def _read_string(stream: BufferedIOBase | LimitedStream, kind: str, length: int) -> Reply:
    data = stream.read(length + 2)
    if len(data) < length + 2:
        raise ReplyError("the server closed the connection")
    if kind == "!":
        return Reply("-", data[:-2])
    return Reply(kind, data[_FORMAT_BYTES:-2] if kind == "=" else data[:-2])


def is_text_command(args: Sequence[bytes]) -> bool:
    """Return whether a command's reply is printed without quoting."""
    words = [arg.decode(errors="replace").upper() for arg in args[:2]]
    return words[0] in TEXT_COMMANDS or " ".join(words) in TEXT_COMMANDS


def format_reply(reply: Reply, *, as_text: bool = False, indent: str = "") -> str:
    """Format a reply for a terminal, without a final newline. With `as_text`, strings are not quoted."""
    kind = reply.kind
    if kind in "*~>%":
        return _format_items(reply, as_text, indent)
    if kind == "$":
        return reply.text.rstrip("\r\n") if as_text else quote(reply.data).decode()
    if kind == "_":
        return "(nil)"
    if kind == "#":
        return "(true)" if reply.data == b"t" else "(false)"
    prefix = {"-": "(error) ", ":": "(integer) ", ",": "(double) "}.get(kind, "")
    return prefix + reply.text


def _format_items(reply: Reply, as_text: bool, indent: str) -> str:
    if not reply.items:
        return _EMPTY[reply.kind]
    step = 2 if reply.kind == "%" else 1
    count = len(reply.items) // step
    width = len(str(count))
    inner = indent + " " * (width + 2)
    lines = []
    for number, at in enumerate(range(0, len(reply.items), step), start=1):
        line = f"{number:>{width}}{_MARK_OF_KIND.get(reply.kind, ')')} "
        line += format_reply(reply.items[at], as_text=as_text, indent=inner)
        if step == 2:
            value = reply.items[at + 1]
            line += " => " + (f"\n{inner}" if value.items else "")
            line += format_reply(value, as_text=as_text, indent=inner)
        lines.append(line)
    return f"\n{indent}".join(lines)


def raw_reply(reply: Reply) -> bytes:
    """Format a reply for a pipe: unquoted, with one item per line."""
    if reply.kind in "*~>":
        return b"\n".join(map(raw_reply, reply.items))
    if reply.kind == "%":
        items = [raw_reply(item) for item in reply.items]
        return b"\n".join(b"%b %b" % pair for pair in zip(items[::2], items[1::2], strict=True))
    if reply.kind == "#":
        return format_reply(reply).encode()
    return reply.data
