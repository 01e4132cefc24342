"""XREAD and XREADGROUP (Redis: xreadCommand in t_stream.c).

XREADGROUP is propagated as its effects: an XCLAIM for each entry that became pending, or XGROUP SETID with NOACK.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from ...arguments.numbers import INT64_MAX, parse_integer
from ...dispatch.client import Client
from ...dispatch.command import KeySpec, command
from ...errors import CommandError, SyntaxError_, as_text
from ...resp.reply import NO_REPLY, array, bulk, integer
from ...values.stream.block import ID_MAX, Entries, Entry
from ...values.stream.groups import DELIVERIES_MAX, Consumer, Group
from ...values.stream.ids import claim_command, format_entries, format_id, parse_id
from ...values.stream.stream import Stream
from ._lookup import entries_array, mark_metadata_modified, read_stream

CACHE_MAX_ENTRIES: Final = 256
CACHED_MAX_BYTES: Final = 512
CACHED_MAX_ARGUMENTS: Final = 24
"""Limits for the cache of parsed requests."""

_ARGUMENT_COUNTS = {b"BLOCK": 1, b"CLAIM": 1, b"COUNT": 1, b"GROUP": 2, b"NOACK": 0}
"""The number of arguments of each option that may precede STREAMS."""

CLAIMS_INTERVAL_MIN_MS: Final = 10
"""The minimum interval at which a client blocked with CLAIM checks for idle entries."""


def _find_keys(args: list[bytes]) -> list[int]:
    """Return the key positions. A group, a consumer or a key may itself be named STREAMS."""
    at = 1
    while at < len(args) and (word := args[at].upper()) != b"STREAMS":
        if word not in _ARGUMENT_COUNTS:
            return []
        at += 1 + _ARGUMENT_COUNTS[word]
    count = len(args) - at - 1
    return [] if count <= 0 or count % 2 else [*range(at + 1, at + 1 + count // 2)]


class _Request:
    """The parsed arguments of a call. They are independent of the keyspace, so they can be cached."""

    __slots__ = ("consumer", "count", "group", "ids_at", "min_idle_ms", "names", "needs_ack", "streams", "timeout_ms")

    def __init__(self, args: Sequence[bytes], grouped: bool) -> None:
        self.timeout_ms: int | None = None
        """None without BLOCK."""
        self.count = 0
        self.group = b""
        self.consumer = b""
        self.needs_ack = True
        """False with NOACK."""
        self.min_idle_ms: int | None = None
        """The argument of CLAIM, or None."""
        has_group = False
        at = 1
        end = len(args)
        while at < end:
            word = args[at].upper()
            rest = end - at - 1
            if word == b"STREAMS" and rest:
                break
            if word == b"BLOCK" and rest:
                self.timeout_ms = parse_integer(args[at + 1], "timeout is not an integer or out of range")
                if self.timeout_ms < 0:
                    raise CommandError("timeout is negative")
            elif word == b"COUNT" and rest:
                self.count = max(0, parse_integer(args[at + 1]))
            elif word == b"GROUP" and rest >= 2:
                if not grouped:
                    raise CommandError("The GROUP option is only supported by XREADGROUP. You called XREAD instead.")
                self.group, self.consumer = args[at + 1], args[at + 2]
                has_group = True
            elif word == b"CLAIM" and rest:
                if not grouped:
                    raise CommandError("The CLAIM option is only supported by XREADGROUP. You called XREAD instead.")
                self.min_idle_ms = parse_integer(args[at + 1], "min-idle-time is not an integer or out of range")
                if self.min_idle_ms < 0:
                    raise CommandError("min-idle-time must be a positive integer")
            elif word == b"NOACK":
                if not grouped:
                    raise CommandError("The NOACK option is only supported by XREADGROUP. You called XREAD instead.")
                self.needs_ack = False
            else:
                raise SyntaxError_
            at += 1 + _ARGUMENT_COUNTS[word]
        else:
            raise SyntaxError_
        if rest % 2:
            name, expected = ("xreadgroup", "an ID or '>'") if grouped else ("xread", "an ID, '+', or '$'")
            raise CommandError(
                f"Unbalanced '{name}' list of streams: for each stream key {expected} must be specified."
            )
        if grouped and not has_group:
            raise CommandError("Missing GROUP option for XREADGROUP")
        self.ids_at = at + 1 + rest // 2
        self.names = [*args[at + 1 : self.ids_at]]
        self.streams = [*zip(self.names, args[self.ids_at :], strict=True)]
        """Each key with its ID, which may be `$`, `+` or `>`."""


_cached_request = lru_cache(CACHE_MAX_ENTRIES)(_Request)


def _parse_request(client: Client, args: list[bytes], *, grouped: bool) -> _Request:
    """Parse a request. Consumers tend to repeat the same one, so short requests are cached."""
    if len(args) <= CACHED_MAX_ARGUMENTS and sum(map(len, args)) <= CACHED_MAX_BYTES:
        request = _cached_request((*args,), grouped)
    else:
        request = _Request(args, grouped)
    if request.timeout_ms is not None and request.timeout_ms > INT64_MAX - client.clock.unix_ms:
        raise CommandError("timeout is out of range")
    return request


def _reply(client: Client, found: list[tuple[bytes, bytes]]) -> bytes:
    if client.resp.version == 2:
        if len(found) == 1:
            return b"*1\r\n*2\r\n%b%b" % (bulk(found[0][0]), found[0][1])
        return array([b"*2\r\n%b%b" % (bulk(name), entries) for name, entries in found])
    return client.resp.map([part for name, entries in found for part in (bulk(name), entries)])


def _timeout_reply(client: Client) -> bytes:
    return client.resp.null_array


# XREAD


def _start_after(arg: bytes, stream: Stream | None) -> int:
    """Return the ID after which reading starts."""
    if arg == b"$" or (arg == b"+" and (stream is None or not stream.length)):
        return 0 if stream is None else stream.last_id
    if arg == b"+" and stream is not None and stream.length:
        return stream.last_entry_id() - 1
    if arg == b">":
        raise CommandError(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
        )
    return parse_id(arg)


@command(
    "xread",
    arity=-4,
    flags="readonly blocking movablekeys",
    keys=(KeySpec("RO access", keyword=(b"STREAMS", 1), last=-1, limit=2),),
    find_keys=_find_keys,
    since="5.0.0",
    group="stream",
    categories="stream",
)
def xread(client: Client, args: list[bytes]) -> bytes:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...] -> [[key, entries], ...] | null

    Returns messages from multiple streams with IDs greater than the ones requested. Blocks until a message is available
    otherwise.
    Complexity: O(N) with N being the number of elements returned.
    """
    request = _parse_request(client, args, grouped=False)
    streams = []
    for name, position in request.streams:
        stream = read_stream(client, name)
        streams.append((name, stream, _start_after(position, stream)))
    found = []
    for name, stream, after in streams:
        if stream is not None and stream.last_id > after:
            entries = stream.range(after + 1, ID_MAX, request.count)
            if entries[0]:
                found.append((name, entries_array(entries)))
    if found:
        return _reply(client, found)
    if request.timeout_ms is None or not client.may_block:
        return client.resp.null_array
    # Resolve `$` now, so that it keeps its meaning when the command is retried.
    blocked = args[: request.ids_at] + [
        format_id(after) if position == b"$" else position
        for (_, position), (_, _, after) in zip(request.streams, streams, strict=True)
    ]
    return client.blocking.block(client, blocked, request.names, request.timeout_ms, _timeout_reply, value_type=Stream)


