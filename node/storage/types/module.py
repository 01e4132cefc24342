"""The value types of modules, and their RDB encoding (Redis: RDB_TYPE_MODULE_2).

A value is saved as its type's ID, one string and an end marker. Its module converts that string to and from an object.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from ..codecs import rdb
from ..codecs.errors import RdbFormatError
from .base import LOADERS, Commands, DefaultLimits, Encoded, Limits, Loaded, ValueType, add_type
from .digest import mix
from .readers import PartsReader
from .rewrite import restore_command

GROUP: Final = "module"
"""The group of all module commands."""

ENCODING_MAX: Final = 1023
_NAME_LENGTH: Final = 9
_NAME_CHARACTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
_NAME: Final = re.compile(r"[\w-]{1,9}", re.ASCII)
_OBJ_MODULE: Final = 5


class MissingModuleError(RdbFormatError):
    """A value belongs to a module that is not loaded."""


class Box:
    """Holds a module's object in the keyspace, so that no other code depends on the object's class.

    Each module type has its own subclass.
    """

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value


@dataclass(frozen=True, slots=True)
class OpaqueValue:
    """A value whose module is not loaded. Tools can copy it to a server, but a node never stores one.

    Attributes:
        encoded: Its RDB encoding, from the type's ID to the end marker.
    """

    type_id: int
    encoded: bytes


class PassThroughLimits(DefaultLimits):
    """With these limits, a value whose module is not loaded is read as an `OpaqueValue`."""

    reads_newer_rdb = True


def encode_type_id(name: str, encoding: int) -> int:
    """Return a type's ID: nine 6-bit characters, padded with `-`, and a 10-bit encoding version (Redis: module.c).

    Raises:
        ValueError: If the name or the version does not fit.
    """
    if not _NAME.fullmatch(name):
        raise ValueError(f"Invalid type name {name!r}: expected up to {_NAME_LENGTH} letters, digits, '-' or '_'")
    if not 0 <= encoding <= ENCODING_MAX:
        raise ValueError(f"Invalid encoding version {encoding}: expected 0 to {ENCODING_MAX}")
    type_id = 0
    for character in name.ljust(_NAME_LENGTH, "-"):
        type_id = type_id << 6 | _NAME_CHARACTERS.index(character)
    return type_id << 10 | encoding


def describe_type_id(type_id: int) -> str:
    """Return a type's name and encoding version, for an error message."""
    name = "".join(_NAME_CHARACTERS[type_id >> shift & 63] for shift in range(58, 9, -6))
    return f"{name} (encoding {type_id & ENCODING_MAX})"


class ModuleType(ValueType[Box]):
    """Adapts a class with the methods of `modules.values.Value`."""

    group = GROUP
    acl_category = ""
    event_class = "d"
    rdb_types = ()
    object_type = _OBJ_MODULE

    def __init__(self, name: str, encoding: int, value_class: Any, foreign_encoding: int | None = None) -> None:
        self.name = name.encode()
        self.type_id = encode_type_id(name, encoding)
        self._foreign_id = None if foreign_encoding is None else encode_type_id(name, foreign_encoding)
        self.value_class = value_class
        self.box: type[Box] = type(f"{value_class.__name__}Box", (Box,), {"__slots__": ()})
        self.classes = (self.box,)

    def install(self) -> None:
        """Make the type known to this process, for good. Raise ValueError if its name belongs to another type."""
        if _by_id.get(self.type_id) is not self:
            if self.type_id in _by_id:
                raise ValueError(f"the value type {self.name.decode()} exists already")
            add_type(self)
            _by_id[self.type_id] = self
            if self._foreign_id is not None:
                _by_id[self._foreign_id] = self

    def encoding(self, value: Box) -> bytes:
        return b"raw"

    def copy(self, value: Box) -> Box:
        return self.box(value.value.copy())

    def content_bytes(self, value: Box, samples: int) -> int:
        return int(value.value.size_bytes())

    def digest(self, value: Box, digest: int) -> int:
        return mix(digest, value.value.to_bytes())

    def save(self, value: Box) -> Encoded:
        head = rdb.encode_length(self.type_id) + rdb.encode_length(rdb.MODULE_OPCODE_STRING)
        data = rdb.encode_string(value.value.to_bytes())
        return rdb.TYPE_MODULE_2, (head, data, rdb.encode_length(rdb.MODULE_OPCODE_EOF))

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        """Decode the value that follows the type's ID."""
        data, after = rdb.read_string(buffer, _skip_opcode(buffer, position, rdb.MODULE_OPCODE_STRING))
        after = _skip_opcode(buffer, after, rdb.MODULE_OPCODE_EOF)
        return self.decode(self.value_class.from_bytes, data, position), after

    def decode(self, convert: Callable[[Any], object], data: object, position: int) -> Box:
        """Call a constructor of the module, and raise RdbFormatError if it fails."""
        try:
            return self.box(convert(data))
        except Exception as error:
            raise RdbFormatError(f"invalid {self.name.decode()} value: {error!r}", position) from error

    def rewrite(self, key: bytes, value: Box) -> Commands:
        yield restore_command(key, value)


