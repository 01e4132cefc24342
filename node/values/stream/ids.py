"""Stream IDs in arguments and replies, and what goes with them: `<ms>-<seq>` is one integer, ms << 64 | seq.

Redis: streamGenericParseIDOrReply.
"""

from __future__ import annotations

import re
from typing import Final

from ...errors import CommandError
from ...native.binding import overridden_in_c
from ...resp.reply import bulk_array
from .block import ID_MAX, SEQUENCE_BITS, UINT64_MAX, Entry
from .groups import Group

_ID_MAX_CHARS: Final = 127
_ID = re.compile(rb"\+?(\d+)(?:-\+?(\d+))?")

INVALID: Final = CommandError("Invalid stream ID specified as stream command argument")


@overridden_in_c("stream_id")
def _plain_id(text: bytes, missing_sequence: int) -> int | None:
    """The ID where C reads it, which is in the plainest case; else None."""
    return None


def id_or_none(text: bytes, missing_sequence: int = 0) -> int | None:
    """id_or_none(b"5-1") -> 5 << 64 | 1, or None for what is no ID; without a sequence it gets the missing one."""
    plain = _plain_id(text, missing_sequence)
    if plain is not None:
        return plain
    matched = _ID.fullmatch(text)
    if matched is None or len(text) > _ID_MAX_CHARS:
        return None
    ms, sequence = matched.groups()
    parsed_ms, parsed_sequence = int(ms), missing_sequence if sequence is None else int(sequence)
    if parsed_ms > UINT64_MAX or parsed_sequence > UINT64_MAX:
        return None
    return parsed_ms << SEQUENCE_BITS | parsed_sequence


def parse_id(text: bytes, missing_sequence: int = 0) -> int:
    """parse_id(b"5-1") -> 5 << 64 | 1; an error for what is no ID, `-` and `+` among it."""
    found = _plain_id(text, missing_sequence)
    if found is None:
        found = id_or_none(text, missing_sequence)
        if found is None:
            raise INVALID
    return found


def parse_any_id(text: bytes, missing_sequence: int = 0) -> int:
    """parse_any_id(b"+") -> the highest ID that there can be; `-` is the lowest."""
    if text == b"-":
        return 0
    return ID_MAX if text == b"+" else parse_id(text, missing_sequence)


def parse_start(text: bytes) -> int:
    """parse_start(b"(5-1") -> 5 << 64 | 2: the first ID of an interval."""
    if len(text) < 2 or text[:1] != b"(":
        return parse_any_id(text)
    found = parse_id(text[1:])
    if found == ID_MAX:
        raise CommandError("invalid start ID for the interval")
    return found + 1


def parse_end(text: bytes) -> int:
    """parse_end(b"(5-1") -> 5 << 64: the last ID of an interval; b"5" means all of that millisecond."""
    if len(text) < 2 or text[:1] != b"(":
        return parse_any_id(text, UINT64_MAX)
    found = parse_id(text[1:], UINT64_MAX)
    if found == 0:
        raise CommandError("invalid end ID for the interval")
    return found - 1


@overridden_in_c("stream_id_text")
def format_id(entry_id: int) -> bytes:
    """format_id(5 << 64 | 1) -> b"5-1"."""
    return b"%d-%d" % (entry_id >> SEQUENCE_BITS, entry_id & UINT64_MAX)


@overridden_in_c("stream_reply")
def format_entries(ids: list[int], entries: list[Entry]) -> bytes:
    """format_entries(ids, entries) -> each as [ID, [field, value, ...]] for a reply, one behind the other. O(n)."""
    return b"".join(
        [
            b"*2\r\n$%d\r\n%b\r\n%b" % (len(text), text, bulk_array(entry))
            for text, entry in zip(map(format_id, ids), entries, strict=True)
        ]
    )


def claimed(name: bytes, group_name: bytes, group: Group, entry_id: int, last_id: int) -> list[bytes]:
    """claimed(key, b"group", group, id, last_id) -> the XCLAIM that makes the entry pending elsewhere as it is here."""
    consumer, when_ms, count = group.pending[entry_id]
    return [
        *(b"XCLAIM", name, group_name, consumer.name, b"0", format_id(entry_id), b"TIME", b"%d" % when_ms),
        *(b"RETRYCOUNT", b"%d" % count, b"FORCE", b"JUSTID", b"LASTID", format_id(last_id)),
    ]
