"""Values outside a node. Those of built-in modules are decoded, and those of other modules are passed through."""

from __future__ import annotations

import threading
from collections.abc import Collection

from pyredis_cluster.node.modules.builtin import BUILT_IN_MODULES
from pyredis_cluster.node.native.binding import bind
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.keyspace.database import Value
from pyredis_cluster.node.storage.keyspace.sizes import value_bytes
from pyredis_cluster.node.storage.types.base import Limits, encode_value
from pyredis_cluster.node.storage.types.module import Box, OpaqueValue, PassThroughLimits
from pyredis_cluster.node.storage.types.packed import Packed, kind_of
from pyredis_cluster.node.storage.types.payload import dump_value, seal
from pyredis_cluster.node.storage.types.sizes import entry_bytes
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
    if isinstance(value, OpaqueValue):
        return "module", value.type_id
    # A stream's RDB type depends on the features that it uses.
    return encode_value(value)[0] if isinstance(value, Stream) else kind_of(value)


def estimate_bytes(key: bytes, value: AnyValue) -> int:
    """Estimate the memory that a key needs on a node."""
    if type(value) is bytes or type(value) is Packed:
        return entry_bytes(key, value)
    return value_bytes(key, value.encoded if isinstance(value, OpaqueValue) else value, _SIZE_SAMPLES)
