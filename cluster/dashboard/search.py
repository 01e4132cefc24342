"""The list of search indexes, and the query box."""

import time
from typing import Any

from pyredis_cluster.node.protocol.quoting import quote

from ..shell.replies import Reply
from ..shell.session import Session
from .keys import require_success

INDEXES_SHOWN_MAX = 100
PAGE_RESULTS = 10
FIELDS_SHOWN_MAX = 32
CHARACTERS_SHOWN_MAX = 300


def _to_dict(reply: Reply) -> dict[str, Reply]:
    """Pair names with values. In RESP2, a field's flags follow its pairs."""
    return {name.text: value for name, value in zip(reply.items[::2], reply.items[1::2], strict=False)}


def _format_text(reply: Reply) -> str:
    """Return the start of a text without control characters, or the size of binary data such as a vector."""
    try:
        text = reply.data.decode()
    except UnicodeDecodeError:
        return f"({len(reply.data):,} bytes)"
    shown = "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text[:CHARACTERS_SHOWN_MAX])
    return shown + "…" * (len(text) > CHARACTERS_SHOWN_MAX)


def list_indexes(session: Session) -> dict[str, Any]:
    """Describe the indexes that the user may query."""
    names = sorted(each.data for each in require_success(session.run([b"FT._LIST"])).items)
    rows, missing = [], []
    for name in names[:INDEXES_SHOWN_MAX]:
        if (reply := session.run([b"FT.INFO", name])).is_error:
            missing.append(f"{quote(name).decode()}: {reply.text}")
        else:
            rows.append({"name": quote(name).decode(), **_describe_index(_to_dict(reply))})
    if len(names) > INDEXES_SHOWN_MAX:
        missing.append(f"Only the first {INDEXES_SHOWN_MAX} of {len(names):,} indexes are shown.")
    return {"rows": rows, "missing": missing}


def _describe_index(info: dict[str, Reply]) -> dict[str, Any]:
    definition, fields = _to_dict(info["index_definition"]), map(_to_dict, info["attributes"].items)
    return {
        "key_type": definition["key_type"].text,
        "prefixes": [*map(_format_text, definition["prefixes"].items)],
        "fields": [(_format_text(field["attribute"]), field["type"].text) for field in fields],
        "documents": int(info["num_docs"].data),
        "failures": int(info["hash_indexing_failures"].data),
        "progress": float(info["percent_indexed"].data),
    }


def run_query(session: Session, index: bytes, query: str, page: int) -> dict[str, Any]:
    """Return a page of results. The first is 0."""
    options = b"WITHSCORES LIMIT %d %d DIALECT 2" % (page * PAGE_RESULTS, PAGE_RESULTS)
    started_s = time.monotonic()
    reply = session.run([b"FT.SEARCH", index, query.encode(errors="replace"), *options.split()])
    took_ms = (time.monotonic() - started_s) * 1000
    total, *items = require_success(reply).items
    rows = [
        {"key": quote(key.data).decode(), "score": f"{float(score.data):.3g}", "fields": _format_fields(fields)}
        for key, score, fields in zip(items[::3], items[1::3], items[2::3], strict=True)
    ]
    count = int(total.data)
    return {"total": count, "rows": rows, "has_more": count > (page + 1) * PAGE_RESULTS, "took_ms": took_ms}


def _format_fields(fields: Reply) -> list[tuple[str, str]]:
    texts = [*map(_format_text, fields.items[: 2 * FIELDS_SHOWN_MAX])]
    return [*zip(texts[::2], texts[1::2], strict=True)]
