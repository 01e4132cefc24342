"""XCLAIM, XAUTOCLAIM and XNACK: transfer or release pending entries (Redis: t_stream.c).

Each claimed entry is propagated as its own XCLAIM with the resulting state.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import INT64_MAX, INT_MAX, parse_integer, parse_integer_between
from ...protocol.arguments.options import Options, as_given, flag, option
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import EMPTY_BULK, array, bulk, bulk_array, integer
from ...storage.int_dict import IntDict
from ...storage.journal.optional import wrap_optional
from ...storage.types.rewrite import is_long_name
from ...storage.types.stream import operations as streams
from ...storage.types.stream.block import Entry
from ...storage.types.stream.groups import DELIVERIES_MAX, Group
from ...storage.types.stream.ids import (
    claim_command,
    format_entries,
    format_id,
    id_or_none,
    parse_id,
    parse_ids,
    parse_start,
    setid_command,
)
from ...storage.types.stream.value import Stream
from .delete import split_ids
from .groups import require_group
from .read import check_repeated_names, create_consumer, with_new_consumer

AUTOCLAIM_DEFAULT_COUNT: Final = 100
ATTEMPTS_PER_CLAIM: Final = 10
"""XAUTOCLAIM scans at most COUNT times this many pending entries."""

_FATAL: Final = b"FATAL"
_MODES: Final = (b"SILENT", b"FAIL", _FATAL)


class _Claims:
    """Claims entries for one consumer, collecting the replies and the commands to propagate."""

    def __init__(self, client: Client, args: list[bytes], group: Group, min_idle_ms: int, active_ms: int) -> None:
        self._client = client
        self._names = args[1], args[2]
        self._group = group
        self._is_new = args[3] not in group.consumers
        if self._is_new:
            create_consumer(client, args[1], group, args[3], active_ms)
        self._consumer = consumer = group.consumers[args[3]]
        consumer.seen_ms = max(consumer.seen_ms, active_ms)
        self._active_ms = active_ms
        self._min_idle_ms = min_idle_ms
        self._ids: list[int] = []
        self._entries: list[Entry] = []
        self.changes = 0
        self.effects: list[list[bytes]] = []

    def _record(self, entry_id: int) -> None:
        self.changes += 1
        group = self._group
        if self._client.context.journal.active:
            self.effects.append(claim_command(*self._names, group, entry_id, group.last_id))

    def drop(self, entry_id: int) -> None:
        """Remove an entry that was deleted from the stream from the pending ones."""
        if (pending := self._group.pending.get(entry_id)) is None:
            return
        if pending[0] is self._group.released or is_long_name(pending[0].name):  # XCLAIM would name the owner.
            self.changes += 1
            self.effects.append([b"XACK", *self._names, format_id(entry_id)])
        else:
            self._record(entry_id)
        self._group.acknowledge(entry_id)

    def claim(self, entry_id: int, entry: Entry, when_ms: int, just_ids: bool, deliveries: int = -1) -> None:
        """Transfer an entry to the consumer with delivery time `when_ms`, unless it has not been idle long enough.

        The delivery count is set to `deliveries` or, if that is negative, incremented (except with JUSTID).
        """
        before = self._group.pending.get(entry_id)
        if before is not None and 0 < self._min_idle_ms > self._client.clock.unix_ms - before[1]:
            return
        if deliveries < 0:
            deliveries = 1 if before is None else before[2]  # FORCE starts with one (Redis: streamCreateNACK).
            deliveries += not just_ids and deliveries < DELIVERIES_MAX
        self._group.deliver(entry_id, self._consumer, when_ms, deliveries)
        self._ids.append(entry_id)
        self._entries.append(entry)
        self._record(entry_id)

    def finish(self, just_ids: bool) -> bytes:
        """Count and propagate the changes, and encode the claimed entries."""
        client, consumer = self._client, self._consumer
        if self._ids and consumer.active_ms < self._active_ms:
            consumer.active_ms = self._active_ms
        client.db.keyspace.dirty += self.changes
        if self._is_new:
            client.propagated = with_new_consumer(self.effects, *self._names, consumer.name)
        elif self.changes:
            client.propagated = self.effects
        return bulk_array([*map(format_id, self._ids)]) if just_ids else format_entries(self._ids, self._entries)


def _lookup_entries(stream: Stream, ids: list[int]) -> list[Entry | None]:
    """Return the entry of each ID. Repeated IDs share one copy, and each block is decoded once."""
    if len(ids) == 1:
        return [stream.get(ids[0])]
    entries = IntDict((entry_id, stream.get(entry_id)) for entry_id, _ in groupby(sorted(ids)))
    return [entries[entry_id] for entry_id in ids]


class _ClaimOptions(Options):
    force: bool = flag("FORCE")
    just_ids: bool = flag("JUSTID")
    idle_ms: int | None = option(
        "IDLE", lambda arg: parse_integer(arg, "Invalid IDLE option argument for XCLAIM"), None
    )
    time_ms: int | None = option(
        "TIME", lambda arg: parse_integer(arg, "Invalid TIME option argument for XCLAIM"), None
    )
    deliveries: int = option(
        "RETRYCOUNT", lambda arg: parse_integer(arg, "Invalid RETRYCOUNT option argument for XCLAIM"), -1
    )
    last_id: int = option("LASTID", parse_id, 0)

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        return CommandError(f"Unrecognized XCLAIM option '{as_text(word)}'")


@command(
    "xclaim",
    arity=-6,
    flags="write fast",
    keys=key("RW update"),
    since="5.0.0",
    group="stream",
    event="",
    tips=("nondeterministic_output",),
)
def xclaim(client: Client, args: list[bytes]) -> bytes:
    """XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid] -> the claimed entries, or their IDs

    Changes, or acquires, ownership of a message in a consumer group, as if it had been delivered to the given consumer.
    Complexity: O(log N) with N being the number of messages in the PEL of the consumer group.
    """  # noqa: E501
    stream, group = require_group(streams.lookup_read(client.db, args[1]), args)
    min_idle_ms = parse_integer(args[4], "Invalid min-idle-time argument for XCLAIM")
    ids = []
    at = 5
    while at < len(args) and (entry_id := id_or_none(args[at])) is not None:
        ids.append(entry_id)
        at += 1
    options = _ClaimOptions.parse(args, at) if at < len(args) else _ClaimOptions()
    check_repeated_names(client, sum(map(len, args[1:4])), len(ids))
    entries = _lookup_entries(stream, ids)
    if len(ids) > 1 and not options.just_ids:
        client.admit_reply(sum(sum(map(len, entry)) + len(entry) * len(EMPTY_BULK) for entry in entries if entry))
    now_ms = client.clock.unix_ms
    when_ms = options.time_ms
    if options.idle_ms is not None:
        when_ms = now_ms - options.idle_ms
    # A replayed claim keeps its time even if this node's clock is behind, and does not count as activity now.
    is_replayed = bool(client.flags & CLIENT_TRUSTED) and options.time_ms is not None
    if when_ms is None or when_ms < 0 or (when_ms > now_ms and not is_replayed):
        when_ms = now_ms
    moved = options.last_id > group.last_id
    # XREADGROUP is replicated as a claim of the new last ID, which Redis 7.0 does not follow with XGROUP SETID.
    looks_like_read = moved and options.last_id in ids
    if looks_like_read and client.flags & CLIENT_TRUSTED:
        stream.advance(group, [options.last_id])
    elif moved:
        group.last_id = options.last_id
    claims = _Claims(client, args, group, min_idle_ms, when_ms if is_replayed else now_ms)
    for entry_id, entry in zip(ids, entries, strict=True):
        if entry is None:
            claims.drop(entry_id)
        elif options.force or entry_id in group.pending:
            claims.claim(entry_id, entry, when_ms, options.just_ids, options.deliveries)
    if looks_like_read or (moved and not any(effect[0] == b"XCLAIM" for effect in claims.effects)):
        claims.changes += 1
        claims.effects.append(setid_command(args[1], args[2], group))
    return claims.finish(options.just_ids)


class _AutoClaimOptions(Options):
    count: int = option(
        "COUNT",
        lambda arg: parse_integer_between(arg, 1, INT64_MAX // 16, "COUNT must be > 0"),
        AUTOCLAIM_DEFAULT_COUNT,
    )
    just_ids: bool = flag("JUSTID")


@command(
    "xautoclaim",
    arity=-6,
    flags="write fast",
    keys=key("RW delete"),
    since="6.2.0",
    group="stream",
    event="",
    tips=("nondeterministic_output",),
)
def xautoclaim(client: Client, args: list[bytes]) -> bytes:
    """XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID] -> [next start, entries, deleted IDs]

    Changes, or acquires, ownership of idle messages in a consumer group, as if they had been delivered to the given
    consumer.
    Complexity: O(1) if COUNT is small.
    """
    min_idle_ms = parse_integer(args[4], "Invalid min-idle-time argument for XAUTOCLAIM")
    first = parse_start(args[5])
    options = _AutoClaimOptions.parse(args, 6)
    now_ms = client.clock.unix_ms
    stream, group = require_group(streams.lookup_read(client.db, args[1]), args)
    check_repeated_names(client, sum(map(len, args[1:4])), min(options.count, len(group)))
    claims = _Claims(client, args, group, min_idle_ms, now_ms)
    deleted: list[bytes] = []
    next_id = 0
    for attempts, entry_id in enumerate(group.pending_from(first)):
        if claims.changes == options.count or attempts == options.count * ATTEMPTS_PER_CLAIM:
            next_id = entry_id
            break
        if (entry := stream.get(entry_id)) is None:
            claims.drop(entry_id)
            deleted.append(format_id(entry_id))
        else:
            claims.claim(entry_id, entry, now_ms, options.just_ids)
    return array([bulk(format_id(next_id)), claims.finish(options.just_ids), bulk_array(deleted)])


def _id_argument_count(args: list[bytes], first: int) -> int:
    """Return the number of arguments in `numids id ...`."""
    if first == len(args):
        raise CommandError("syntax error, missing numids after IDS")
    count = parse_integer_between(args[first], 1, INT_MAX, "numids must be a positive integer")
    if count > len(args) - first - 1:
        raise CommandError("number of IDs doesn't match numids")
    return 1 + count


def _parse_retry_count(arg: bytes) -> int:
    value = parse_integer(arg)
    if value < 0:
        raise CommandError("Invalid RETRYCOUNT value, must be >= 0")
    return value


class _ReleaseOptions(Options):
    ids: Sequence[bytes] = option("IDS", as_given, (), takes=_id_argument_count)
    deliveries: int | None = option("RETRYCOUNT", _parse_retry_count, None)
    force: bool = flag("FORCE")

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        if word.upper() == b"RETRYCOUNT":
            return CommandError("syntax error, missing value after RETRYCOUNT")
        return CommandError(f"Unrecognized XNACK option '{as_text(word)}'")


@command("xnack", arity=-7, flags="write fast", keys=key("RW update"), since="8.8.0", group="stream", event="")
def xnack(client: Client, args: list[bytes]) -> bytes:
    """XNACK key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE] -> number of entries released

    Releases pending messages back to the group's PEL without acknowledging them, making them available for re-delivery.
    Complexity: O(1) for each message ID processed.
    """  # noqa: E501
    stream, group = require_group(streams.lookup_write(client.db, args[1]), args)
    mode = args[3].upper()
    if mode not in _MODES:
        raise CommandError("mode must be SILENT, FAIL, or FATAL")
    options = _ReleaseOptions.parse(args, 4)
    if not options.ids:
        raise CommandError("syntax error, expected IDS keyword")
    released = []
    for entry_id in parse_ids(options.ids[1:]):
        before = group.pending.get(entry_id)
        if before is None and (not options.force or stream.get(entry_id) is None):
            continue
        deliveries = 0 if before is None else before[2]
        if options.deliveries is not None:
            deliveries = options.deliveries
        elif mode == _FATAL:
            deliveries = DELIVERIES_MAX
        elif mode == b"SILENT":
            deliveries = max(0, deliveries - 1)
        group.release(entry_id, deliveries)
        released.append(entry_id)
    if released:
        keyspace = client.db.keyspace
        keyspace.dirty += len(released)
        if args[1] in client.db.blocked:  # in XREADGROUP with CLAIM
            keyspace.ready[client.db.index, args[1]] = None
    if released and client.context.journal.active:
        rest = [b"FORCE"] if options.force else []
        if options.deliveries is not None:
            rest += [b"RETRYCOUNT", b"%d" % options.deliveries]
        batches = split_ids(args[1:3], released)
        client.propagated = [
            wrap_optional(args[1], *args[:4], b"IDS", b"%d" % len(ids), *ids, *rest) for ids in batches
        ]
    return integer(len(released))
