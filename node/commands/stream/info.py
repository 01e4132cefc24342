"""XINFO subcommands (Redis: xinfoCommand in t_stream.c)."""

from itertools import islice
from typing import Final

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import parse_integer
from ...protocol.errors import NoSuchKeyError, subcommand_error
from ...protocol.reply import ZERO, array, bulk, collect, integer
from ...storage.types.stream import operations as streams
from ...storage.types.stream.block import ID_MAX
from ...storage.types.stream.groups import NEVER, READ_UNKNOWN, Consumer, Group, saturate
from ...storage.types.stream.ids import format_entries, format_entry, format_id
from ...storage.types.stream.value import Stream
from ..docs import container_help
from .groups import no_group_for_key

FULL_DEFAULT_COUNT: Final = 10


def _require_stream(client: Client, args: list[bytes]) -> Stream:
    stream = streams.lookup_read(client.db, args[2])
    if stream is None:
        raise NoSuchKeyError
    return stream


def _position_fields(client: Client, stream: Stream, group: Group) -> dict[bytes, bytes]:
    read, lag = group.entries_read, stream.lag_of(group)
    return {
        b"last-delivered-id": bulk(format_id(group.last_id)),
        b"entries-read": client.resp.null if read == READ_UNKNOWN else integer(saturate(read)),
        b"lag": client.resp.null if lag is None else integer(saturate(lag)),
    }


def _pending(group: Group, count: int, owner: Consumer | None = None) -> bytes:
    """Encode up to `count` pending entries, or all for 0. Consumer names are included unless `owner` is given."""

    def encode(entry_id: int) -> bytes:
        consumer, when_ms, deliveries = group.delivery(entry_id)
        name = [] if owner is not None else [bulk(consumer.name)]
        return array([bulk(format_id(entry_id)), *name, integer(when_ms), integer(deliveries)])

    return array(collect(map(encode, islice(group.pending_from(0, owner), count or None))))


def _full_consumer(group: Group, consumer: Consumer, count: int) -> dict[bytes, bytes]:
    return {
        b"name": bulk(consumer.name),
        b"seen-time": integer(consumer.seen_ms),
        b"active-time": integer(consumer.active_ms),
        b"pel-count": integer(len(consumer)),
        b"pending": _pending(group, count, consumer),
    }


def _full_group(client: Client, stream: Stream, name: bytes, count: int) -> dict[bytes, bytes]:
    group = stream.groups[name]
    return {
        b"name": bulk(name),
        **_position_fields(client, stream, group),
        b"pel-count": integer(len(group)),
        b"nacked-count": ZERO if group.released is None else integer(len(group.released)),
        b"pending": _pending(group, count),
        b"consumers": array(
            [client.resp.fields(_full_consumer(group, each, count)) for each in group.sorted_consumers()]
        ),
    }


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


@command("xinfo|stream", arity=-3, flags="readonly", keys=key("RO access", 2), since="5.0.0", group="stream")
def xinfo_stream(client: Client, args: list[bytes]) -> bytes:
    """XINFO STREAM key [FULL [COUNT count]] -> map

    Returns information about a stream.
    Complexity: O(1), plus the size of the reply with FULL
    """
    stream = _require_stream(client, args)
    count = _parse_full_count(args)
    tree_keys, tree_nodes = stream.radix_tree_size()
    config, producers = client.config, stream.producers
    if producers is not None:
        producers.expire(client.clock.unix_ms)
    fields = {
        b"length": integer(stream.length),
        b"radix-tree-keys": integer(tree_keys),
        b"radix-tree-nodes": integer(tree_nodes),
        b"last-generated-id": bulk(format_id(stream.last_id)),
        b"max-deleted-entry-id": bulk(format_id(stream.max_deleted_id)),
        b"entries-added": integer(saturate(stream.entries_added)),
        b"recorded-first-entry-id": bulk(format_id(stream.first_id)),
        b"idmp-duration": integer(config.stream_idmp_duration if producers is None else producers.duration_seconds),
        b"idmp-maxsize": integer(config.stream_idmp_maxsize if producers is None else producers.entries_max),
        b"pids-tracked": ZERO if producers is None else integer(len(producers)),
        b"iids-tracked": ZERO if producers is None else integer(producers.count()),
        b"iids-added": ZERO if producers is None else integer(saturate(producers.added)),
        b"iids-duplicates": ZERO if producers is None else integer(saturate(producers.duplicates)),
    }
    if count is None:
        fields[b"groups"] = integer(len(stream.groups))
        fields[b"first-entry"] = format_entry(*stream.first_entry()) if stream.length else client.resp.null
        fields[b"last-entry"] = format_entry(*stream.last_entry()) if stream.length else client.resp.null
    else:
        fields[b"entries"] = format_entries(*stream.range(0, ID_MAX, count))
        groups = collect(client.resp.fields(_full_group(client, stream, name, count)) for name in sorted(stream.groups))
        fields[b"groups"] = array(groups)
    return client.resp.fields(fields)


@command("xinfo|groups", arity=3, flags="readonly", keys=key("RO access", 2), since="5.0.0", group="stream")
def xinfo_groups(client: Client, args: list[bytes]) -> bytes:
    """XINFO GROUPS key -> an array of maps

    Returns a list of the consumer groups of a stream.
    Complexity: O(N*log(N)) where N is the number of groups
    """
    stream = _require_stream(client, args)
    replies = []
    for name, group in sorted(stream.groups.items()):
        fields = {b"name": bulk(name), b"consumers": integer(len(group.consumers)), b"pending": integer(len(group))}
        replies.append(client.resp.fields(fields | _position_fields(client, stream, group)))
    return array(replies)


@command(
    "xinfo|consumers",
    arity=4,
    flags="readonly",
    keys=key("RO access", 2),
    since="5.0.0",
    group="stream",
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
    now_ms = client.clock.unix_ms
    replies = []
    for consumer in group.sorted_consumers():
        fields = {
            b"name": bulk(consumer.name),
            b"pending": integer(len(consumer)),
            b"idle": integer(max(0, now_ms - consumer.seen_ms)),
            b"inactive": integer(NEVER if consumer.active_ms == NEVER else max(0, now_ms - consumer.active_ms)),
        }
        replies.append(client.resp.fields(fields))
    return array(replies)


@command("xinfo|help", arity=2, flags="loading stale", since="5.0.0", group="stream")
def xinfo_help(client: Client, args: list[bytes]) -> bytes:
    """XINFO HELP -> array of simple strings

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
