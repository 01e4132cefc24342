"""Assign the slots to independent servers by weighted rendezvous hashing (Schindelhauer and Schomaker, 2005).

The assignment decides where stored keys are found, so it must never change between versions.
"""

import math
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from hashlib import shake_128
from typing import Final

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, hash_tag

from ..protocol.command_table import COMMAND_TABLE, Combine, CommandSpec, Keys, Target, first_key
from ..protocol.errors import CrossSlotError
from ..transport.socket_stream import Address
from .slot_map import Shard, SlotRange

CHANNELS_KEY: Final = b""
"""The servers do not forward messages, so all channels and patterns are on the server that has this key."""

RING_COMMAND_TABLE: Final = COMMAND_TABLE | {
    b"PING": CommandSpec(target=Target.PRIMARIES, repeatable=True),
    b"SWAPDB": CommandSpec(target=Target.PRIMARIES),
    b"PUBSUB": CommandSpec(target=Target.CONTAINER, repeatable=True),
    **dict.fromkeys(b"PUBSUB|CHANNELS PUBSUB|NUMPAT PUBSUB|NUMSUB".split(), CommandSpec(Keys.CHANNEL, repeatable=True)),
    b"PUBSUB|SHARDCHANNELS": CommandSpec(target=Target.PRIMARIES, combine=Combine.CHAIN, repeatable=True),
    b"PUBSUB|SHARDNUMSUB": CommandSpec(target=Target.PRIMARIES, combine=Combine.SUM_BY_NAME, repeatable=True),
}
"""In a cluster, these commands concern one node or are rejected."""

_ANY_SERVER: Final = (b"COMMAND", b"ECHO", b"TIME")
_HASHES: Final = struct.Struct(f">{SLOT_COUNT}I")


@dataclass(frozen=True, slots=True)
class RingServer:
    """A server whose share of the slots depends on its `name`, and is proportional to its `weight`."""

    address: Address
    name: str
    weight: float = 1.0


def assign_slots(servers: Sequence[RingServer]) -> list[SlotRange]:
    """Give each slot to the server with the highest score for it. O(slots * servers)."""
    servers = sorted(servers, key=lambda server: server.name)
    shards = [Shard(server.address) for server in servers]
    by_slot = zip(*map(_score_slots, servers), strict=True)
    return [(slot, slot, shards[scores.index(max(scores))]) for slot, scores in enumerate(by_slot)]


def _score_slots(server: RingServer) -> list[float]:
    hashes = _HASHES.unpack(shake_128(server.name.encode()).digest(_HASHES.size))
    return [math.log((each + 0.5) / 2**32) / server.weight for each in hashes]


def is_ambiguous(spec: CommandSpec, args: Sequence[bytes]) -> bool:
    """Return whether a command would go to one server, although nothing in it says which."""
    name = args[0].upper()
    if name.startswith(b"FT."):  # Some versions of Redis report the name of an index as a key.
        return not name.startswith(b"FT.SUG")
    if spec.runs_script:
        return first_key(spec, args) is None
    return spec.target is Target.SLOT and spec.keys is Keys.NONE and name not in _ANY_SERVER


def find_sort_patterns(args: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the patterns by which a SORT reads other keys, or raise CrossSlotError if those can be in any slot."""
    words = iter(args[2:] if args[0].upper() in (b"SORT", b"SORT_RO") else ())
    for option in map(bytes.upper, words):
        value = next(words, b"") if option in (b"BY", b"GET", b"STORE") else b""
        prefix, wildcard, _ = value.partition(b"*")
        if wildcard and option != b"STORE":
            if hash_tag(prefix) == prefix:
                raise CrossSlotError("CROSSSLOT A pattern of SORT needs a hash tag before its *")
            yield prefix
