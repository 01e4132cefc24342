"""Values outside a node. Those of built-in modules are decoded, and those of other modules are passed through."""

import threading
from collections.abc import Collection
from typing import Any

from pyredis_cluster.node.modules.builtin import BUILT_IN_MODULES
from pyredis_cluster.node.native.binding import bind
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.keyspace.database import Value
from pyredis_cluster.node.storage.keyspace.sizes import value_bytes
from pyredis_cluster.node.storage.types.array.value import Array
from pyredis_cluster.node.storage.types.base import Limits, type_of
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.module import Box, OpaqueValue, PassThroughLimits, describe_type_id, read_parts
from pyredis_cluster.node.storage.types.packed import Packed, has_field_ttls, kind_of, unpacked
from pyredis_cluster.node.storage.types.payload import dump_value, load_value, seal
from pyredis_cluster.node.storage.types.set.value import Set
from pyredis_cluster.node.storage.types.sizes import entry_bytes
from pyredis_cluster.node.storage.types.stream.format import oldest_rdb_type
from pyredis_cluster.node.storage.types.stream.value import Stream

AnyValue = Value | OpaqueValue
_SIZE_SAMPLES = 8
_installing = threading.Lock()


def prepare_decoding() -> Limits:
    """Install the C codecs and the types of the built-in modules, and return the limits to decode values with."""
    with _installing:
        bind()
        for module in BUILT_IN_MODULES:
            module.install_value_types()
    return PassThroughLimits()


def is_module_value(value: AnyValue) -> bool:
    return isinstance(value, Box | OpaqueValue)


def linked_keys_of(value: AnyValue) -> Collection[bytes]:
    """Return the keys that the value of a built-in module names, such as the destinations of a time series."""
    return value.value.linked_keys() if isinstance(value, Box) else ()


def to_payload(value: AnyValue) -> bytes:
    """Return a value's DUMP payload."""
    return seal(b"%c%b" % (rdb.TYPE_MODULE_2, value.encoded)) if isinstance(value, OpaqueValue) else dump_value(value)


def format_of(value: AnyValue) -> object:
    """Return what a server must support to restore a value."""
    if type(value) is OpaqueValue:
        return "module", value.type_id
    return oldest_rdb_type(value) if type(value) is Stream else kind_of(value)


def estimate_bytes(key: bytes, value: AnyValue) -> int:
    """Estimate the memory that a key needs on a node."""
    if type(value) is bytes or type(value) is Packed:
        return entry_bytes(key, value)
    return value_bytes(key, value.encoded if isinstance(value, OpaqueValue) else value, _SIZE_SAMPLES)


def name_type(value: Any) -> str:
    return describe_type_id(value.type_id) if isinstance(value, OpaqueValue) else type_of(value).name.decode()


def contents_of(value: Any, now_ms: int) -> object:
    """Return what must be equal in two values of one type, whatever their encodings. So is its `repr`."""
    value = unpacked(value)
    if isinstance(value, OpaqueValue):  # Only one side may have compressed its strings.
        return read_parts(value.encoded, rdb.read_length(value.encoded, 0)[1])[0]
    if isinstance(value, Hash):
        fields = ((name, data, value.expiry_ms(name)) for name, data in value.fields.items())
        return sorted(field for field in fields if not 0 <= field[2] <= now_ms)
    if isinstance(value, Array):
        return [*value.items()], value.cursor
    digest = type_of(value).digest(value, 0)
    if not isinstance(value, Stream):
        return digest
    # Redis does not replicate all changes to delivery counts, idle times, read counters and idle consumers.
    groups = {
        name: (group.last_id, sorted((entry_id, delivery[0].name) for entry_id, delivery in group.pending.items()))
        for name, group in sorted(value.groups.items())
    }
    return digest, value.last_id, value.entries_added, value.max_deleted_id, groups


def is_same_payload(one: bytes, other: bytes) -> bool:
    """Return whether two DUMP payloads are equal, apart from the order of a hash or set, which varies by server."""
    if one == other:
        return True
    try:
        first, second = (load_value(payload, prepare_decoding()) for payload in (one, other))
    except RdbFormatError:
        return False
    is_unordered = type(first) is type(second) and isinstance(first, Hash | Set)
    return is_unordered and contents_of(first, 0) == contents_of(second, 0)


def has_expired(value: AnyValue, expiry_ms: int | None, now_ms: int) -> bool:
    """Return whether a key's TTL has ended, or those of all its fields."""
    if expiry_ms is not None and expiry_ms <= now_ms:
        return True
    has_ttls = has_field_ttls(value) if type(value) is Packed else isinstance(value, Hash) and bool(value.expiries)
    return has_ttls and not contents_of(value, now_ms)
