"""Replies as they came over the wire, and how redis-cli shows them.

hiredis gives the same bytes for `OK` and for a value "OK"; people see the difference, so the kinds are kept here.
Source: the RESP3 specification; redis-cli's output, for people and (raw) for other programs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from io import BufferedIOBase

from pyredis_cluster.node.resp.quoting import quote

_LINES = b"+-:,#("
_STRINGS = b"$=!"
_AGGREGATES = b"*~>%|"
_NESTING_MAX = 64
_MARK_OF_KIND = {"~": "~", "%": "#"}
_EMPTY = {"*": "(empty array)", "~": "(empty set)", "%": "(empty hash)", ">": "(empty push)"}
# The language and a colon before a verbatim string, as "txt:".
_FORMAT_BYTES = 4

# Their replies are text made for reading, not values.
TEXT_COMMANDS = frozenset(
    {
        *("INFO", "LOLWUT", "CLUSTER NODES", "CLUSTER INFO", "CLIENT LIST", "CLIENT INFO"),
        *("LATENCY GRAPH", "LATENCY DOCTOR", "MEMORY DOCTOR", "MEMORY MALLOC-STATS"),
        *("DEBUG HTSTATS", "DEBUG HTSTATS-KEY", "DEBUG CLIENT-EVICTION"),
    }
)


class ReplyError(Exception):
    """What came is no reply: the connection ended or speaks something else."""


@dataclass(frozen=True, slots=True)
class Reply:
    """One reply. `kind` is RESP's first byte, "_" for null. A map's `items` are its keys and values by turns."""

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


def read_reply(stream: BufferedIOBase, depth: int = 0) -> Reply:
    """read_reply(stream) -> the next Reply, RESP2 or RESP3; waits for it. ReplyError."""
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
            # An attribute is about the reply that follows it, and no part of it.
            return read_reply(stream, depth) if mark == ord("|") else Reply(chr(mark), items=items)
    except ValueError:
        pass
    raise ReplyError(f"this is no reply of a Redis server: {line[:40]!r}")


def _read_string(stream: BufferedIOBase, kind: str, length: int) -> Reply:
    data = stream.read(length + 2)
    if len(data) < length + 2:
        raise ReplyError("the server closed the connection")
    if kind == "!":
        return Reply("-", data[:-2])
    return Reply(kind, data[_FORMAT_BYTES:-2] if kind == "=" else data[:-2])


def is_text_command(args: Sequence[bytes]) -> bool:
    """is_text_command([b"cluster", b"nodes"]) -> whether its reply is shown without quotes."""
    words = [arg.decode(errors="replace").upper() for arg in args[:2]]
    return words[0] in TEXT_COMMANDS or " ".join(words) in TEXT_COMMANDS


def format_reply(reply: Reply, *, as_text: bool = False, indent: str = "") -> str:
    """format_reply(reply) -> lines for people, without the last line's end; `as_text` leaves strings as they are."""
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
    """raw_reply(reply) -> bytes for other programs: values as they are, a line for each item."""
    if reply.kind in "*~>":
        return b"\n".join(map(raw_reply, reply.items))
    if reply.kind == "%":
        items = [raw_reply(item) for item in reply.items]
        return b"\n".join(b"%b %b" % pair for pair in zip(items[::2], items[1::2], strict=True))
    if reply.kind == "#":
        return format_reply(reply).encode()
    return reply.data