# XREADGROUP


def setid_command(name: bytes, group_name: bytes, group: Group) -> list[bytes]:
    """Return the XGROUP SETID that replicates a group's position."""
    at = [format_id(group.last_id), b"ENTRIESREAD", b"%d" % group.entries_read]
    return [b"XGROUP", b"SETID", name, group_name, *at]


def ensure_consumer(
    client: Client, name: bytes, group: Group, consumer_name: bytes, now_ms: int
) -> tuple[Consumer, bool]:
    """Find or create a consumer, mark it as seen at `now_ms`, and return it and whether it is new."""
    consumer = group.consumers.get(consumer_name)
    if consumer is not None:
        consumer.seen_ms = max(consumer.seen_ms, now_ms)
        return consumer, False
    mark_metadata_modified(client, name, b"xgroup-createconsumer")
    return group.add_consumer(consumer_name, now_ms), True


def with_new_consumer(effects: list[list[bytes]], key: bytes, group: bytes, consumer: bytes) -> list[list[bytes]]:
    """Prepend XGROUP CREATECONSUMER to journal entries, unless an XCLAIM among them creates the consumer anyway."""
    if any(args[:4] == [b"XCLAIM", key, group, consumer] for args in effects):
        return effects
    return [[b"XGROUP", b"CREATECONSUMER", key, group, consumer], *effects]


