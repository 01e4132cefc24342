"""XINFO subcommands (Redis: xinfoCommand in t_stream.c)."""

from __future__ import annotations

from itertools import islice, pairwise
from typing import Final

from ...arguments.numbers import parse_integer
from ...dispatch.client import Client
from ...dispatch.command import command, key
from ...dispatch.docs import container_help
from ...errors import NoSuchKeyError, subcommand_error
from ...resp.reply import EMPTY_ARRAY, ZERO, array, bulk, integer
from ...values.stream.block import ID_MAX
from ...values.stream.groups import NEVER, READ_UNKNOWN, Consumer, Group
from ...values.stream.idempotency import Producers
from ...values.stream.ids import format_entries, format_id
from ...values.stream.stream import Stream
from ._lookup import entries_array, read_stream
from .groups import no_group_for_key

FULL_DEFAULT_COUNT: Final = 10
ID_BYTES: Final = 16
NODES_COUNTED_MAX: Final = 256
"""For more blocks than this, the radix tree's node count is extrapolated."""

_PRODUCERS_FIELDS: Final = [
    *map(bulk, (b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"))
]


def radix_tree_nodes(block_ids: list[int]) -> int:
    """Estimate the number of nodes in Redis's radix tree for blocks with these IDs."""
    counted = block_ids[:NODES_COUNTED_MAX]
    keys = [each.to_bytes(ID_BYTES) for each in counted]
    shared_bytes = [ID_BYTES - ((one ^ other).bit_length() + 7) // 8 for one, other in pairwise(counted)]
    branches = {key[:size] for key, size in zip(keys, shared_bytes, strict=False)}
    count = 0
    for node in (*branches, *keys):
        above = next((size for size in range(len(node) - 1, -1, -1) if node[:size] in branches), -1)
        count += 1 + (len(node) > above + 1)  # plus a compressed node for any unshared bytes
    return count * len(block_ids) // len(keys) if keys else 1


def _require_stream(client: Client, args: list[bytes]) -> Stream:
    stream = read_stream(client, args[2])
    if stream is None:
        raise NoSuchKeyError
    return stream


def _group_fields(client: Client, stream: Stream, group: Group) -> list[bytes]:
    null = client.resp.null
    read, lag = group.entries_read, stream.lag_of(group)
    return [
        *(bulk(b"last-delivered-id"), bulk(format_id(group.last_id))),
        *(bulk(b"entries-read"), null if read == READ_UNKNOWN else integer(read)),
        *(bulk(b"lag"), null if lag is None else integer(lag)),
    ]


def _inactive_ms(consumer: Consumer, now_ms: int) -> int:
    return NEVER if consumer.active_ms == NEVER else now_ms - consumer.active_ms


def _pending(group: Group, count: int, owner: Consumer | None = None) -> bytes:
    """Encode up to `count` pending entries, or all for 0. Consumer names are included unless `owner` is given."""
    found = []
    for entry_id in islice(group.pending_from(0, owner), count or None):
        consumer, when_ms, deliveries = group.delivery(entry_id)
        name = [] if owner is not None else [bulk(consumer.name)]
        found.append(array([bulk(format_id(entry_id)), *name, integer(when_ms), integer(deliveries)]))
    return array(found)


def _full_group(client: Client, stream: Stream, name: bytes, count: int) -> bytes:
    group = stream.groups[name]
    consumers = [
        client.resp.map(
            [
                *(bulk(b"name"), bulk(consumer.name)),
                *(bulk(b"seen-time"), integer(consumer.seen_ms)),
                *(bulk(b"active-time"), integer(consumer.active_ms)),
                *(bulk(b"pel-count"), integer(len(consumer))),
                *(bulk(b"pending"), _pending(group, count, consumer)),
            ]
        )
        for consumer in group.sorted_consumers()
    ]
    return client.resp.map(
        [
            *(bulk(b"name"), bulk(name)),
            *_group_fields(client, stream, group),
            *(bulk(b"pel-count"), integer(len(group))),
            *(bulk(b"nacked-count"), ZERO if group.released is None else integer(len(group.released))),
            *(bulk(b"pending"), _pending(group, count)),
            *(bulk(b"consumers"), array(consumers)),
        ]
    )


def _producers_fields(client: Client, producers: Producers | None) -> list[bytes]:
    """Encode the idempotence fields. A stream without producers shows the limits that its first one would get."""
    if producers is None:
        config = client.config
        values = [config.stream_idmp_duration, config.stream_idmp_maxsize, 0, 0, 0, 0]
    else:
        producers.expire(client.clock.unix_ms)
        counts = [len(producers), producers.count(), producers.added, producers.duplicates]
        values = [producers.duration_seconds, producers.entries_max, *counts]
    return [part for name, value in zip(_PRODUCERS_FIELDS, values, strict=True) for part in (name, integer(value))]


def _parse_full_count(args: list[bytes]) -> int | None:
    """Parse `FULL [COUNT count]` into the count, or return None without FULL."""
    words = [*map(bytes.upper, args[3:])]
    if not words:
        return None
    if words == [b"FULL"]:
        return FULL_DEFAULT_COUNT
    if len(words) != 3 or words[:2] != [b"FULL", b"COUNT"]:
        raise subcommand_error(args)
    count = parse_integer(args[5])
    return count if count >= 0 else FULL_DEFAULT_COUNT


@command(
    "xinfo|stream",
    arity=-3,
    flags="readonly",
    keys=key("RO access", 2),
    since="5.0.0",
    group="stream",
    categories="stream",
)
def xinfo_stream(client: Client, args: list[bytes]) -> bytes:
    """XINFO STREAM key [FULL [COUNT count]] -> map

    Returns information about a stream.
    Complexity: O(N) where N is the number of blocks in the stream, plus the size of the reply with FULL
    """
    stream = _require_stream(client, args)
    count = _parse_full_count(args)
    blocks = stream.block_ids()
    fields = [
        *(bulk(b"length"), integer(stream.length)),
        *(bulk(b"radix-tree-keys"), integer(len(blocks))),
        *(bulk(b"radix-tree-nodes"), integer(radix_tree_nodes(blocks))),
        *(bulk(b"last-generated-id"), bulk(format_id(stream.last_id))),
        *(bulk(b"max-deleted-entry-id"), bulk(format_id(stream.max_deleted_id))),
        *(bulk(b"entries-added"), integer(stream.entries_added)),
        *(bulk(b"recorded-first-entry-id"), bulk(format_id(stream.first_id))),
        *_producers_fields(client, stream.producers),
    ]
    if count is None:
        first, last = stream.range(0, ID_MAX, 1), stream.reversed_range(0, ID_MAX, 1)
        fields += [
            *(bulk(b"groups"), integer(len(stream.groups))),
            *(bulk(b"first-entry"), format_entries(*first) or client.resp.null),
            *(bulk(b"last-entry"), format_entries(*last) or client.resp.null),
        ]
    else:
        groups = [_full_group(client, stream, name, count) for name in sorted(stream.groups)]
        entries = entries_array(stream.range(0, ID_MAX, count))
        fields += [bulk(b"entries"), entries, bulk(b"groups"), array(groups)]
    return client.resp.map(fields)


@command(
    "xinfo|groups",
    arity=3,
    flags="readonly",
    keys=key("RO access", 2),
    since="5.0.0",
    group="stream",
    categories="stream",
)
def xinfo_groups(client: Client, args: list[bytes]) -> bytes:
    """XINFO GROUPS key -> an array of maps

    Returns a list of the consumer groups of a stream.
    Complexity: O(N*log(N)) where N is the number of groups
    """
    stream = _require_stream(client, args)
    return array(
        [
            client.resp.map(
                [
                    *(bulk(b"name"), bulk(name)),
                    *(bulk(b"consumers"), integer(len(stream.groups[name].consumers))),
                    *(bulk(b"pending"), integer(len(stream.groups[name]))),
                    *_group_fields(client, stream, stream.groups[name]),
                ]
            )
            for name in sorted(stream.groups)
        ]
    )


@command(
    "xinfo|consumers",
    arity=4,
    flags="readonly",
    keys=key("RO access", 2),
    since="5.0.0",
    group="stream",
    categories="stream",
    tips=("nondeterministic_output",),
)
def xinfo_consumers(client: Client, args: list[bytes]) -> bytes:
    """XINFO CONSUMERS key group -> an array of maps

    Returns a list of the consumers in a consumer group.
    Complexity: O(N*log(N)) where N is the number of consumers
    """
    group = _require_stream(client, args).groups.get(args[3])
    if group is None:
        raise no_group_for_key(args[2], args[3])
    if not group.consumers:
        return EMPTY_ARRAY
    now_ms = client.clock.unix_ms
    return array(
        [
            client.resp.map(
                [
                    *(bulk(b"name"), bulk(consumer.name)),
                    *(bulk(b"pending"), integer(len(consumer))),
                    *(bulk(b"idle"), integer(max(0, now_ms - consumer.seen_ms))),
                    *(bulk(b"inactive"), integer(_inactive_ms(consumer, now_ms))),
                ]
            )
            for consumer in group.sorted_consumers()
        ]
    )


@command("xinfo|help", arity=2, flags="loading stale", since="5.0.0", group="stream", categories="stream")
def xinfo_help(client: Client, args: list[bytes]) -> bytes:
    """XINFO HELP -> array of simple strings

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
