"""Parsing and formatting of stream IDs (Redis: streamGenericParseIDOrReply).

The ID `<ms>-<seq>` is represented as the integer `ms << 64 | seq`.
"""

import re
from collections.abc import Iterable
from typing import Final

from pyredis_cluster.node.native.binding import overridden_in_c
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.protocol.reply import array, bulk, bulk_array

from ...int_dict import KEY_BYTES
from .block import ID_MAX, SEQUENCE_BITS, UINT64_MAX, Entry
from .groups import Group, saturate

_ID_MAX_CHARS: Final = 127
_ID = re.compile(rb"\s*\+?(\d+)(?:-\s*\+?(\d+))?")

INVALID: Final = CommandError("Invalid stream ID specified as stream command argument")


@overridden_in_c("stream_id")
def id_or_none(arg: bytes, missing_sequence: int = 0) -> int | None:
    """Parse an ID, or return None if it is invalid. `missing_sequence` applies if it has no sequence number."""
    matched = _ID.fullmatch(arg)
    if matched is None or len(arg) > _ID_MAX_CHARS:
        return None
    ms, sequence = matched.groups()
    parsed_ms, parsed_sequence = int(ms), missing_sequence if sequence is None else int(sequence)
    if parsed_ms > UINT64_MAX or parsed_sequence > UINT64_MAX:
        return None
    return parsed_ms << SEQUENCE_BITS | parsed_sequence


def parse_id(arg: bytes, missing_sequence: int = 0) -> int:
    """Parse an explicit ID. Raise `CommandError` for anything else, including `-` and `+`."""
    found = id_or_none(arg, missing_sequence)
    if found is None:
        raise INVALID
    return found


def parse_ids(args: Iterable[bytes]) -> list[int]:
    """Parse explicit IDs, or raise `CommandError`."""
    ids = []
    for arg in args:
        if (found := id_or_none(arg)) is None:
            raise INVALID
        ids.append(found)
    return ids


def parse_any_id(arg: bytes, missing_sequence: int = 0) -> int:
    """Parse an ID, `-` (the lowest possible) or `+` (the highest)."""
    if arg == b"-":
        return 0
    return ID_MAX if arg == b"+" else parse_id(arg, missing_sequence)


def parse_start(arg: bytes) -> int:
    """Parse the start of a range, which may be exclusive, and return its first ID."""
    if len(arg) < 2 or arg[:1] != b"(":
        return parse_any_id(arg)
    found = parse_id(arg[1:])
    if found == ID_MAX:
        raise CommandError("invalid start ID for the interval")
    return found + 1


def parse_end(arg: bytes) -> int:
    """Parse the end of a range and return its last ID. A bare timestamp includes all its sequence numbers."""
    if len(arg) < 2 or arg[:1] != b"(":
        return parse_any_id(arg, UINT64_MAX)
    found = parse_id(arg[1:], UINT64_MAX)
    if found == 0:
        raise CommandError("invalid end ID for the interval")
    return found - 1


@overridden_in_c("stream_id_text")
def format_id(entry_id: int) -> bytes:
    return b"%d-%d" % (entry_id >> SEQUENCE_BITS, entry_id & UINT64_MAX)


@overridden_in_c("stream_reply")
def format_entries(ids: list[int], entries: list[Entry]) -> bytes:
    """Encode entries as an array of [ID, [field, value, ...]]. O(n)."""
    pairs = zip(map(format_id, ids), entries, strict=True)
    return array([b"*2\r\n%b%b" % (bulk(text), bulk_array(entry)) for text, entry in pairs])


def format_entry(entry_id: int, entry: Entry) -> bytes:
    return format_entries([entry_id], [entry]).removeprefix(b"*1\r\n")


def setid_command(name: bytes, group_name: bytes, group: Group) -> list[bytes]:
    """Return the XGROUP SETID that replicates a group's position."""
    read = saturate(group.entries_read)
    return [b"XGROUP", b"SETID", name, group_name, format_id(group.last_id), b"ENTRIESREAD", b"%d" % read]


def claim_command(name: bytes, group_name: bytes, group: Group, entry_id: int, last_id: int) -> list[bytes]:
    """Return the XCLAIM command that recreates a pending entry on a replica or in the AOF."""
    consumer, when_ms, count = group.pending.encoded[entry_id.to_bytes(KEY_BYTES)]
    return [
        b"XCLAIM", name, group_name, consumer.name, b"0", format_id(entry_id), b"TIME", b"%d" % when_ms,
        b"RETRYCOUNT", b"%d" % count, b"FORCE", b"JUSTID", b"LASTID", format_id(last_id),
    ]  # fmt: skip
