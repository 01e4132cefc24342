"""A toy value type with its commands, in one file. CONTRIBUTING.md uses it as the example."""

from __future__ import annotations

from dataclasses import dataclass

from pyredis_cluster.node.datatypes.base import Commands, Encoded, Limits, Loaded, ValueType, register
from pyredis_cluster.node.datatypes.digest import mix
from pyredis_cluster.node.datatypes.rewrite import restore_command
from pyredis_cluster.node.dispatch.command import command, key
from pyredis_cluster.node.encodings import rdb
from pyredis_cluster.node.errors import WrongTypeError
from pyredis_cluster.node.networking.client import Client
from pyredis_cluster.node.resp.reply import integer


@dataclass
class Counter:
    count: int = 0


@register
class CounterType(ValueType[Counter]):
    name = b"counter"
    classes = (Counter,)
    group = acl_category = "counter"
    event_class = "d"
    rdb_types = (200,)
    object_type = 200

    def encoding(self, value: Counter) -> bytes:
        return b"raw"

    def copy(self, value: Counter) -> Counter:
        return Counter(value.count)

    def content_bytes(self, value: Counter, samples: int) -> int:
        return 32

    def digest(self, value: Counter, digest: int) -> int:
        return mix(digest, b"%d" % value.count)

    def save(self, value: Counter) -> Encoded:
        return self.rdb_types[0], [rdb.encode_length(value.count)]

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        count, position = rdb.read_length(buffer, position)
        return Counter(count), position

    def rewrite(self, key: bytes, value: Counter) -> Commands:
        yield restore_command(key, value)


@command("counter.add", arity=2, flags="write denyoom fast", keys=key("RW update"), since="8.0.0", group="counter")
def counter_add(client: Client, args: list[bytes]) -> bytes:
    """COUNTER.ADD key -> the new count

    Adds one to a counter, creating it if necessary.
    Complexity: O(1)
    """
    value = client.db.lookup_write(args[1])
    if value is None:
        client.db.put(args[1], Counter(1))
        return integer(1)
    if not isinstance(value, Counter):
        raise WrongTypeError
    value.count += 1
    client.db.mark_modified(args[1])
    return integer(value.count)
