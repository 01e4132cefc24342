"""Extend nodes with commands, value types, directives and keyspace listeners that are written in Python.

```python
from pyredis_cluster.modules import Context, Module, WritableKey

module = Module("strings")


@module.command("strrev")
def reverse(context: Context, key: WritableKey) -> int:
    value = context.call("GET", key) or b""
    context.call("SET", key, value[::-1], "KEEPTTL")
    return len(value)
```

The subpackages are the built-in modules, which use only this API.
"""

from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.arguments.numbers import parse_float, parse_integer
from pyredis_cluster.node.errors import CommandError, MissingDependencyError, WrongTypeError
from pyredis_cluster.node.errors import as_text as decode_text
from pyredis_cluster.node.modules.context import Context
from pyredis_cluster.node.modules.module import Directive, Module
from pyredis_cluster.node.modules.observers import Database, Observer, ObserverType
from pyredis_cluster.node.modules.replies import OK, EncodedReply, Status, encode_text
from pyredis_cluster.node.modules.shard_functions import NotReadyError, ShardFunction
from pyredis_cluster.node.modules.signature import Counted
from pyredis_cluster.node.modules.values import Key, Value, WritableKey
from pyredis_cluster.node.process.allocated import LibraryMemory, NativeMemory
from pyredis_cluster.node.resp.doubles import format_double
from pyredis_cluster.node.values.geohash import EARTH_RADIUS_M, LATITUDE_MAX, METERS_PER_UNIT

__all__ = [
    "EARTH_RADIUS_M",
    "LATITUDE_MAX",
    "METERS_PER_UNIT",
    "OK",
    "SLOT_COUNT",
    "CommandError",
    "Context",
    "Counted",
    "Database",
    "Directive",
    "EncodedReply",
    "Key",
    "LibraryMemory",
    "MissingDependencyError",
    "Module",
    "NativeMemory",
    "NotReadyError",
    "Observer",
    "ObserverType",
    "ShardFunction",
    "Status",
    "Value",
    "WritableKey",
    "WrongTypeError",
    "decode_text",
    "encode_text",
    "format_double",
    "parse_float",
    "parse_integer",
]