_by_id: Final[dict[int, ModuleType]] = {}


def _skip_opcode(buffer: bytes, position: int, expected: int) -> int:
    opcode, after = rdb.read_length(buffer, position)
    if opcode != expected:
        raise RdbFormatError("a module's value is not a single string", position)
    return after


def read_parts(buffer: bytes, position: int) -> tuple[list[tuple[int, int | bytes]], int]:
    """Return the opcodes and values that any module saved after its type's ID, and the position after them."""
    parts: list[tuple[int, int | bytes]] = []
    while True:
        opcode, position = rdb.read_length(buffer, position)
        if opcode == rdb.MODULE_OPCODE_EOF:
            return parts, position
        value, position = _read_operand(opcode, buffer, position)
        parts.append((opcode, value))


def _read_operand(opcode: int, buffer: bytes, position: int) -> tuple[int | bytes, int]:
    if opcode in (rdb.MODULE_OPCODE_SINT, rdb.MODULE_OPCODE_UINT):
        return rdb.read_length(buffer, position)
    if opcode == rdb.MODULE_OPCODE_STRING:
        return rdb.read_string(buffer, position)
    if opcode in (rdb.MODULE_OPCODE_FLOAT, rdb.MODULE_OPCODE_DOUBLE):
        return rdb.read_bytes(buffer, position, 4 if opcode == rdb.MODULE_OPCODE_FLOAT else 8)
    raise RdbFormatError("unknown part of a module's data", position)


class _ForeignReader(PartsReader):
    """Reads a value that a C module of Redis saved. It can have millions of parts."""

    def __init__(self, value_type: ModuleType) -> None:
        super().__init__(remaining=1)
        self._type = value_type
        self._parts: list[int | bytes] = []

    def read_parts(self, buffer: bytes, position: int) -> int:
        opcode, position = rdb.read_length(buffer, position)
        if opcode == rdb.MODULE_OPCODE_EOF:
            self.remaining = 0
        else:
            value, position = _read_operand(opcode, buffer, position)
            self._parts.append(value)
        return position

    def build(self, limits: Limits) -> Box:
        return self._type.decode(self._type.value_class.from_foreign, iter(self._parts), 0)


def _load(rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
    type_id, after = rdb.read_length(buffer, position)
    if (value_type := _by_id.get(type_id)) is None:
        if isinstance(limits, PassThroughLimits):
            _, after = read_parts(buffer, after)
            return OpaqueValue(type_id, buffer[position:after]), after
        remedy = "load its module with `loadmodule`, or delete such keys at the source"
        if any(known >> 10 == type_id >> 10 for known in _by_id):
            remedy = "the type of that name has another format here, so copy such keys with their own commands"
        raise MissingModuleError(f"no loaded module has the value type {describe_type_id(type_id)}: {remedy}", position)
    if type_id != value_type.type_id:
        return _ForeignReader(value_type), after
    return value_type.load(rdb_type, buffer, after, limits)


LOADERS[rdb.TYPE_MODULE_2] = _load
