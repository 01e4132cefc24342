"""Run the commands that concern several shards, and merge their replies."""

import random
from collections.abc import Callable, Sequence
from itertools import chain
from typing import NamedTuple

from pyredis_cluster.client.protocol.command_table import COMMAND_TABLE, Combine, Target, find_spec
from pyredis_cluster.gossip.model.slots import key_slot

from ..admin.connections import in_parallel
from ..admin.plan import Address
from ..admin.topology import NodeView
from .replies import NULL, Reply

Ask = Callable[[Address, Sequence[bytes], str], Reply]
"""Runs a command on the node with an address and an ID. A connection failure is returned as an error reply."""


class Primary(NamedTuple):
    """The address of a primary, and the ID that must be found there."""

    address: Address
    node_id: str


def _first(replies: Sequence[Reply]) -> Reply:
    return replies[0]


def _sum(replies: Sequence[Reply]) -> Reply:
    return Reply(":", b"%d" % sum(int(reply.data) for reply in replies))


def _concatenate(replies: Sequence[Reply]) -> Reply:
    return Reply("*", items=tuple(chain.from_iterable(reply.items for reply in replies)))


def _pick_any(replies: Sequence[Reply]) -> Reply:
    return random.choice([reply for reply in replies if reply != NULL] or [NULL])


def _and_each(replies: Sequence[Reply]) -> Reply:
    columns = zip(*(reply.items for reply in replies), strict=True)
    return Reply("*", items=tuple(min(column, key=lambda flag: flag.data) for column in columns))


_MERGES: dict[bytes, Callable[[Sequence[Reply]], Reply]] = {
    b"DBSIZE": _sum,
    b"KEYS": _concatenate,
    b"RANDOMKEY": _pick_any,
    b"SCRIPT EXISTS": _and_each,
    **dict.fromkeys([b"FLUSHALL", b"FLUSHDB", b"SCRIPT LOAD", b"SCRIPT FLUSH"], _first),
    **dict.fromkeys([b"FUNCTION LOAD", b"FUNCTION DELETE", b"FUNCTION FLUSH", b"FUNCTION RESTORE"], _first),
}


def _name(args: Sequence[bytes]) -> bytes:
    name = args[0].upper()
    return b" ".join(args[:2]).upper() if name in (b"SCRIPT", b"FUNCTION") else name


def is_cluster_wide(args: Sequence[bytes]) -> bool:
    """Return whether one shard's reply to a command would be incomplete."""
    return _name(args) in _MERGES or (_name(args) == b"SCAN" and len(args) > 1 and args[1].isdigit())


def find_primaries(views: Sequence[NodeView], own_address: Address) -> list[Primary]:
    """Return the primaries that may hold keys, in slot order. One without slots may be importing some."""
    primaries = [view for view in views if view.role == "primary" and "handshake" not in view.flags]
    return [
        Primary(own_address if "myself" in view.flags else view.address or Address("", 0), view.node_id)
        for view in sorted(primaries, key=lambda view: (not view.ranges, view.ranges, view.node_id))
        if view.ranges or (view.connected and not view.failed)
    ]


def run_cluster_wide(args: Sequence[bytes], primaries: Sequence[Primary], ask: Ask) -> Reply:
    """Run a command for which `is_cluster_wide` is true. If any shard fails, return an error that names it."""
    if _name(args) == b"SCAN":
        return _scan(args, primaries, ask)
    replies = in_parallel(lambda primary: ask(primary.address, args, primary.node_id), primaries)
    failures = [
        f"{each.address}: {reply.text}" for each, reply in zip(primaries, replies, strict=True) if reply.is_error
    ]
    if not failures:
        return _MERGES[_name(args)](replies)
    if len(set(replies)) == 1:  # such as a syntax error
        return replies[0]
    summary = f"ERR {_name(args).decode()} succeeded on {len(replies) - len(failures)} of {len(replies)} primaries"
    return Reply("-", "; ".join([summary, *failures]).encode())


def _scan(args: Sequence[bytes], primaries: Sequence[Primary], ask: Ask) -> Reply:
    """Scan one shard after another. The cursor is the shard's own, times the number of shards, plus its index."""
    cursor, index = divmod(int(args[1]), len(primaries))
    reply = ask(primaries[index].address, [args[0], b"%d" % cursor, *args[2:]], primaries[index].node_id)
    if reply.is_error:
        return reply
    cursor, keys = int(reply.items[0].data), reply.items[1]
    next_cursor = cursor * len(primaries) + index if cursor else (index + 1) % len(primaries)
    return Reply("*", items=(Reply("$", b"%d" % next_cursor), keys))


def run_by_slot(args: Sequence[bytes], run: Callable[[Sequence[bytes]], Reply]) -> Reply | None:
    """Split a command such as MGET as the bundled client does, up to the first error. Return None for any other."""
    spec = find_spec(args, COMMAND_TABLE)
    if spec is None or spec.target is not Target.SPLIT or (len(args) - 1) % spec.step:
        return None
    by_slot: dict[int, list[int]] = {}
    for position in range(1, len(args), spec.step):
        by_slot.setdefault(key_slot(args[position]), []).append(position)
    replies: list[Reply] = []
    values: dict[int, Reply] = {}
    for _, positions in sorted(by_slot.items()):  # In slot order, few parts need a redirect.
        reply = run([args[0], *(arg for at in positions for arg in args[at : at + spec.step])])
        if reply.is_error:
            return Reply("-", reply.data + b" (the command has run for %d of %d slots)" % (len(replies), len(by_slot)))
        replies.append(reply)
        values.update(zip(positions, reply.items, strict=False))
    if spec.combine is Combine.ORDER:
        return Reply("*", items=tuple(values[position] for position in sorted(values)))
    return _sum(replies) if spec.combine is Combine.SUM else _first(replies)
