"""The constants of the RDB format and its encoding of lengths and strings (Redis: rdb.h, rdb.c).

The `read_*` functions take a buffer and a position, and return a value and the position after it. They raise
`NeedMoreData` if the buffer ends too early, and `RdbFormatError` for invalid data.
"""

import struct
from typing import Final

from ...native.binding import native
from ...protocol.arguments.numbers import integer_or_none
from .errors import RdbFormatError
from .lzf import compress, decompress

MAGIC: Final = b"REDIS"
MAGIC_VALKEY: Final = b"VALKEY"
"""The signature of Valkey's files since `VERSION_VALKEY`."""
VERSION_MAX: Final = 14
"""The newest version that a node reads: Redis 8.8's."""
VERSION_VALKEY: Final = 80
"""Valkey 9's version, which a node also reads. Higher numbers are Valkey's too."""
VERSION_WRITTEN: Final = 10
"""The version that we write: Redis 7.0's. Only arrays and streams with newer features have newer type codes."""
VERSION_WITH_FIELD_TTLS: Final = 12
"""The version that we write if a hash has field TTLs: Redis 7.4's."""
VERSION_WITH_ARRAYS: Final = 14
"""The version of an array's DUMP payload: Redis 8.8's."""
VERSION_WITH_CHECKSUM: Final = 5

TYPE_STRING: Final = 0
TYPE_LIST: Final = 1
TYPE_SET: Final = 2
TYPE_ZSET: Final = 3
TYPE_HASH: Final = 4
TYPE_ZSET_2: Final = 5
TYPE_MODULE_2: Final = 7
TYPE_HASH_ZIPMAP: Final = 9
TYPE_LIST_ZIPLIST: Final = 10
TYPE_SET_INTSET: Final = 11
TYPE_ZSET_ZIPLIST: Final = 12
TYPE_HASH_ZIPLIST: Final = 13
TYPE_LIST_QUICKLIST: Final = 14
TYPE_STREAM_LISTPACKS: Final = 15
TYPE_HASH_LISTPACK: Final = 16
TYPE_ZSET_LISTPACK: Final = 17
TYPE_LIST_QUICKLIST_2: Final = 18
TYPE_STREAM_LISTPACKS_2: Final = 19
TYPE_SET_LISTPACK: Final = 20
TYPE_STREAM_LISTPACKS_3: Final = 21
TYPE_HASH_METADATA_PRE_GA: Final = 22
TYPE_HASH_LISTPACK_EX_PRE_GA: Final = 23
TYPE_HASH_METADATA: Final = 24
TYPE_HASH_LISTPACK_EX: Final = 25
TYPE_STREAM_LISTPACKS_4: Final = 26
TYPE_STREAM_LISTPACKS_5: Final = 27
TYPE_ARRAY: Final = 28
TYPE_HASH_TMPL_LP: Final = 29
TYPE_HASH_TMPL_LP_REF: Final = 30
TYPE_HASH_TMPL_ARRAY: Final = 31
TYPE_HASH_TMPL_ARRAY_REF: Final = 32
TYPE_VALKEY_HASH_2: Final = 256 + 22
"""Valkey's type 22."""
TYPE_FOREIGN_MIN: Final = 22
"""From this type code on, Redis and Valkey use the same numbers for different things."""
ENCODING_NAMES: Final = {
    TYPE_HASH_ZIPMAP: "Zipmap",
    TYPE_LIST_ZIPLIST: "List ziplist",
    TYPE_SET_INTSET: "Intset",
    TYPE_ZSET_ZIPLIST: "Zset ziplist",
    TYPE_HASH_ZIPLIST: "Hash ziplist",
    TYPE_LIST_QUICKLIST: "Quicklist",
    TYPE_LIST_QUICKLIST_2: "Quicklist",
    TYPE_HASH_LISTPACK: "Hash listpack",
    TYPE_ZSET_LISTPACK: "Zset listpack",
    TYPE_SET_LISTPACK: "Set listpack",
    TYPE_STREAM_LISTPACKS: "Stream listpack",
    TYPE_STREAM_LISTPACKS_2: "Stream listpack",
    TYPE_STREAM_LISTPACKS_3: "Stream listpack",
}
"""The names that Redis uses in its log."""

