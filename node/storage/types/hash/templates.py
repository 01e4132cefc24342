"""Read the template encodings of RDB version 15 (Redis 8.10), in which hashes share their field names.

A file defines each template once, and its hashes refer to them by ID. A DUMP payload has the names before the values.
The values are either plain strings, or a listpack that starts with the template's ID.
"""

from collections.abc import Mapping
from itertools import chain
from typing import Final

from ....protocol.arguments.numbers import integer_or_none
from ...codecs import listpack, rdb
from ...codecs.errors import RdbFormatError
from ..readers import read_blob

TYPES_WITH_NAMES: Final = (rdb.TYPE_HASH_TMPL_LP, rdb.TYPE_HASH_TMPL_ARRAY)
TYPES_WITH_ID: Final = (rdb.TYPE_HASH_TMPL_LP_REF, rdb.TYPE_HASH_TMPL_ARRAY_REF)
_NAMES_IN_LISTPACK, _NAMES_AS_STRINGS = 0, 1


def read_template(buffer: bytes, position: int, templates: dict[int, list[bytes]]) -> int:
    """Add a definition to `templates`, and return the position after it."""
    template_id, position = rdb.read_length(buffer, position)
    if template_id in templates:
        raise RdbFormatError(f"duplicate hash template {template_id}", position)
    templates[template_id], position = _read_strings(buffer, *rdb.read_length(buffer, position))
    return position


def read_with_names(rdb_type: int, buffer: bytes, position: int) -> tuple[list[bytes], int]:
    """Return the alternating fields and values of a self-contained hash, and the position after it."""
    layout, position = rdb.read_length(buffer, position)
    if layout == _NAMES_IN_LISTPACK:
        names, position = read_blob(buffer, position, listpack.decode)
    elif layout == _NAMES_AS_STRINGS:
        names, position = _read_strings(buffer, *rdb.read_length(buffer, position))
    else:
        raise RdbFormatError(f"unknown format {layout} of a hash template's fields", position)
    if rdb_type == rdb.TYPE_HASH_TMPL_LP:
        (_, values), position = read_blob(buffer, position, _decode_values)
    else:
        values, position = _read_strings(buffer, len(names), position)
    return _interleave(names, values, position), position


def read_with_id(
    rdb_type: int, buffer: bytes, position: int, templates: Mapping[int, list[bytes]]
) -> tuple[list[bytes], int]:
    """Like `read_with_names`, for a hash that refers to one of `templates`."""
    if rdb_type == rdb.TYPE_HASH_TMPL_LP_REF:
        (template_id, values), position = read_blob(buffer, position, _decode_values)
    else:
        template_id, position = rdb.read_length(buffer, position)
        values, position = _read_strings(buffer, len(templates.get(template_id, ())), position)
    if template_id not in templates:
        raise RdbFormatError(f"unknown hash template {template_id}", position)
    return _interleave(templates[template_id], values, position), position


def _read_strings(buffer: bytes, count: int, position: int) -> tuple[list[bytes], int]:
    strings = []
    for _ in range(count):
        string, position = rdb.read_string(buffer, position)
        strings.append(string)
    return strings, position


def _decode_values(blob: bytes) -> tuple[int, list[bytes]]:
    entries = listpack.decode(blob)
    if not entries or (template_id := integer_or_none(entries[0])) is None:
        raise RdbFormatError("hash has no template ID")
    return template_id, entries[1:]


def _interleave(names: list[bytes], values: list[bytes], position: int) -> list[bytes]:
    if not names or len(names) != len(values):
        raise RdbFormatError(f"hash has {len(values)} values for a template of {len(names)} fields", position)
    return [*chain.from_iterable(zip(names, values, strict=True))]
