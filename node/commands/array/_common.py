"""The arguments and replies that array commands share."""

import re
from collections.abc import Iterable

from ...execution.client import Client
from ...protocol.arguments.numbers import INT64_MAX, UINT64_MAX, integer_or_none, parse_integer
from ...protocol.errors import CommandError
from ...protocol.reply import array, bulk, integer
from ...storage.types.array.value import INDEX_MAX

_UNSIGNED = re.compile(rb"\s*+([+-]?)(?=\d)0*+(\d{0,20})(?:\0|\Z)")


def parse_index(arg: bytes, highest: int = INDEX_MAX) -> int:
    """Parse an index. Like Redis's string2ull, this also accepts the other spellings that strtoull does."""
    index = integer_or_none(arg)
    if index is None and (found := _UNSIGNED.match(arg)) and (magnitude := int(found[2] or 0)) <= UINT64_MAX:
        index = -magnitude & UINT64_MAX if found[1] == b"-" else magnitude
    if index is None or not 0 <= index <= highest:
        raise CommandError("invalid array index")
    return index


def parse_limit(arg: bytes) -> int:
    limit = parse_integer(arg)
    if limit <= 0:
        raise CommandError("LIMIT must be positive")
    return limit


def index_reply(client: Client, index: int) -> bytes:
    """Encode an index, as a big number if RESP's signed integers cannot hold it."""
    return integer(index) if index <= INT64_MAX else client.resp.big_number(b"%d" % index)


def items_reply(client: Client, items: Iterable[tuple[int, bytes]]) -> bytes:
    return array([b"*2\r\n" + index_reply(client, index) + bulk(element) for index, element in items])
