"""CLUSTERSCAN: iterate over the keys of the whole cluster, slot by slot (Valkey 9.1: cluster.c).

A cursor contains a hash tag for its slot, so clients and nodes route it like a key. Its position within the slot is
only valid on a node with the same hash seed; other nodes restart the slot.
"""

import re
from typing import Final

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, SlotTags

from ...execution.client import Client
from ...execution.command import KeySpec
from ...protocol.arguments.options import option
from ...protocol.errors import CommandError
from ...protocol.reply import array, bulk, bulk_array
from ...server.data_node import DataNode
from ...storage.keyspace.slots import key_slot
from ..components import node_command
from ..server.databases import KeyScanOptions
from .admin import parse_slot

START: Final = b"0"
"""The cursor at the start and at the end of a scan."""

FINGERPRINT: Final = b"%x" % (hash(b"slots") & 0xFFFFFF)
"""Identifies this process's hash seed."""

_CURSOR: Final = re.compile(rb"(\w+)-(\{[^{}]+\})-(\d{1,20})")
_tags: Final = SlotTags()


class _Options(KeyScanOptions):
    slot: int | None = option("SLOT", parse_slot, None)


def _cursor(slot: int, position: int = 0) -> bytes:
    return b"%b-{%b}-%d" % (FINGERPRINT if position else START, _tags[slot], position)


def _reply(cursor: bytes, names: list[bytes]) -> bytes:
    return array([bulk(cursor), bulk_array(names)])


def _find_keys(args: list[bytes]) -> list[int]:
    """Return the cursor's position as the routing key, or none for the start cursor, which any node accepts."""
    return [] if args[1] == START else [1]


@node_command(
    "clusterscan",
    arity=-2,
    flags="readonly",
    keys=(KeySpec("not_key"),),
    categories="keyspace",
    since="9.1.0",
    group="cluster",
    tips=("nondeterministic_output", "request_policy:special", "response_policy:special"),
    find_keys=_find_keys,
)
def cluster_scan(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot] -> [cursor, [key, ...]]

    Iterates over the keys in the cluster.
    Complexity: O(N) where N is the number of elements returned.
    """
    cluster = server.cluster
    options = _Options.parse(args, 2)
    if args[1] == START:
        return _reply(_cursor(options.slot or 0), [])
    found = _CURSOR.fullmatch(args[1])
    if found is None:
        raise CommandError("Invalid cursor")
    fingerprint, tag, digits = found.groups()
    slot = key_slot(tag)
    if options.slot not in (None, slot):
        raise CommandError("Cursor slot mismatch with SLOT argument")
    position = int(digits) if fingerprint == FINGERPRINT else 0
    names: list[bytes] = []
    remaining = options.count
    while remaining > 0:
        position, scanned = client.db.scan_slot(slot, position, remaining)
        remaining -= len(scanned)
        names += options.select_keys(client, scanned)
        if position:
            continue
        if options.slot is not None or slot + 1 == SLOT_COUNT:
            return _reply(START, names)
        slot += 1
        if not cluster.router.is_in_shard(slot):
            break
    return _reply(_cursor(slot, position), names)
