"""Describe a key of any type for the key browser."""

import json
import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.types.module import read_parts

from ..errors import NodeUnreachable
from ..shell.replies import NULL, Reply, format_reply
from ..shell.session import Session
from .keys import require_success

REPLY_MAX_BYTES = 8 << 20
SERIALIZED_MAX_BYTES = 32 << 20
"""The MEMORY USAGE above which a node is not asked to serialize a whole value, because that blocks it."""
STRING_SHOWN_MAX_BYTES = 4096
ITEMS_SHOWN_MAX = 256
CHARACTERS_SHOWN_MAX = 1 << 20
PLOTTED_SAMPLES_MAX = 2000

Rows = list[dict[str, str]]
"""A value that is shown as a table. Each row maps the headings to quoted cells."""


def _truncate(reply: Reply) -> Reply:
    items = tuple(map(_truncate, reply.items[:ITEMS_SHOWN_MAX]))
    return replace(reply, data=reply.data[:STRING_SHOWN_MAX_BYTES], items=items)


def _format_start(reply: Reply) -> str:
    return format_reply(_truncate(reply))


def _format_scan(reply: Reply) -> str:
    return _format_start(reply.items[1])


def _tabulate(reply: Reply, *headings: str) -> Rows:
    cells = [format_reply(item) for item in _truncate(reply).items]
    return [dict(zip(headings, pair, strict=True)) for pair in zip(cells[::2], cells[1::2], strict=True)]


def _format_json(reply: Reply) -> str:
    return "".join(each if each.isprintable() else json.dumps(each)[1:-1] for each in _truncate(reply).text)


def _format_samples(reply: Reply) -> str:
    return "\n".join("  ".join(part.text for part in sample.items) for sample in reply.items) or "(no samples)"


def _format_dump(reply: Reply) -> str:
    """Format what a module has saved, without the RDB framing and compression."""
    if reply.data[0] != rdb.TYPE_MODULE_2:
        return _format_start(reply)
    _, after_type_id = rdb.read_length(reply.data, 1)
    parts = [part for _, part in read_parts(reply.data, after_type_id)[0][:ITEMS_SHOWN_MAX]]
    return "\n".join(_format_start(Reply("$", part)) if isinstance(part, bytes) else str(part) for part in parts)


class Preview(NamedTuple):
    """How to show a type. The key is inserted after the first word of `command`."""

    command: bytes
    note: str = "The first elements, up to 4 KiB of each."
    format: Callable[[Reply], str | Rows] = _format_start
    reads_whole_value: bool = False


_START = "At most the first 4 KiB."
_SUMMARY = "A summary, because this type does not keep its items."
PREVIEWS = {
    "string": Preview(b"GETRANGE 0 4095", _START),
    "list": Preview(b"LRANGE 0 99"),
    "hash": Preview(b"HSCAN 0 COUNT 100", format=lambda reply: _tabulate(reply.items[1], "Field", "Value")),
    "set": Preview(b"SSCAN 0 COUNT 100", format=_format_scan),
    "zset": Preview(b"ZRANGE 0 99 WITHSCORES", format=lambda reply: _tabulate(reply, "Member", "Score")),
    "array": Preview(b"ARSCAN 0 18446744073709551614 LIMIT 100"),
    "stream": Preview(b"XRANGE - + COUNT 100"),
    "ReJSON-RL": Preview(b"JSON.GET", _START, _format_json, reads_whole_value=True),
    "vectorset": Preview(b"VRANGE - + 100"),
    "TSDB-TYPE": Preview(
        b"TS.REVRANGE - + COUNT 10", f"Up to the latest {PLOTTED_SAMPLES_MAX:,} samples are plotted.", _format_samples
    ),
    "PyBloom": Preview(b"BF.INFO", _SUMMARY),
    "PyCuckoo": Preview(b"CF.INFO", _SUMMARY),
    "PyCMS": Preview(b"CMS.INFO", _SUMMARY),
    "PySuggest": Preview(b"FT.SUGLEN", "The number of suggestions."),
    "PyTDigest": Preview(b"TDIGEST.INFO", _SUMMARY),
    "PyTopK": Preview(b"TOPK.LIST WITHCOUNT", reads_whole_value=True),
}
_ANY_TYPE = Preview(b"DUMP", "The start of the value, as its module saves it.", _format_dump, reads_whole_value=True)


def describe_key(session: Session, key: bytes) -> dict[str, Any]:
    """Return a key's type, TTL and size, the start of its value, and a note on what is shown."""
    kind = require_success(session.run([b"TYPE", key])).text
    ttl_ms, size_bytes = (
        int(reply.data) if reply.kind == ":" else None
        for reply in (session.run([b"PTTL", key]), session.run([b"MEMORY", b"USAGE", key]))
    )
    preview = PREVIEWS.get(kind, _ANY_TYPE)
    return {
        "type": kind,
        "ttl_ms": ttl_ms,
        "size_bytes": size_bytes,
        "address": str(session.address),
        "value": "" if kind == "none" else _read_value(session, key, preview, size_bytes or 0),
        "note": preview.note,
        "samples": _read_samples(session, key) if kind == "TSDB-TYPE" else [],
    }


def _read_samples(session: Session, key: bytes) -> list[tuple[int, float | None]]:
    """Return the latest samples of a time series in ascending order, with None for what JSON cannot represent."""
    reply = require_success(session.run([b"TS.REVRANGE", key, b"-", b"+", b"COUNT", b"%d" % PLOTTED_SAMPLES_MAX]))
    samples = [(int(each.items[0].data), float(each.items[1].data)) for each in reversed(reply.items)]
    return [(time_ms, value if math.isfinite(value) else None) for time_ms, value in samples]


def _read_value(session: Session, key: bytes, preview: Preview, size_bytes: int) -> str | Rows:
    if preview.reads_whole_value and size_bytes > SERIALIZED_MAX_BYTES:
        return "(not shown: the value is too large. Read a part of it in the console.)"
    name, *options = preview.command.split()
    try:
        reply = require_success(session.run([name, key, *options]))
    except NodeUnreachable as error:  # also raised for a reply that is too large
        return f"(not shown: {error})"
    shown = format_reply(reply) if reply == NULL else preview.format(reply)
    return shown[:CHARACTERS_SHOWN_MAX] if isinstance(shown, str) else shown
