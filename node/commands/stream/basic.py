"""XADD, XSETID, XLEN, XRANGE and XREVRANGE (Redis: t_stream.c).

XADD is propagated deterministically, with the ID that it generated and the exact result of trimming.
"""

from collections.abc import Sequence
from typing import Final

from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import parse_integer
from ...protocol.arguments.options import Options, option
from ...protocol.errors import CommandError, NoSuchKeyError
from ...protocol.reply import EMPTY_ARRAY, OK, ZERO, bulk, integer
from ...storage.types.stream import operations as streams
from ...storage.types.stream.block import ID_MAX, SEQUENCE_BITS, UINT64_MAX
from ...storage.types.stream.ids import format_entries, format_id, id_or_none, parse_end, parse_id, parse_start
from ._lookup import mark_metadata_modified
from .delete import Trimming
from .idempotency import Idempotence, idempotence_end, record

CACHE_MAX_ENTRIES: Final = 256
CACHED_MAX_BYTES: Final = 256
CACHED_MAX_ARGUMENTS: Final = 12
"""Limits for the cache of parsed XADD options."""


# Adding


class _AddOptions:
    """XADD's options, up to the ID."""

    __slots__ = ("auto_sequence", "id", "id_at", "idempotence", "makes_stream", "trimming")

    def __init__(self, args: Sequence[bytes], client: Client | None = None) -> None:
        self.trimming = Trimming()
        self.idempotence: Idempotence | None = None
        self.makes_stream = True
        self.id: int | None = None
        """None for `*`."""
        self.auto_sequence = False
        """Whether the ID is `ms-*`."""
        at = 2
        while at < len(args) and args[at] != b"*":
            if (entry_id := id_or_none(args[at])) is not None:
                self.id = entry_id
                break
            after = self.trimming.parse(args, at)
            if after != at:
                at = after
            elif args[at].upper() == b"NOMKSTREAM":
                self.makes_stream = False
                at += 1
            elif (after := idempotence_end(args, at)) != at:
                if self.idempotence is not None:
                    raise CommandError("syntax error, IDMP/IDMPAUTO specified multiple times")
                self.idempotence = Idempotence(args[at:after])
                at = after
            else:
                ms = args[at].removesuffix(b"-*")
                self.auto_sequence = ms != args[at] and b"-" not in ms
                self.id = parse_id(ms if self.auto_sequence else args[at])
                break
        has_both_ids = self.idempotence is not None and self.id is not None
        if has_both_ids and client is not None and not client.flags & CLIENT_TRUSTED:
            raise CommandError("syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs")
        self.id_at = at
        self.trimming.check(client)


_options_cache: dict[Sequence[bytes], _AddOptions] = {}
_NO_OPTIONS = _AddOptions((b"XADD", b"", b"*"))


def _parse_add_options(client: Client, args: list[bytes]) -> _AddOptions:
    """Parse XADD's options. With `*` as the ID they tend to repeat, so they are cached."""
    head = args[2:CACHED_MAX_ARGUMENTS]
    if b"*" not in head:
        return _AddOptions(args, client)
    words = tuple(head[: head.index(b"*")])
    options = _options_cache.get(words)
    if options is None:
        options = _AddOptions(args, client)
        # The `*` may be a field or a value. Replicated commands may have options that clients must not use.
        is_shareable = options.id is None and options.idempotence is None and not client.flags & CLIENT_TRUSTED
        if is_shareable and sum(map(len, words)) <= CACHED_MAX_BYTES:
            if len(_options_cache) == CACHE_MAX_ENTRIES:
                _options_cache.clear()
            _options_cache[words] = options
    return options


def _next_id(last_id: int, options: _AddOptions, now_ms: int) -> int:
    """Return the new entry's ID, or raise CommandError if the requested one is too small."""
    requested = options.id
    if last_id == ID_MAX:
        raise CommandError("The stream has exhausted the last possible ID, unable to add more items")
    if requested is None:
        current = now_ms << SEQUENCE_BITS
        return current if current > last_id else last_id + 1
    same_ms = options.auto_sequence and requested >> SEQUENCE_BITS == last_id >> SEQUENCE_BITS
    if same_ms and last_id & UINT64_MAX != UINT64_MAX:
        return last_id + 1
    if requested <= last_id:
        raise CommandError("The ID specified in XADD is equal or smaller than the target stream top item")
    return requested


