"""The string type. A value is `bytes`, or a `bytearray` once it has been modified in place."""

from typing import Any

from pyredis_cluster.node.protocol.arguments.numbers import INT64_MAX_CHARS, integer_or_none

from ...codecs import rdb
from .. import rewrite
from ..base import Commands, Encoded, Limits, Loaded, ValueType, encoding, register
from ..digest import mix

EMBEDDED_MAX_BYTES = 41
"""Redis reports a string as `embstr` if the key and the value together are no longer than this."""


def encoding_under(key: bytes, value: Any) -> bytes:
    """Return the encoding of a value of any type that is stored under `key`."""
    name = encoding(value)
    return b"raw" if name == b"embstr" and len(key) + len(value) > EMBEDDED_MAX_BYTES else name


@register
class StringType(ValueType[bytes | bytearray]):
    name = b"string"
    classes = (bytes, bytearray)
    group = acl_category = "string"
    event_class = "$"
    rdb_types = (rdb.TYPE_STRING,)
    object_type = 0

    def encoding(self, value: bytes | bytearray) -> bytes:
        if type(value) is bytearray or len(value) > EMBEDDED_MAX_BYTES:
            return b"raw"
        return b"int" if len(value) <= INT64_MAX_CHARS and integer_or_none(value) is not None else b"embstr"

    def copy(self, value: bytes | bytearray) -> bytes | bytearray:
        return value[:]

    def content_bytes(self, value: bytes | bytearray, samples: int) -> int:
        return 0

    def digest(self, value: bytes | bytearray, digest: int) -> int:
        return mix(digest, value)

    def save(self, value: bytes | bytearray) -> Encoded:
        return rdb.TYPE_STRING, (rdb.encode_string(value),)

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        return rdb.read_string(buffer, position)

    def rewrite(self, key: bytes, value: bytes | bytearray) -> Commands:
        step = rewrite.COMMAND_MAX_BYTES
        yield [b"SET", key, bytes(value[:step])]
        for start in range(step, len(value), step):
            yield [b"APPEND", key, bytes(value[start : start + step])]
