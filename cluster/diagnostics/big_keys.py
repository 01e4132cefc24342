"""Find the keys that use the most memory among a bounded sample."""

import heapq
from dataclasses import dataclass

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.protocol.quoting import quote

from ..admin.connections import AdminConnection
from ..admin.topology import Member
from ..resharding.slot_keys import each_database
from .hot_keys import KEY_SHOWN_MAX_BYTES

SHOWN = 10
KEYS_PER_SCAN = 250
SCANS_MAX = 20
"""The most SCAN calls per database and node."""


@dataclass(frozen=True, slots=True)
class BigKey:
    """A key, quoted as by redis-cli, and its MEMORY USAGE."""

    key: str
    address: str
    database: int
    size_bytes: int


def find_big_keys(primary: Member) -> list[BigKey]:
    """Return the largest of the first keys that SCAN finds. Keys that the user may not read are left out."""
    connection = primary.connection
    largest: list[BigKey] = []
    for database in each_database(connection):
        cursor = b"0"
        for _ in range(SCANS_MAX):
            cursor, keys = connection.call("SCAN", cursor, "COUNT", KEYS_PER_SCAN)
            found = _measure(connection, database, keys)
            largest = heapq.nlargest(SHOWN, dict.fromkeys(largest + found), key=lambda big: big.size_bytes)
            if cursor == b"0":
                break
    return largest


def find_biggest_key(owner: Member, slot: int) -> BigKey | None:
    """Return the largest of the first keys of a slot that the user may read."""
    connection = owner.connection
    found: list[BigKey] = []
    for database in each_database(connection):
        (keys,) = connection.pipeline([("CLUSTER", "GETKEYSINSLOT", slot, KEYS_PER_SCAN * SCANS_MAX)])
        if keys and not isinstance(keys, ResponseError):
            found += _measure(connection, database, keys)
    return max(found, key=lambda big: big.size_bytes, default=None)


def _measure(connection: AdminConnection, database: int, keys: list[bytes]) -> list[BigKey]:
    sizes = connection.pipeline(("MEMORY", "USAGE", key) for key in keys)
    return [
        BigKey(quote(key[:KEY_SHOWN_MAX_BYTES]).decode(), str(connection.address), database, size)
        for key, size in zip(keys, sizes, strict=True)
        if size is not None and not isinstance(size, ResponseError)
    ]
