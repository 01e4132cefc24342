"""XREAD and XREADGROUP (Redis: xreadCommand in t_stream.c).

XREADGROUP is propagated as its effects: an XCLAIM for each entry that became pending, or XGROUP SETID with NOACK.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import KeySpec, command
from ...protocol.arguments.numbers import INT64_MAX, parse_integer
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ...protocol.reply import NO_REPLY, array, bulk, check_reply_size, integer
from ...storage.types.rewrite import REPEATED_NAME_MAX_BYTES
from ...storage.types.stream import operations as streams
from ...storage.types.stream.block import ID_MAX, Entry
from ...storage.types.stream.groups import DELIVERIES_MAX, Consumer, Group
from ...storage.types.stream.ids import claim_command, format_entries, format_entry, format_id, parse_id, setid_command
from ...storage.types.stream.value import Stream
from ._lookup import mark_metadata_modified
from .delete import Effects

CACHE_MAX_ENTRIES: Final = 256
CACHED_MAX_BYTES: Final = 512
CACHED_MAX_ARGUMENTS: Final = 24
"""Limits for the cache of parsed requests."""

_ARGUMENT_COUNTS = {b"BLOCK": 1, b"CLAIM": 1, b"COUNT": 1, b"GROUP": 2, b"NOACK": 0}
"""The number of arguments of each option that may precede STREAMS."""

CLAIMS_INTERVAL_MIN_MS: Final = 10
"""The minimum interval at which a client blocked with CLAIM checks for idle entries."""

STREAM_REPEATS_MAX: Final = 4
"""XREADGROUP cannot stop at the output limit, so its reply must be in proportion to the streams."""

REPEATED_NAMES_MAX_BYTES: Final = 16 << 20


def check_repeated_names(client: Client, names_bytes: int, count: int) -> None:
    """Raise CommandError if long names of a key, a group and a consumer would be journaled for too many entries."""
    is_excessive = names_bytes > REPEATED_NAME_MAX_BYTES and names_bytes * count > REPEATED_NAMES_MAX_BYTES
    if is_excessive and not client.flags & CLIENT_TRUSTED:
        raise CommandError(
            f"the key, group and consumer names have {names_bytes} bytes: use shorter names or fewer entries"
        )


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
        self.is_grouped = False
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
                self.is_grouped = True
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
        if grouped and not self.is_grouped:
            raise CommandError("Missing GROUP option for XREADGROUP")
        self.ids_at = at + 1 + rest // 2
        self.names = [*args[at + 1 : self.ids_at]]
        self.streams = [*zip(self.names, args[self.ids_at :], strict=True)]
        """Each key with its ID, which may be `$`, `+` or `>`."""
        if grouped and max(Counter(self.names).values()) > STREAM_REPEATS_MAX:
            raise CommandError(f"XREADGROUP can read a stream at most {STREAM_REPEATS_MAX} times in one call")
        self.names_bytes = max(map(len, self.names)) + len(self.group) + len(self.consumer)


_requests: dict[tuple[bytes, ...], _Request] = {}


def _parse_request(client: Client, args: list[bytes], grouped: bool) -> _Request:
    """Parse a request. Consumers tend to repeat the same one, so short requests are cached."""
    request = _requests.get(tuple(args))
    if request is None or request.is_grouped is not grouped:
        request = _Request(args, grouped)
        if len(_requests) == CACHE_MAX_ENTRIES:
            _requests.clear()
        if len(args) <= CACHED_MAX_ARGUMENTS and sum(map(len, args)) <= CACHED_MAX_BYTES:
            _requests[tuple(args)] = request
    if request.timeout_ms is not None and request.timeout_ms > INT64_MAX - client.clock.unix_ms:
        raise CommandError("timeout is out of range")
    return request


def _reply(client: Client, found: list[bytes]) -> bytes:
    """Join encoded pairs of a key and its entries: a map in RESP3, and an array of pairs in RESP2."""
    if client.resp.version == 2:
        return b"*%d\r\n*2\r\n" % len(found) + b"*2\r\n".join(found)
    return b"%%%d\r\n" % len(found) + b"".join(found)


def _timeout_reply(client: Client) -> bytes:
    return client.resp.null_array


# XREAD


def _start_after(arg: bytes, stream: Stream | None) -> int:
    """Return the ID after which reading starts."""
    if arg == b"$" or (arg == b"+" and (stream is None or not stream.length)):
        return 0 if stream is None else stream.last_id
    if arg == b"+" and stream is not None and stream.length:
        return stream.last_entry()[0] - 1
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
)
def xread(client: Client, args: list[bytes]) -> bytes:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...] -> [[key, entries], ...] | null

    Returns messages from multiple streams with IDs greater than the ones requested. Blocks until a message is available
    otherwise.
    Complexity: O(N) with N being the number of elements returned.
    """
    request = _parse_request(client, args, False)
    positions = []
    for name, position in request.streams:
        stream = streams.lookup_read(client.db, name)
        positions.append((name, stream, _start_after(position, stream)))
    found, size_bytes = [], 0
    for name, stream, after in positions:
        if stream is not None and stream.last_id > after:
            entries = stream.range(after + 1, ID_MAX, request.count)
            if entries[0]:
                found.append(bulk(name) + format_entries(*entries))
                check_reply_size(size_bytes := size_bytes + len(found[-1]))
    if found:
        return _reply(client, found)
    if request.timeout_ms is None or not client.may_block:
        return client.resp.null_array
    # Resolve `$` now, so that it keeps its meaning when the command is retried.
    blocked = args[: request.ids_at] + [
        format_id(after) if position == b"$" else position
        for (_, position), (_, _, after) in zip(request.streams, positions, strict=True)
    ]
    return client.blocking.block(client, blocked, request.names, request.timeout_ms, _timeout_reply, value_type=Stream)