OPCODE_MIN: Final = 100
"""Lower codes are types, which a key follows."""
OPCODES_ENTERPRISE: Final = (107, 121)
"""Redis Enterprise's RAM_LRU and SLOT_NUM, which are hints of one number each."""
OPCODE_HASH_TEMPLATE: Final = 242
OPCODE_SLOT_INFO: Final = 244
OPCODE_FUNCTION2: Final = 245
OPCODE_FUNCTION_PRE_GA: Final = 246
OPCODE_MODULE_AUX: Final = 247
OPCODE_IDLE: Final = 248
OPCODE_FREQ: Final = 249
OPCODE_AUX: Final = 250
OPCODE_RESIZEDB: Final = 251
OPCODE_EXPIRETIME_MS: Final = 252
OPCODE_EXPIRETIME: Final = 253
OPCODE_SELECTDB: Final = 254
OPCODE_EOF: Final = 255

_UNSUPPORTED_RECORDS: Final = {
    33: "BITMAP or GCRA",
    34: "SET_LISTPACK_EX, a set with member TTLs",
    35: "SET_METADATA, a set with member TTLs",
    36: "GCRA",
    241: "KEY_NOEVICT, from BLESS",
    243: "KEY_META, a module's metadata of a key",
    256 + 23: "PATH_HASH",
    256 + 242: "UPDATE, from a forkless snapshot",
    256 + 243: "SLOT_IMPORT, a slot migration in progress",
}

QUICKLIST_NODE_PLAIN: Final = 1
QUICKLIST_NODE_PACKED: Final = 2

MODULE_OPCODE_EOF: Final = 0
MODULE_OPCODE_SINT: Final = 1
MODULE_OPCODE_UINT: Final = 2
MODULE_OPCODE_FLOAT: Final = 3
MODULE_OPCODE_DOUBLE: Final = 4
MODULE_OPCODE_STRING: Final = 5

_ENCODING_INT8: Final = 0xC0
_ENCODING_INT16: Final = 0xC1
_ENCODING_INT32: Final = 0xC2
_ENCODING_LZF: Final = 0xC3
_LENGTH_32: Final = 0x80
_LENGTH_64: Final = 0x81
_INTEGER_STRING_MAX_BYTES: Final = 11
"""The length of the longest 32-bit integer in decimal."""
_COMPRESSED_STRING_MIN: Final = 20
"""Redis does not compress strings up to this length."""
_INTEGER_STARTS: Final = b"-0123456789"

_pack_int8 = struct.Struct("<Bb").pack
_pack_int16 = struct.Struct("<Bh").pack
_pack_int32 = struct.Struct("<Bi").pack
INT64 = struct.Struct("<q")
DOUBLE = struct.Struct("<d")


class NeedMoreData(Exception):
    """The buffer must extend to position `needed` before parsing can continue."""

    def __init__(self, needed: int) -> None:
        self.needed = needed
        super().__init__(needed)


def qualified_type(value_type: int, *, is_valkey: bool) -> int:
    """Return the type code, offset by 256 if it is specific to Valkey."""
    return value_type + 256 if is_valkey and value_type >= TYPE_FOREIGN_MIN else value_type


def describe_unsupported(code: int) -> str:
    """Name a type or an opcode that cannot be read, given its `qualified_type`."""
    record = f"{'Valkey ' * (code >= 256)}RDB {'type' if code % 256 < OPCODE_MIN else 'opcode'} {code % 256}"
    return (
        f"unsupported {record} ({_UNSUPPORTED_RECORDS[code]})" if code in _UNSUPPORTED_RECORDS else f"unknown {record}"
    )


def _length(value: int) -> bytes:
    if value < 1 << 6:
        return bytes((value,))
    if value < 1 << 14:
        return (0x4000 | value).to_bytes(2, "big")
    if value < 1 << 32:
        return b"\x80" + value.to_bytes(4, "big")
    return b"\x81" + value.to_bytes(8, "big")