_Groups = list[tuple[bytes, Stream, Group, int | None]]
"""For each key: its name, stream, group and history start, as returned by `_resolve_group`."""


def _resolve_group(client: Client, name: bytes, request: _Request, position: bytes) -> tuple[Stream, Group, int | None]:
    """Return the stream, the group, and the ID after which to read history (None to read new entries)."""
    stream = read_stream(client, name)
    group = None if stream is None else stream.groups.get(request.group)
    if stream is None or group is None:
        raise CommandError(
            f"No such key '{as_text(name)}' or consumer group '{as_text(request.group)}' in XREADGROUP with GROUP "
            "option",
            "NOGROUP",
        )
    if position == b">":
        return stream, group, None
    if position in (b"$", b"+"):
        raise CommandError(
            f"The {position.decode()} ID is meaningless in the context of XREADGROUP: you want to read the history of "
            "this consumer by specifying a proper ID, or use the > ID to get new messages. The "
            f"{position.decode()} ID would just return an empty result set."
        )
    after = parse_id(position)
    return stream, group, None if after == ID_MAX else after


def _encode_claimed(entry_id: int, entry: Entry, idle_ms: int, deliveries: int) -> bytes:
    """Encode an entry for CLAIM, with its idle time and delivery count."""
    return b"*4%b%b%b" % (format_entries([entry_id], [entry])[2:], integer(idle_ms), integer(deliveries))


def _claim(
    client: Client,
    name: bytes,
    stream: Stream,
    group: Group,
    consumer: Consumer,
    request: _Request,
    propagated: list[list[bytes]],
) -> list[bytes]:
    """Transfer idle pending entries to the consumer and return them encoded."""
    assert request.min_idle_ms is not None
    now_ms = client.clock.unix_ms
    replies = []
    for entry_id in stream.idle_pending_ids(group, now_ms - request.min_idle_ms, request.count):
        entry = stream.get(entry_id)
        assert entry is not None
        _, when_ms, deliveries = group.delivery(entry_id)
        replies.append(_encode_claimed(entry_id, entry, now_ms - when_ms, deliveries))
        group.deliver(entry_id, consumer, now_ms, min(deliveries + 1, DELIVERIES_MAX))
        propagated.append(claim_command(name, request.group, group, entry_id, group.last_id))
        consumer.active_ms = now_ms
    client.db.keyspace.dirty += len(replies)
    return replies


def _read_new(
    client: Client, stream: Stream, group: Group, consumer: Consumer, request: _Request, count: int
) -> Entries | None:
    """Deliver entries that the group has not seen yet. Return None if there are none."""
    if stream.last_id <= group.last_id:
        return None
    entries = stream.range(group.last_id + 1, ID_MAX, count)
    ids = entries[0]
    if not ids:
        return None
    stream.advance(group, ids)
    if request.needs_ack:
        consumer.active_ms = client.clock.unix_ms
        group.deliver_all(ids, consumer, consumer.active_ms)
    client.db.keyspace.dirty += 1
    return entries