@command(
    "xadd",
    arity=-5,
    flags="write denyoom fast",
    keys=key("RW update"),
    since="5.0.0",
    group="stream",
    tips=("nondeterministic_output",),
)
def xadd(client: Client, args: list[bytes]) -> bytes:
    """XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer-id | IDMP producer-id idempotent-id] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...] -> bulk | null

    Appends a new message to a stream. Creates the key if it doesn't exist.
    Complexity: O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.
    """  # noqa: E501
    options = _NO_OPTIONS if args[2] == b"*" else _parse_add_options(client, args)
    entry = tuple(args[options.id_at + 1 :])
    if not entry or len(entry) % 2:
        raise CommandError("wrong number of arguments for 'xadd' command")
    if options.id == 0 and not options.auto_sequence:
        raise CommandError("The ID specified in XADD must be greater than 0-0")
    db, name, now_ms = client.db, args[1], client.clock.unix_ms
    stream = streams.lookup_write(db, name)
    if stream is None and not options.makes_stream:
        return client.resp.null
    idempotence, trimming = options.idempotence, options.trimming
    if idempotence is not None and (known := idempotence.find_duplicate(stream, entry, now_ms)) is not None:
        return bulk(format_id(known))
    entry_id = _next_id(0 if stream is None else stream.last_id, options, now_ms)
    stream = streams.append(db, name, stream, entry_id, entry)
    effects = (
        [] if idempotence is None else record(client, name, stream, idempotence.producer, idempotence.id, entry_id)
    )
    if trimming.threshold_at and trimming.trim(client, name, stream, effects):
        db.notify(name, b"xtrim")
    formatted_id = format_id(entry_id)
    if idempotence is not None or trimming.references is not None:  # Redis 7 lacks these options.
        client.propagate_as([b"XADD", name, formatted_id, *entry], *effects)
    elif client.context.journal.active:
        propagated = trimming.make_exact(args, stream)
        propagated[options.id_at] = formatted_id
        client.propagated = [propagated]
    return bulk(formatted_id)


def _parse_entries_added(arg: bytes) -> int:
    value = parse_integer(arg)
    if value < 0:
        raise CommandError("entries_added must be positive")
    return value


class _SetIdOptions(Options):
    entries_added: int | None = option("ENTRIESADDED", _parse_entries_added, None)
    max_deleted_id: int | None = option("MAXDELETEDID", parse_id, None)


@command("xsetid", arity=-3, flags="write denyoom fast", keys=key("RW update"), since="5.0.0", group="stream")
def xsetid(client: Client, args: list[bytes]) -> bytes:
    """XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id] -> OK

    An internal command for replicating stream values.
    Complexity: O(1)
    """
    last_id = parse_id(args[2])
    for at in range(3, len(args), 2):  # Redis checks each option before it parses the next.
        if last_id < (_SetIdOptions.parse(args[at : at + 2], 0).max_deleted_id or 0):
            raise CommandError("The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    options = _SetIdOptions.parse(args, 3)
    entries_added = options.entries_added
    stream = streams.lookup_write(client.db, args[1])
    if stream is None:
        raise NoSuchKeyError
    if last_id < stream.max_deleted_id:
        raise CommandError("The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if stream.length:
        if last_id < stream.last_entry()[0]:
            raise CommandError("The ID specified in XSETID is smaller than the target stream top item")
        if entries_added is not None and entries_added < stream.length:
            raise CommandError("The entries_added specified in XSETID is smaller than the target stream length")
    stream.last_id = last_id
    if entries_added is not None:
        stream.entries_added = entries_added
        for group in stream.groups.values():
            stream.limit_reads(group)
    # Redis always ignores 0-0. Accepting it after 0-1 lets a replica reset it after a trim propagated as XDEL.
    if options.max_deleted_id is not None and (options.max_deleted_id or stream.max_deleted_id == 1):
        stream.max_deleted_id = options.max_deleted_id
    mark_metadata_modified(client, args[1], b"xsetid")
    return OK


# Reading


@command("xlen", arity=2, flags="readonly fast", keys=key("RO"), since="5.0.0", group="stream")
def xlen(client: Client, args: list[bytes]) -> bytes:
    """XLEN key -> number of entries

    Returns the number of messages in a stream.
    Complexity: O(1)
    """
    stream = streams.lookup_read(client.db, args[1])
    return ZERO if stream is None else integer(stream.length)


class _RangeOptions(Options):
    count: int | None = option("COUNT", parse_integer, None)


def _range(client: Client, args: list[bytes], first: int, last: int, *, backwards: bool) -> bytes:
    count = _RangeOptions.parse(args, 4).count if len(args) > 4 else None
    stream = streams.lookup_read(client.db, args[1])
    if stream is None:
        return EMPTY_ARRAY
    if count is not None and count <= 0:
        return client.resp.null_array
    read = stream.reversed_range if backwards else stream.range
    return format_entries(*read(first, last, count or 0))


@command("xrange", arity=-4, flags="readonly", keys=key("RO access"), since="5.0.0", group="stream")
def xrange(client: Client, args: list[bytes]) -> bytes:
    """XRANGE key start end [COUNT count] -> [[ID, [field, value, ...]], ...]

    Returns the messages from a stream within a range of IDs.
    Complexity: O(N) with N being the number of elements being returned.
    """
    first, last = parse_start(args[2]), parse_end(args[3])
    return _range(client, args, first, last, backwards=False)


@command("xrevrange", arity=-4, flags="readonly", keys=key("RO access"), since="5.0.0", group="stream")
def xrevrange(client: Client, args: list[bytes]) -> bytes:
    """XREVRANGE key end start [COUNT count] -> [[ID, [field, value, ...]], ...]

    Returns the messages from a stream within a range of IDs in reverse order.
    Complexity: O(N) with N being the number of elements returned.
    """
    first, last = parse_start(args[3]), parse_end(args[2])
    return _range(client, args, first, last, backwards=True)
