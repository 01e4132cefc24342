"""`ValueType`, its registry, and the operations that work on a value of any type."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, Protocol

from ...native.binding import overridden_in_c
from ..codecs import rdb
from ..codecs.errors import RdbFormatError
from ..table import DICT_MAX_ENTRIES
from .hash.value import HashLimits
from .list.value import SAFETY_BYTES, size_class_bytes
from .packed import PACKED_MAX_ELEMENTS, Packed, encoding_of, kind_of, unpacked
from .readers import PartsReader
from .set.value import SetLimits

Encoded = tuple[int, Iterable[bytes]]
"""An RDB type code and the value's encoding, in chunks of bounded size."""

Loaded = tuple[Any, int]
"""A decoded value and the position after it.

The value may be None for an empty collection, or a `PartsReader` that decodes the rest.
"""

Commands = Iterator[list[bytes]]


class Limits(HashLimits, SetLimits, Protocol):
    """The settings that govern decoding, such as the limits of the compact encodings. `Config` provides them."""

    list_max_listpack_size: int
    zset_max_listpack_entries: int
    zset_max_listpack_value: int
    reads_newer_rdb: bool
    """Whether to read any newer RDB version up to its first unknown record. Only the tools do."""


class DefaultLimits:
    """Redis's default `Limits`."""

    list_max_listpack_size = -2
    set_max_intset_entries = 512
    set_max_listpack_entries = 128
    set_max_listpack_value = 64
    hash_max_listpack_entries = 512
    hash_max_listpack_value = 64
    zset_max_listpack_entries = 128
    zset_max_listpack_value = 64
    reads_newer_rdb = False


def packing_limits(limits: Limits) -> tuple[int, ...]:
    """Return the sizes up to which the C extension loads collections packed, in the order that it expects."""
    fill = limits.list_max_listpack_size
    return (
        min(limits.hash_max_listpack_entries, DICT_MAX_ENTRIES),
        limits.hash_max_listpack_value,
        min(limits.set_max_intset_entries, PACKED_MAX_ELEMENTS),
        min(limits.set_max_listpack_entries, PACKED_MAX_ELEMENTS),
        limits.set_max_listpack_value,
        min(limits.zset_max_listpack_entries, DICT_MAX_ENTRIES),
        limits.zset_max_listpack_value,
        size_class_bytes(fill) if fill < 0 else SAFETY_BYTES,
        PACKED_MAX_ELEMENTS if fill < 0 else max(1, fill),
    )


class ValueType[V](ABC):
    """Everything that the server needs to know about one type of value, apart from its commands.

    Subclass it and apply `register`. The methods never receive a packed value.

    Attributes:
        name: The reply to TYPE.
        classes: The Python classes of its values.
        group: The `group` of its commands.
        acl_category: The ACL category of those commands, without the `@`.
        event_class: The letter that enables their events in notify-keyspace-events.
        rdb_types: The RDB type codes that `load` accepts.
        object_type: Redis's number for the type (`OBJ_*`), which is part of DEBUG DIGEST.
    """

    name: bytes
    classes: tuple[type, ...]
    group: str
    acl_category: str
    event_class: str
    rdb_types: tuple[int, ...]
    object_type: int

    @abstractmethod
    def encoding(self, value: V) -> bytes:
        """Return the reply to OBJECT ENCODING."""

    @abstractmethod
    def copy(self, value: V) -> V:
        """Return a value that later changes to `value` do not affect."""

    @abstractmethod
    def content_bytes(self, value: V, samples: int) -> int:
        """Estimate the memory that the value refers to, from `samples` elements (all if 0)."""

    @abstractmethod
    def digest(self, value: V, digest: int) -> int:
        """Return `digest` with the value's contents mixed in. See the `digest` module."""

    @abstractmethod
    def save(self, value: V) -> Encoded:
        """Encode the value for an RDB file or DUMP."""

    @abstractmethod
    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        """Decode the value at `position`.

        Raises:
            NeedMoreData: If the buffer ends too early. The call is then repeated with more data.
            RdbFormatError: If the data is invalid.
        """

    @abstractmethod
    def rewrite(self, key: bytes, value: V) -> Commands:
        """Yield commands of bounded size that create the value under a new key. See the `rewrite` module."""


VALUE_TYPES: Final[list[ValueType[Any]]] = []
_by_class: Final[dict[type, ValueType[Any]]] = {}
LOADERS: Final[dict[int, Callable[[int, bytes, int, Limits], Loaded]]] = {}
"""The `ValueType.load` method for each RDB type code."""


def register[T: ValueType[Any]](cls: type[T]) -> type[T]:
    """Register the decorated `ValueType` subclass.

    Raises:
        TypeError: If it lacks a method or an attribute.
        ValueError: If its name, a class or an RDB type code belongs to another type.
    """
    value_type = cls()
    if missing := [name for name in ValueType.__annotations__ if not hasattr(value_type, name)]:
        raise TypeError(f"{cls.__name__} must define {', '.join(missing)}")
    add_type(value_type)
    return cls


def add_type(value_type: ValueType[Any]) -> None:
    """Register a type. Raise ValueError if its name, a class or an RDB type code belongs to another type."""
    is_name_taken = any(each.name.lower() == value_type.name.lower() for each in VALUE_TYPES)
    if is_name_taken or _by_class.keys() & value_type.classes or LOADERS.keys() & value_type.rdb_types:
        raise ValueError(f"{value_type.name.decode()} has the name, a class or an RDB type code of another value type")
    VALUE_TYPES.append(value_type)
    _by_class.update(dict.fromkeys(value_type.classes, value_type))
    LOADERS.update(dict.fromkeys(value_type.rdb_types, value_type.load))


def type_of(value: Any) -> ValueType[Any]:
    """Return the type of a value, packed or not."""
    return _by_class[kind_of(value)]


def encoding(value: Any) -> bytes:
    """Return the reply to OBJECT ENCODING."""
    return encoding_of(value) if type(value) is Packed else type_of(value).encoding(value)


def copy_value(value: Any) -> Any:
    """Return an independent copy of a value. Immutable values are shared."""
    return value if type(value) is Packed else type_of(value).copy(value)


def encode_value(value: Any) -> Encoded:
    """Encode a value for an RDB file or DUMP."""
    return type_of(value).save(unpacked(value))


@overridden_in_c("rdb_entry")
def encode_entry(key: bytes, value: bytes | Packed, expiry_ms: int | None) -> bytes:
    """Return the RDB entry of a value without field TTLs.

    An entry is not compressed, so that the size of a batch bounds the work of storing it.
    """
    rdb_type, pieces = encode_value(value)
    expiry = b"" if expiry_ms is None else b"%c%b" % (rdb.OPCODE_EXPIRETIME_MS, rdb.INT64.pack(expiry_ms))
    return b"%b%c%b%b" % (expiry, rdb_type, rdb.encode_string(key), b"".join(pieces))


def read_value(rdb_type: int, buffer: bytes, position: int, limits: Limits) -> tuple[Any | PartsReader | None, int]:
    """Decode a value of any type. See `ValueType.load`."""
    if (load := LOADERS.get(rdb_type)) is None:
        raise RdbFormatError(rdb.describe_unsupported(rdb_type), position)
    return load(rdb_type, buffer, position, limits)