def _read_live(
    client: Client,
    name: bytes,
    stream: Stream,
    group: Group,
    consumer: Consumer,
    request: _Request,
    propagated: list[list[bytes]],
) -> bytes | None:
    """Encode claimed and then new entries, or return None. Append the effects to `propagated`."""
    claims = None
    count = request.count
    if request.min_idle_ms is not None:
        claims = _claim(client, name, stream, group, consumer, request, propagated)
        if claims and len(claims) == count:
            return array(claims)
        count = count and count - len(claims)
    entries = _read_new(client, stream, group, consumer, request, count)
    if entries is None:
        return array(claims) if claims else None
    if client.dispatcher.journal.active:
        if request.needs_ack:
            propagated += [claim_command(name, request.group, group, entry_id, entry_id) for entry_id in entries[0]]
        # On a Redis replica, XCLAIM does not advance `entries-read`. SETID does, but only up to `entries-added`.
        if not request.needs_ack or group.entries_read <= stream.entries_added:
            propagated.append(setid_command(name, request.group, group))
    if claims is None:
        return entries_array(entries)
    return array(claims + [_encode_claimed(*entry, 0, 0) for entry in zip(*entries, strict=True)])


def _read_history(
    client: Client,
    name: bytes,
    stream: Stream,
    group: Group,
    consumer: Consumer,
    after: int,
    request: _Request,
    propagated: list[list[bytes]],
) -> bytes:
    """Encode the consumer's pending entries, with null for those that have been deleted."""
    now_ms = client.clock.unix_ms
    replies = []
    for entry_id in group.pending_from(after + 1, consumer):
        entry = stream.get(entry_id)
        if entry is None:
            replies.append(b"*2\r\n%b%b" % (bulk(format_id(entry_id)), client.resp.null_array))
        else:
            group.deliver(entry_id, consumer, now_ms, min(group.pending[entry_id][2] + 1, DELIVERIES_MAX))
            if client.dispatcher.journal.active:
                propagated.append(claim_command(name, request.group, group, entry_id, group.last_id))
            replies.append(format_entries([entry_id], [entry]))
        if len(replies) == request.count:
            break
    return array(replies)


def _next_claim_ms(client: Client, groups: _Groups, min_idle_ms: int) -> int:
    """Return the earliest monotonic time at which a pending entry may become idle enough to claim."""
    now_ms = client.clock.unix_ms
    oldest_ms = now_ms
    for _, stream, group, _ in groups:
        for entry_id in stream.idle_pending_ids(group, now_ms, 1):
            oldest_ms = min(oldest_ms, group.delivery(entry_id)[1])
    return client.clock.monotonic_ms + max(oldest_ms + min_idle_ms - now_ms, CLAIMS_INTERVAL_MIN_MS)


@command(
    "xreadgroup",
    arity=-7,
    flags="write blocking movablekeys",
    keys=(KeySpec("RO access", keyword=(b"STREAMS", 4), last=-1, limit=2),),
    find_keys=_find_keys,
    since="5.0.0",
    group="stream",
    event="",
    categories="stream",
)
def xreadgroup(client: Client, args: list[bytes]) -> bytes:
    """XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...] -> [[key, entries], ...] | null

    Returns new or historical messages from a stream for a consumer in a group. Blocks until a message is available
    otherwise.
    Complexity: For each stream mentioned: O(M) with M being the number of elements returned.
    """  # noqa: E501
    request = _parse_request(client, args, grouped=True)
    groups = [(name, *_resolve_group(client, name, request, position)) for name, position in request.streams]
    before = client.db.keyspace.dirty
    propagated: list[list[bytes]] = []
    found = []
    for name, stream, group, after in groups:
        consumer, is_new = ensure_consumer(client, name, group, request.consumer, client.clock.unix_ms)
        effects: list[list[bytes]] = []
        if after is not None:
            found.append((name, _read_history(client, name, stream, group, consumer, after, request, effects)))
            client.db.keyspace.dirty += 1
        elif (reply := _read_live(client, name, stream, group, consumer, request, effects)) is not None:
            found.append((name, reply))
        propagated += with_new_consumer(effects, name, request.group, consumer.name) if is_new else effects
    if client.dispatcher.journal.active and client.db.keyspace.dirty != before:
        client.propagated = propagated
    if found:
        return _reply(client, found)
    if request.timeout_ms is None or not client.may_block:
        return client.resp.null_array
    client.blocking.block(
        client, args, request.names, request.timeout_ms, _timeout_reply, value_type=Stream, wakes_on_delete=True
    )
    if request.min_idle_ms is not None:
        client.blocking.run_again_at(client, _next_claim_ms(client, groups, request.min_idle_ms))
    return NO_REPLY
