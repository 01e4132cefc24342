"""The set type."""

from ...codecs import intset, listpack, rdb
from ...codecs.errors import RdbFormatError
from ..base import Commands, Encoded, Limits, Loaded, ValueType, register
from ..digest import hash_bytes, mix_unordered
from ..readers import StringsReader, read_blob, write_strings
from ..rewrite import batched_commands
from ..sizes import mapping_bytes
from .value import INTSET, Set


@register
class SetType(ValueType[Set]):
    name = b"set"
    classes = (Set,)
    group = acl_category = "set"
    event_class = "s"
    rdb_types = (rdb.TYPE_SET, rdb.TYPE_SET_INTSET, rdb.TYPE_SET_LISTPACK)
    object_type = 2

    def encoding(self, value: Set) -> bytes:
        return value.encoding

    def copy(self, value: Set) -> Set:
        return value.copy()

    def content_bytes(self, value: Set, samples: int) -> int:
        return mapping_bytes(value.entries, samples)

    def digest(self, value: Set, digest: int) -> int:
        return mix_unordered(digest, map(hash_bytes, value))

    def save(self, value: Set) -> Encoded:
        if value.encoding == INTSET:
            return rdb.TYPE_SET_INTSET, (rdb.encode_string(intset.encode(map(int, value.entries))),)
        # Even a small set is written member by member, because Redis 7.0 cannot read TYPE_SET_LISTPACK.
        return rdb.TYPE_SET, write_strings(len(value), value.entries)

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        if rdb_type == rdb.TYPE_SET:
            count, position = rdb.read_length(buffer, position)
            return StringsReader(count, build_set), position
        decode = listpack.decode if rdb_type == rdb.TYPE_SET_LISTPACK else _decode_intset
        return read_blob(buffer, position, lambda blob: build_set(decode(blob), limits))

    def rewrite(self, key: bytes, value: Set) -> Commands:
        return batched_commands([b"SADD", key], value)


def build_set(members: list[bytes], limits: Limits) -> Set | None:
    if not members:
        return None
    value = Set.of(members, limits)
    if len(value) != len(members):
        raise RdbFormatError("duplicate set members")
    return value


def _decode_intset(blob: bytes) -> list[bytes]:
    return [b"%d" % member for member in intset.decode(blob)]
