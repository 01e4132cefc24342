"""redis-benchmark's tests and the data that each needs. Loading that data is not measured."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.connections import NodeLink

CLIENTS = 50
LIST_ELEMENTS = 10_000
"""The length of the list that LRANGE reads from."""

FILL_BATCH = 500
"""Elements per command when loading data."""

VALUE = b"xxx"
"""redis-benchmark's default value (`-d 3`)."""

MSET_KEYS = 10

LONE_CLIENT_DIVISOR = 4
"""Without pipelining an operation is about this much slower, so it gets fewer requests."""

COST_MAX = 10
"""The largest divisor of the request count, which keeps the cost of connecting negligible."""

Prepare = Callable[[NodeLink, int], None]
"""Loads the data for a test. Its arguments are a link and the number of requests."""


def _batches(count: int) -> Iterator[range]:
    for start in range(0, count, FILL_BATCH):
        yield range(start, min(start + FILL_BATCH, count))


def fill_keys(link: NodeLink, keyspace: int, value_bytes: int) -> None:
    """Create every key that GET may request."""
    value = b"x" * value_bytes
    link.pipeline((b"SET", b"key:%012d" % number, value) for number in range(keyspace))


def _nothing(link: NodeLink, requests: int) -> None:
    pass


def _delete(key: str) -> Prepare:
    def prepare(link: NodeLink, requests: int) -> None:
        link.call("DEL", key)

    return prepare


def _fill_list(link: NodeLink, requests: int) -> None:
    link.call("DEL", "mylist")
    link.pipeline(("RPUSH", "mylist", *[VALUE] * len(batch)) for batch in _batches(requests))


def _fill_list_head(link: NodeLink, requests: int) -> None:
    _fill_list(link, LIST_ELEMENTS)


def _fill_set(link: NodeLink, requests: int) -> None:
    link.call("DEL", "myset")
    link.pipeline(("SADD", "myset", *(b"element:%012d" % number for number in batch)) for batch in _batches(requests))


def _fill_sorted_set(link: NodeLink, requests: int) -> None:
    link.call("DEL", "myzset")
    link.pipeline(
        ("ZADD", "myzset", *(word for number in batch for word in (number, b"element:%012d" % number)))
        for batch in _batches(requests)
    )


@dataclass(frozen=True, slots=True)
class Workload:
    """One test. `arguments` are passed to redis-benchmark, and `cost` divides the number of requests."""

    name: str
    arguments: tuple[str, ...]
    prepare: Prepare = _nothing
    cost: int = 1

    def requests(self, total: int, pipeline: int, clients: int = CLIENTS) -> int:
        """Return this test's request count, rounded to full pipelines for each client."""
        divisor = self.cost * (LONE_CLIENT_DIVISOR if pipeline == 1 else 1)
        wanted = total // min(divisor, COST_MAX)
        step = clients * pipeline
        return max(wanted // step, 1) * step

    def command_line(self, keyspace: int, clustered: bool) -> list[str]:
        """Return redis-benchmark's arguments for this test.

        In a cluster, MSET's keys share one slot, and their number is that of an average slot.
        """
        if clustered and self.name == "MSET":
            pairs = ["key:{tag}:__rand_int__", VALUE.decode()] * MSET_KEYS
            return ["-r", str(max(keyspace // SLOT_COUNT, MSET_KEYS)), "MSET", *pairs]
        return ["-r", str(keyspace), *self.arguments]


def _default(name: str, prepare: Prepare = _nothing, cost: int = 1) -> Workload:
    return Workload(name, ("-t", name.lower()), prepare, cost)


def _lrange(count: int, cost: int) -> Workload:
    # `-t lrange_100` would also push the list and include that in the measurement.
    return Workload(f"LRANGE_{count}", ("LRANGE", "mylist", "0", str(count - 1)), _fill_list_head, cost)


WORKLOADS: dict[str, Workload] = {
    workload.name: workload
    for workload in (
        _default("PING_INLINE"),
        _default("PING_MBULK"),
        _default("SET"),
        _default("GET"),
        _default("INCR"),
        _default("LPUSH", _delete("mylist")),
        _default("RPUSH", _delete("mylist")),
        _default("LPOP", _fill_list),
        _default("RPOP", _fill_list),
        _default("SADD", _delete("myset")),
        _default("HSET", _delete("myhash")),
        _default("SPOP", _fill_set),
        _default("ZADD", _delete("myzset")),
        _default("ZPOPMIN", _fill_sorted_set),
        _lrange(100, 5),
        _lrange(300, 10),
        _lrange(500, 10),
        _lrange(600, 10),
        _default("MSET", cost=5),
    )
}
"""redis-benchmark's default tests in their usual order, without XADD."""

TTL_S = "3600"
EXPIRING = (
    Workload("SET_EX", ("SET", "key:__rand_int__", VALUE.decode(), "EX", TTL_S)),
    Workload("EXPIRE", ("EXPIRE", "key:__rand_int__", TTL_S)),
    WORKLOADS["GET"],
)
"""A cache workload: write keys with a TTL, extend it and read them."""


def find_workloads(names: str) -> list[Workload]:
    """Return the tests in a comma-separated list, or raise KeyError.

    As in redis-benchmark, a prefix such as `ping` or `lrange` selects all of its variants.
    """
    chosen: set[str] = set()
    for name in names.upper().split(","):
        found = [workload for workload in WORKLOADS if workload == name or workload.startswith(f"{name}_")]
        if not found:
            raise KeyError(name)
        chosen.update(found)
    return [workload for name, workload in WORKLOADS.items() if name in chosen]