# XREADGROUP


def create_consumer(client: Client, name: bytes, group: Group, consumer_name: bytes, now_ms: int) -> Consumer:
    """Add a consumer to a group, and publish the event."""
    mark_metadata_modified(client, name, b"xgroup-createconsumer")
    return group.add_consumer(consumer_name, now_ms)


def with_new_consumer(effects: list[list[bytes]], key: bytes, group: bytes, consumer: bytes) -> list[list[bytes]]:
    """Prepend XGROUP CREATECONSUMER to journal entries, unless an XCLAIM among them creates the consumer anyway."""
    if any(args[:4] == [b"XCLAIM", key, group, consumer] for args in effects):
        return effects
    return [[b"XGROUP", b"CREATECONSUMER", key, group, consumer], *effects]


_Source = tuple[bytes, Stream, Group, int]
"""A key, its stream, the group, and the ID after which to read history (`ID_MAX` to read new entries)."""


def _lookup_source(client: Client, request: _Request, name: bytes, position: bytes) -> _Source:
    stream = streams.lookup_read(client.db, name)
    group = None if stream is None else stream.groups.get(request.group)
    if stream is None or group is None:
        raise CommandError(
            f"No such key '{as_text(name)}' or consumer group '{as_text(request.group)}' in XREADGROUP with GROUP "
            "option",
            "NOGROUP",
        )
    if position == b">":
        return name, stream, group, ID_MAX
    if position in (b"$", b"+"):
        raise CommandError(
            f"The {position.decode()} ID is meaningless in the context of XREADGROUP: you want to read the history of "
            "this consumer by specifying a proper ID, or use the > ID to get new messages. The "
            f"{position.decode()} ID would just return an empty result set."
        )
    return name, stream, group, parse_id(position)


def _encode_claimed(entry_id: int, entry: Entry, idle_ms: int = 0, deliveries: int = 0) -> bytes:
    """Encode an entry for CLAIM, with its idle time and delivery count."""
    return b"*4%b%b%b" % (format_entry(entry_id, entry)[2:], integer(idle_ms), integer(deliveries))


def _claim(client: Client, request: _Request, source: _Source, consumer: Consumer, effects: Effects) -> list[bytes]:
    """Transfer idle pending entries to the consumer and return them encoded."""
    name, stream, group, _ = source
    assert request.min_idle_ms is not None
    now_ms = client.clock.unix_ms
    replies = []
    for entry_id in stream.idle_pending_ids(group, now_ms - request.min_idle_ms, request.count):
        entry = stream.get(entry_id)
        assert entry is not None
        _, when_ms, deliveries = group.delivery(entry_id)
        replies.append(_encode_claimed(entry_id, entry, now_ms - when_ms, deliveries))
        group.deliver(entry_id, consumer, now_ms, min(deliveries + 1, DELIVERIES_MAX))
        effects.append(claim_command(name, request.group, group, entry_id, group.last_id))
        consumer.active_ms = now_ms
    client.db.keyspace.dirty += len(replies)
    return replies


