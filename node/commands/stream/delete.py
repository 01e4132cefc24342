"""XDEL, XDELEX, XACKDEL, XTRIM and the trimming options of XADD (Redis: t_stream.c).

Effects are propagated as commands that older Redis versions understand: XDEL, XACK, XSETID and exact XTRIM.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from ...arguments.numbers import INT64_MAX, parse_integer, parse_integer_between
from ...arguments.options import Options, as_given, choice, option
from ...dispatch.client import CLIENT_TRUSTED, Client
from ...dispatch.command import command, key
from ...errors import CommandError, SyntaxError_
from ...resp.reply import ZERO, array, integer
from ...values.stream.block import ID_MAX
from ...values.stream.ids import format_id, parse_id
from ...values.stream.stream import Stream
from ._lookup import find_stream, read_stream

BLOCKS_TRIMMED_MAX: Final = 100
"""Without LIMIT, approximate trimming stops after this many blocks."""
LIMIT_IF_UNBOUNDED: Final = 10_000
"""The default LIMIT if `stream-node-max-entries` is 0."""
LIMIT_MAX: Final = 1_000_000
"""The cap on the default LIMIT."""

PROPAGATED_MAX_IDS: Final = 1000
"""The most IDs in one propagated command."""

KEEPREF, DELREF, ACKED = REFERENCES = (b"KEEPREF", b"DELREF", b"ACKED")
"""How deletion treats consumer groups: keep their references, remove them, or only delete acknowledged entries."""

NOT_FOUND, DELETED, REFERENCED = -1, 1, 2
"""The replies of XDELEX and XACKDEL for each ID."""


def batch_ids(words: list[bytes], ids: Iterable[int]) -> Iterator[list[bytes]]:
    """Yield commands made of `words` and a batch of the IDs."""
    formatted_ids = [*map(format_id, ids)]
    for first in range(0, len(formatted_ids), PROPAGATED_MAX_IDS):
        yield [*words, *formatted_ids[first : first + PROPAGATED_MAX_IDS]]


class Deletion:
    """Deletes entries under a reference policy and collects the commands to propagate in `effects`."""

    __slots__ = ("_name", "_references", "_stream", "effects")

    def __init__(self, references: bytes, name: bytes, stream: Stream) -> None:
        self._references = references
        self._name = name
        self._stream = stream
        self.effects: list[list[bytes]] = []

    def choose(self, ids: list[int], count: int) -> list[int]:
        """Return up to `count` of the IDs that may be deleted. With DELREF, also remove them from all groups."""
        if self._references == ACKED:
            return self._stream.unreferenced(ids)[:count]
        chosen = ids[:count]
        if self._references == DELREF:
            for group_name, group in self._stream.groups.items():
                if not group.pending.keys().isdisjoint(chosen):
                    known = [entry_id for entry_id in chosen if group.acknowledge(entry_id)]
                    self.effects += batch_ids([b"XACK", self._name, group_name], known)
        return chosen

    def delete(self, ids: list[int]) -> set[int]:
        """Delete entries and return the IDs that existed."""
        deleted = self._stream.delete(ids)
        self.effects += batch_ids([b"XDEL", self._name], sorted(deleted))
        return deleted

    def trim(self, length: int | None, first_id: int, limit: int) -> int:
        """Trim to `length` entries, or else to `first_id`, as the policy allows. Return the number deleted."""
        stream = self._stream
        # Entries before the first referenced one can be removed in whole blocks.
        free_id = stream.first_referenced(unread=self._references == ACKED)
        free_id = min(free_id, first_id) if length is None else free_id
        deleted = stream.trim(length, free_id, whole_blocks=True, limit=limit)
        scattered: list[int] = []
        if not limit or deleted < limit:
            more, scattered = stream.trim_selected(length, first_id, limit and limit - deleted, self.choose)
            deleted += more
        if scattered:
            # XDEL updates the maximum deleted ID but trimming does not, so restore it. XSETID sets 0-0 only after 0-1.
            self.effects += batch_ids([b"XDEL", self._name], scattered)
            for highest in (stream.max_deleted_id,) if stream.max_deleted_id else (1, 0):
                last, deleted_id = format_id(stream.last_id), format_id(highest)
                self.effects.append([b"XSETID", self._name, last, b"MAXDELETEDID", deleted_id])
        if deleted > len(scattered):
            self.effects.append([b"XTRIM", self._name, b"MAXLEN", b"=", b"%d" % stream.length])
        return deleted


# Trimming


class Trimming:
    """The trimming options shared by XADD and XTRIM: MAXLEN, MINID, LIMIT and the reference policy."""

    __slots__ = ("approximate", "first_id", "length", "limit", "references", "threshold_at")

    def __init__(self) -> None:
        self.length: int | None = None
        self.first_id: int | None = None
        self.approximate = False
        self.limit: int | None = None
        self.references: bytes | None = None
        self.threshold_at = 0
        """The position of the threshold argument, or 0 if there is no trimming."""

    def parse(self, args: Sequence[bytes], at: int) -> int:
        """Parse the option at position `at` and return the position after it, or `at` if there is none."""
        word = args[at].upper()
        rest = len(args) - at - 1
        if word in (b"MAXLEN", b"MINID") and rest:
            if self.threshold_at:
                raise CommandError("syntax error, MAXLEN and MINID options at the same time are not compatible")
            self.approximate = rest >= 2 and args[at + 1] == b"~"
            at += 2 if rest >= 2 and args[at + 1] in (b"~", b"=") else 1
            if word == b"MINID":
                self.first_id = parse_id(args[at])
            else:
                self.length = parse_integer(args[at])
                if self.length < 0:
                    raise CommandError("The MAXLEN argument must be >= 0.")
            self.threshold_at = at
            return at + 1
        if word == b"LIMIT" and rest:
            self.limit = parse_integer(args[at + 1])
            if self.limit < 0:
                raise CommandError("The LIMIT argument must be >= 0.")
            return at + 2
        if word in REFERENCES and self.references is None:
            self.references = word
            return at + 1
        return at

    def check(self, client: Client | None = None) -> None:
        """Reject incompatible options. A replicated exact trim may still carry its original LIMIT."""
        if self.limit and not self.threshold_at:
            raise CommandError("syntax error, LIMIT cannot be used without specifying a trimming strategy")
        is_trusted = client is not None and client.flags & CLIENT_TRUSTED
        if self.limit is not None and not self.approximate and not is_trusted:
            raise CommandError("syntax error, LIMIT cannot be used without the special ~ option")

    def _limit(self, client: Client) -> int:
        """Return the most entries to delete, or 0 for no limit. Replicated commands are never limited."""
        if not self.approximate or client.flags & CLIENT_TRUSTED:
            return 0
        if self.limit is not None:
            return self.limit
        limit: int = BLOCKS_TRIMMED_MAX * client.config.stream_node_max_entries
        return min(limit, LIMIT_MAX) if limit else LIMIT_IF_UNBOUNDED

    def trim(self, client: Client, stream: Stream) -> int:
        """Trim without regard to consumer groups, and return the number of entries deleted."""
        if self.length is not None and stream.length <= self.length:
            return 0
        return stream.trim(self.length, self.first_id or 0, whole_blocks=self.approximate, limit=self._limit(client))

    def trim_referenced(self, client: Client, name: bytes, stream: Stream) -> tuple[int, list[list[bytes]]]:
        """Trim under the reference policy. Return the number of entries deleted and the commands to propagate."""
        if self.references in (None, KEEPREF):
            deleted = self.trim(client, stream)
            return deleted, [[b"XTRIM", name, b"MAXLEN", b"=", b"%d" % stream.length]] if deleted else []
        assert self.references is not None
        deletion = Deletion(self.references, name, stream)
        deleted = deletion.trim(self.length, self.first_id or 0, self._limit(client))
        return deleted, deletion.effects

    def propagated(self, args: list[bytes], stream: Stream) -> list[bytes]:
        """Return the arguments with an approximate threshold replaced by its exact result."""
        if not self.approximate:
            return args
        changed = [*args]
        changed[self.threshold_at - 1] = b"="
        if self.length is not None:
            changed[self.threshold_at] = b"%d" % stream.length
        else:
            changed[self.threshold_at] = format_id(stream.first_id if stream.length else ID_MAX)
        return changed


@command(
    "xtrim",
    arity=-4,
    flags="write",
    keys=key("RW delete"),
    since="5.0.0",
    group="stream",
    categories="stream",
    tips=("nondeterministic_output",),
)
def xtrim(client: Client, args: list[bytes]) -> bytes:
    """XTRIM key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED] -> number of entries deleted

    Deletes messages from the beginning of a stream.
    Complexity: O(N), with N being the number of evicted entries. Whole blocks are removed at once.
    """  # noqa: E501
    trimming = Trimming()
    at = 2
    while at < len(args):
        after = trimming.parse(args, at)
        if after == at:
            raise SyntaxError_
        at = after
    if not trimming.threshold_at and not trimming.limit:
        raise CommandError("syntax error, XTRIM must be called with a trimming strategy")
    trimming.check(client)
    stream = find_stream(client, args[1])
    if stream is None:
        return ZERO
    if trimming.references is None:
        deleted = trimming.trim(client, stream)
        effects = [trimming.propagated(args, stream)]
    else:
        deleted, effects = trimming.trim_referenced(client, args[1], stream)
    if deleted:
        _mark_deleted(client, args[1], deleted)
        client.propagate_as(*effects)
    return integer(deleted)


# Deleting


def _mark_deleted(client: Client, name: bytes, count: int) -> None:
    client.db.mark_modified(name)
    client.db.keyspace.dirty += count - 1
    client.db.unpacked.recent[name] = None


@command(
    "xdel",
    arity=-3,
    flags="write fast",
    keys=key("RW delete"),
    since="5.0.0",
    group="stream",
    categories="stream",
)
def xdel(client: Client, args: list[bytes]) -> bytes:
    """XDEL key id [id ...] -> number of entries deleted

    Returns the number of messages after removing them from a stream.
    Complexity: O(1) for each single item to delete in the stream, regardless of the stream size.
    """
    stream = find_stream(client, args[1])
    if stream is None:
        return ZERO
    deleted = stream.delete([*map(parse_id, args[2:])])
    if deleted:
        _mark_deleted(client, args[1], len(deleted))
    return integer(len(deleted))


def _id_argument_count(args: list[bytes], first: int) -> int:
    """Return the number of arguments in `numids id ...`."""
    if first == len(args):
        return 1
    count = parse_integer_between(args[first], 1, INT64_MAX, "Number of IDs must be a positive integer")
    if count > len(args) - first - 1:
        raise CommandError("The `numids` parameter must match the number of arguments")
    return 1 + count


class _DeletionOptions(Options):
    references: bytes = choice({word.decode(): word for word in REFERENCES}, KEEPREF, once=True)
    ids: Sequence[bytes] = option("IDS", as_given, (), takes=_id_argument_count)


def _parse_deletion_options(args: list[bytes], first: int) -> tuple[bytes, Sequence[bytes]]:
    """Parse the reference policy and the IDs."""
    options = _DeletionOptions.parse(args, first)
    if not options.ids:
        raise CommandError("IDS option is required")
    return options.references, options.ids[1:]


def _commit(client: Client, name: bytes, deletion: Deletion, deleted: set[int]) -> None:
    """Record and propagate the effects of XDELEX or XACKDEL, if any."""
    if deleted:
        _mark_deleted(client, name, len(deleted))
    elif deletion.effects:
        client.db.keyspace.dirty += 1
    if deletion.effects:
        client.propagate_as(*deletion.effects)


@command(
    "xdelex",
    arity=-5,
    flags="write fast",
    keys=key("RW delete"),
    since="8.2.0",
    group="stream",
    event="xdel",
    categories="stream",
)
def xdelex(client: Client, args: list[bytes]) -> bytes:
    """XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...] -> for each ID, 1 if deleted, -1 if missing, 2 if still referenced

    Deletes one or multiple entries from the stream.
    Complexity: O(1) for each single item to delete in the stream, regardless of the stream size.
    """  # noqa: E501
    stream = find_stream(client, args[1])
    references, id_args = _parse_deletion_options(args, 2)
    if stream is None:
        return array([integer(NOT_FOUND)] * len(id_args))
    ids = [*map(parse_id, id_args)]
    deletion = Deletion(references, args[1], stream)
    chosen = {*deletion.choose(ids, len(ids))}
    deleted = deletion.delete([*chosen])
    _commit(client, args[1], deletion, deleted)
    replies = []
    left = {*deleted}
    for entry_id in ids:
        # A repeated ID is reported as missing the second time.
        replies.append(DELETED if entry_id in left else NOT_FOUND if entry_id in chosen else REFERENCED)
        left.discard(entry_id)
    return array([*map(integer, replies)])


@command(
    "xackdel",
    arity=-6,
    flags="write fast",
    keys=key("RW update delete"),
    since="8.2.0",
    group="stream",
    event="xdel",
    categories="stream",
)
def xackdel(client: Client, args: list[bytes]) -> bytes:
    """XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...] -> for each ID, 1 if deleted, -1 if not pending, 2 if still referenced

    Acknowledges and deletes one or multiple messages for a stream consumer group.
    Complexity: O(1) for each message ID processed.
    """  # noqa: E501
    stream = read_stream(client, args[1])
    references, id_args = _parse_deletion_options(args, 3)
    group = None if stream is None else stream.groups.get(args[2])
    if stream is None or group is None:
        return array([integer(NOT_FOUND)] * len(id_args))
    ids = [*map(parse_id, id_args)]
    deletion = Deletion(references, args[1], stream)
    acknowledged = [group.acknowledge(entry_id) for entry_id in ids]
    own = [entry_id for entry_id, was_pending in zip(ids, acknowledged, strict=True) if was_pending]
    deletion.effects += batch_ids([b"XACK", args[1], args[2]], own)
    chosen = {*deletion.choose(own, len(own))}
    _commit(client, args[1], deletion, deletion.delete([*chosen]))
    replies = [
        NOT_FOUND if not was_pending else DELETED if entry_id in chosen else REFERENCED
        for entry_id, was_pending in zip(ids, acknowledged, strict=True)
    ]
    return array([*map(integer, replies)])
