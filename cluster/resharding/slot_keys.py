"""Count the keys of slots across all databases of a node (`cluster-databases`)."""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of
from pyredis_cluster.node.config.special import Databases

from .._util.terminal import counted
from ..admin.connections import AdminConnection
from ..admin.topology import Member, read_member
from ..errors import NodeRefused
from .migrate_slots import list_jobs, supports_atomic


def each_database(source: AdminConnection, *others: AdminConnection) -> Iterator[int]:
    """Yield database 0 and then the source's other non-empty databases, selecting each on all connections.

    Database 0 is selected again once the iterator is exhausted.
    """
    found = re.findall(rb"^db(\d+):", source.call("INFO", "keyspace"), re.MULTILINE)
    non_empty = [index for index in map(int, found) if index]
    connections = (source, *others)
    yield 0
    for index in non_empty:
        for connection in connections:
            connection.call("SELECT", index)
        yield index
    if non_empty:
        for connection in connections:
            connection.call("SELECT", 0)


def unsharded_databases(connection: AdminConnection) -> frozenset[int]:
    """Return the databases whose keys all share one slot. A Redis node has none."""
    name = "cluster-unsharded-databases"
    found = connection.call("CONFIG", "GET", name)
    return frozenset(Databases(name, ()).parse([found[1].decode()], None) if found else ())


def slot_in(database: int, key: bytes, unsharded: Collection[int]) -> int:
    """Return the hash slot of a key in a database."""
    return pinned_slot_of(database) if database in unsharded else key_slot(key)


def count_keys(connection: AdminConnection, slots: Sequence[int]) -> list[int]:
    """Return the number of keys in each slot, over all databases."""
    totals = [0] * len(slots)
    for _ in each_database(connection):
        for at, reply in enumerate(connection.pipeline(("CLUSTER", "COUNTKEYSINSLOT", slot) for slot in slots)):
            if isinstance(reply, ResponseError):
                raise NodeRefused(connection.address, "CLUSTER COUNTKEYSINSLOT", reply.message)
            totals[at] += reply
    return totals


def describe_stray_keys(primary: Member, slots: Iterable[int]) -> str | None:
    """Describe the keys that a primary holds in those of `slots` that it does not own, or return None.

    Slots in a running atomic migration are ignored, because their owner still has every key. A node deletes the
    leftovers of such a migration in the background, so the keys need a repair only if the description stops changing.
    """
    if not primary.key_count:
        return None
    foreign = sorted(set(slots).difference(primary.myself.slots))
    counts = {
        slot: count for slot, count in zip(foreign, count_keys(primary.connection, foreign), strict=True) if count
    }
    if counts and supports_atomic(primary.connection):
        importing = {slot for job in list_jobs(primary.connection) if job.active for slot in job.slots}
        importing.update(read_member(primary.connection).myself.slots)  # Another tool's job may have just ended.
        counts = {slot: count for slot, count in counts.items() if slot not in importing}
    if not counts:
        return None
    keys = counted(sum(counts.values()), "key")
    return f"{primary.address} holds {keys} in slots that it does not own, such as {min(counts)}"