def _read_new(client: Client, request: _Request, source: _Source, consumer: Consumer, effects: Effects) -> bytes:
    """Deliver claimed entries and then those that the group has not seen. Return them encoded, or nothing."""
    name, stream, group, _ = source
    claims = [] if request.min_idle_ms is None else _claim(client, request, source, consumer, effects)
    ids: list[int] = []
    if stream.last_id > group.last_id and not 0 < request.count == len(claims):
        ids, entries = stream.range(group.last_id + 1, ID_MAX, request.count and request.count - len(claims))
    if not ids:
        return array(claims) if claims else b""
    stream.advance(group, ids)
    client.db.keyspace.dirty += 1
    is_journaled = client.context.journal.active
    if request.needs_ack:
        consumer.active_ms = now_ms = client.clock.unix_ms
        for entry_id in ids:
            group.deliver(entry_id, consumer, now_ms)
            if is_journaled:
                effects.append(claim_command(name, request.group, group, entry_id, entry_id))
    if is_journaled:  # On a Redis replica, XCLAIM does not advance `entries-read`.
        effects.append(setid_command(name, request.group, group))
    if request.min_idle_ms is None:
        return format_entries(ids, entries)
    return array([*claims, *map(_encode_claimed, ids, entries)])


def _read_history(client: Client, request: _Request, source: _Source, consumer: Consumer, effects: Effects) -> bytes:
    """Encode the consumer's pending entries, with null for those that have been deleted."""
    name, stream, group, after = source
    client.db.keyspace.dirty += 1
    now_ms = client.clock.unix_ms
    replies = []
    for entry_id in group.pending_from(after + 1, consumer):
        entry = stream.get(entry_id)
        if entry is None:
            replies.append(b"*2\r\n%b%b" % (bulk(format_id(entry_id)), client.resp.null_array))
        else:
            group.deliver(entry_id, consumer, now_ms, min(group.pending[entry_id][2] + 1, DELIVERIES_MAX))
            if client.context.journal.active:
                effects.append(claim_command(name, request.group, group, entry_id, group.last_id))
            replies.append(format_entry(entry_id, entry))
        if len(replies) == request.count:
            break
    return array(replies)


def _next_claim_ms(client: Client, sources: list[_Source], min_idle_ms: int) -> int:
    """Return the earliest monotonic time at which a pending entry may become idle enough to claim."""
    now_ms = client.clock.unix_ms
    oldest_ms = now_ms
    for _, stream, group, _ in sources:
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
)
def xreadgroup(client: Client, args: list[bytes]) -> bytes:
    """XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...] -> [[key, entries], ...] | null

    Returns new or historical messages from a stream for a consumer in a group. Blocks until a message is available
    otherwise.
    Complexity: For each stream mentioned: O(M) with M being the number of elements returned.
    """  # noqa: E501
    request = _parse_request(client, args, True)
    sources = []
    for name, position in request.streams:
        sources.append(_lookup_source(client, request, name, position))
    if request.names_bytes > REPEATED_NAME_MAX_BYTES:
        count = sum(min(request.count or ID_MAX, stream.length + len(group) or 1) for _, stream, group, _ in sources)
        check_repeated_names(client, request.names_bytes, count)
    before, now_ms = client.db.keyspace.dirty, client.clock.unix_ms
    propagated: Effects = []
    found = []
    for source in sources:
        name, _, group, after = source
        known = group.consumers.get(request.consumer)
        consumer = create_consumer(client, name, group, request.consumer, now_ms) if known is None else known
        if consumer.seen_ms < now_ms:
            consumer.seen_ms = now_ms
        effects: Effects = []
        if entries := (_read_new if after == ID_MAX else _read_history)(client, request, source, consumer, effects):
            found.append(bulk(name) + entries)
        propagated += with_new_consumer(effects, name, request.group, consumer.name) if known is None else effects
    if client.context.journal.active and client.db.keyspace.dirty != before:
        client.propagated = propagated
    if found:
        return _reply(client, found)
    if request.timeout_ms is None or not client.may_block:
        return client.resp.null_array
    client.blocking.block(
        client, args, request.names, request.timeout_ms, _timeout_reply, value_type=Stream, wakes_on_delete=True
    )
    if request.min_idle_ms is not None:
        client.blocking.run_again_at(client, _next_claim_ms(client, sources, request.min_idle_ms))
    return NO_REPLY