_SHORT_LENGTHS: Final = [_length(value) for value in range(1024)]


def encode_length(value: int) -> bytes:
    """Encode a length in 1, 2, 5 or 9 bytes."""
    return _SHORT_LENGTHS[value] if value < 1024 else _length(value)


def encode_string(string: bytes | bytearray) -> bytes:
    """Encode a string, as an integer or compressed where that applies. O(n)."""
    size = len(string)
    if 0 < size <= _INTEGER_STRING_MAX_BYTES and string[0] in _INTEGER_STARTS:
        value = integer_or_none(string)
        if value is not None:
            if -128 <= value < 128:
                return _pack_int8(_ENCODING_INT8, value)
            if -32768 <= value < 32768:
                return _pack_int16(_ENCODING_INT16, value)
            if -2147483648 <= value < 2147483648:
                return _pack_int32(_ENCODING_INT32, value)
    if size > _COMPRESSED_STRING_MIN and (compressed := compress(string)) is not None:
        return b"%c%b%b%b" % (_ENCODING_LZF, encode_length(len(compressed)), encode_length(size), compressed)
    return (_SHORT_LENGTHS[size] if size < 1024 else _length(size)) + string


def read_bytes(buffer: bytes, position: int, count: int) -> tuple[bytes, int]:
    stop = position + count
    if stop > len(buffer):
        raise NeedMoreData(stop)
    return buffer[position:stop], stop


def read_int64(buffer: bytes, position: int) -> tuple[int, int]:
    stop = position + INT64.size
    if stop > len(buffer):
        raise NeedMoreData(stop)
    return INT64.unpack_from(buffer, position)[0], stop


def read_length(buffer: bytes, position: int) -> tuple[int, int]:
    end = len(buffer)
    if position >= end:
        raise NeedMoreData(position + 1)
    first = buffer[position]
    if first < 0x40:
        return first, position + 1
    if first < 0x80:
        width = 2
    elif first == _LENGTH_32:
        width = 5
    elif first == _LENGTH_64:
        width = 9
    else:
        raise RdbFormatError("unknown length encoding", position)
    if position + width > end:
        raise NeedMoreData(position + width)
    if width == 2:
        return (first & 63) << 8 | buffer[position + 1], position + 2
    return int.from_bytes(buffer[position + 1 : position + width], "big"), position + width


def read_string(buffer: bytes, position: int) -> tuple[bytes, int]:
    end = len(buffer)
    if position >= end:
        raise NeedMoreData(position + 1)
    first = buffer[position]
    if first < 0x40:
        stop = position + 1 + first
        if stop > end:
            raise NeedMoreData(stop)
        return buffer[position + 1 : stop], stop
    if first < 0xC0:
        size, start = read_length(buffer, position)
        stop = start + size
        if stop > end:
            raise NeedMoreData(stop)
        return buffer[start:stop], stop
    if first == _ENCODING_LZF:
        size, start = read_length(buffer, position + 1)
        original_size, start = read_length(buffer, start)
        stop = start + size
        if stop > end:
            raise NeedMoreData(stop)
        return decompress(buffer[start:stop], original_size), stop
    if first > _ENCODING_LZF:
        raise RdbFormatError("unknown string encoding", position)
    stop = position + 1 + (1 << (first & 3))
    if stop > end:
        raise NeedMoreData(stop)
    return b"%d" % int.from_bytes(buffer[position + 1 : stop], "little", signed=True), stop


def read_strings(buffer: bytes, position: int, count: int, found: list[bytes]) -> int:
    """Append up to `count` strings to `found`, and return the position after them.

    Fewer are read if the buffer ends first. `NeedMoreData` is raised only if not even one is complete.
    """
    initial_count = len(found)
    if native is not None:
        position = native.rdb_strings(buffer, position, count, found)
        count -= len(found) - initial_count
    try:
        for _ in range(count):
            string, position = read_string(buffer, position)
            found.append(string)
    except NeedMoreData:
        if len(found) == initial_count:
            raise
    return position
