"""XDEL, XDELEX, XACKDEL, XTRIM and the trimming options of XADD (Redis: t_stream.c).

Effects are propagated as commands that older Redis versions understand: XDEL, XACK, XSETID and exact XTRIM.
The exception is DELREF with a long key, which one XACK for each group would repeat.
"""

from collections.abc import Sequence
from typing import Final

from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import INT64_MAX, parse_integer, parse_integer_between
from ...protocol.arguments.options import Options, as_given, choice, option
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import ZERO, array, integer
from ...storage.int_dict import IntDict
from ...storage.journal.optional import wrap_optional
from ...storage.types.rewrite import is_long_name
from ...storage.types.stream import operations as streams
from ...storage.types.stream.block import ID_MAX
from ...storage.types.stream.ids import format_id, parse_id, parse_ids
from ...storage.types.stream.value import Stream

BLOCKS_TRIMMED_MAX: Final = 100
"""Without LIMIT, approximate trimming stops after this many blocks."""
LIMIT_IF_UNBOUNDED: Final = 10_000
"""The default LIMIT if `stream-node-max-entries` is 0."""
LIMIT_MAX: Final = 1_000_000
"""The cap on the default LIMIT."""

PROPAGATED_MAX_IDS: Final = 1000
"""The most IDs in one propagated command, unless it has a long name."""

KEEPREF, DELREF, ACKED = REFERENCES = (b"KEEPREF", b"DELREF", b"ACKED")
"""How deletion treats consumer groups: keep their references, remove them, or only delete acknowledged entries."""

NOT_FOUND, DELETED, REFERENCED = map(integer, (-1, 1, 2))
"""The replies of XDELEX and XACKDEL for each ID."""

Effects = list[list[bytes]]
"""The commands to propagate, to which functions append."""


def batch_ids(words: list[bytes], ids: list[int]) -> Effects:
    """Return commands made of `words` and a batch of the IDs."""
    return [[*words, *batch] for batch in split_ids(words, ids)]


def split_ids(names: list[bytes], ids: list[int]) -> list[list[bytes]]:
    """Format IDs in batches, for commands that each repeat `names`."""
    size = len(ids) + 1 if any(map(is_long_name, names)) else PROPAGATED_MAX_IDS
    return [[*map(format_id, ids[first : first + size])] for first in range(0, len(ids), size)]


def _to_set(ids: list[int]) -> IntDict[None]:
    return IntDict((entry_id, None) for entry_id in ids)


def _choose(references: bytes, stream: Stream, ids: list[int]) -> list[int]:
    """Return the IDs that may be deleted."""
    return stream.unreferenced(ids) if references == ACKED else ids


def _remove_references(name: bytes, stream: Stream, ids: list[int]) -> Effects:
    """Remove IDs from all groups. Return the effects, which must be propagated after the deletion of the entries."""
    effects: Effects = []
    is_changed, is_long = False, is_long_name(name)
    for group_name, group in stream.groups.items():
        if group and (acknowledged := [*filter(group.acknowledge, ids)]):
            is_changed = True
            if not is_long:
                effects += batch_ids([b"XACK", name, group_name], acknowledged)
    if is_changed and is_long:  # The entries are gone by then, so this removes only the references.
        return [wrap_optional(name, b"XDELEX", name, DELREF, b"IDS", b"%d" % len(ids), *map(format_id, ids))]
    return effects


# Trimming


class Trimming:
    """The trimming options shared by XADD and XTRIM: MAXLEN, MINID, LIMIT and the reference policy."""

    __slots__ = ("approximate", "first_id", "length", "limit", "references", "threshold_at")

    def __init__(self) -> None:
        self.length: int | None = None
        self.first_id = 0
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
        return LIMIT_MAX if limit > LIMIT_MAX else limit or LIMIT_IF_UNBOUNDED

    def trim(self, client: Client, name: bytes, stream: Stream, effects: Effects) -> int:
        """Trim a stream as the reference policy allows, and return the number of entries deleted."""
        length, first_id = self.length, self.first_id
        if length is not None and stream.length <= length:
            return 0
        limit = self._limit(client)
        scattered: list[int] = []
        chosen: list[int] = []
        references = self.references
        if references is None or references == KEEPREF:
            deleted = stream.trim(length, first_id, self.approximate, limit)
        else:

            def choose(ids: list[int], count: int) -> list[int]:
                ids = _choose(references, stream, ids)[:count]
                chosen.extend(ids)
                return ids

            # Entries before the first referenced one need not be examined one by one.
            free_id = stream.first_referenced(unread=references == ACKED)
            deleted = stream.trim(length, min(free_id, first_id) if length is None else free_id, True, limit)
            if not limit or deleted < limit:
                more, scattered = stream.trim_selected(length, first_id, limit and limit - deleted, choose)
                deleted += more
        if scattered:
            # XDEL updates the maximum deleted ID but trimming does not, so restore it. XSETID sets 0-0 only after 0-1.
            effects += batch_ids([b"XDEL", name], scattered)
            for highest in (stream.max_deleted_id,) if stream.max_deleted_id else (1, 0):
                effects.append([b"XSETID", name, format_id(stream.last_id), b"MAXDELETEDID", format_id(highest)])
        if deleted > len(scattered):
            effects.append([b"XTRIM", name, b"MAXLEN", b"=", b"%d" % stream.length])
        if references == DELREF:
            effects += _remove_references(name, stream, chosen)
        return deleted

    def make_exact(self, args: list[bytes], stream: Stream) -> list[bytes]:
        """Return a copy of the arguments, with an approximate threshold replaced by its exact result."""
        changed = [*args]
        if self.approximate:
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
    stream = streams.lookup_write(client.db, args[1])
    if stream is None:
        return ZERO
    effects: Effects = []
    if deleted := trimming.trim(client, args[1], stream, effects):
        streams.mark_deleted(client.db, args[1], deleted)
        client.propagated = effects if trimming.references else [trimming.make_exact(args, stream)]
    return integer(deleted)


# Deleting


@command("xdel", arity=-3, flags="write fast", keys=key("RW delete"), since="5.0.0", group="stream")
def xdel(client: Client, args: list[bytes]) -> bytes:
    """XDEL key id [id ...] -> number of entries deleted

    Returns the number of messages after removing them from a stream.
    Complexity: O(1) for each single item to delete in the stream, regardless of the stream size.
    """
    stream = streams.lookup_write(client.db, args[1])
    return ZERO if stream is None else integer(len(streams.delete(client.db, args[1], stream, parse_ids(args[2:]))))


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


@command("xdelex", arity=-5, flags="write fast", keys=key("RW delete"), since="8.2.0", group="stream", event="xdel")
def xdelex(client: Client, args: list[bytes]) -> bytes:
    """XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...] -> for each ID, 1 if deleted, -1 if missing, 2 if still referenced

    Deletes one or multiple entries from the stream.
    Complexity: O(1) for each single item to delete in the stream, regardless of the stream size.
    """  # noqa: E501
    stream = streams.lookup_write(client.db, args[1])
    references, id_args = _parse_deletion_options(args, 2)
    if stream is None:
        return array([NOT_FOUND] * len(id_args))
    ids = parse_ids(id_args)
    chosen = _choose(references, stream, ids)
    effects = _remove_references(args[1], stream, chosen) if references == DELREF else []
    deleted = streams.delete(client.db, args[1], stream, chosen)
    if effects and not deleted:
        client.db.keyspace.dirty += 1
    if (effects or deleted) and client.context.journal.active:
        client.propagated = batch_ids([b"XDEL", args[1]], deleted) + effects
    unreported, unreferenced = _to_set(deleted), _to_set(chosen)
    replies = []
    for entry_id in ids:
        replies.append(DELETED if entry_id in unreported else NOT_FOUND if entry_id in unreferenced else REFERENCED)
        unreported.pop(entry_id, None)
    return array(replies)


@command(
    "xackdel",
    arity=-6,
    flags="write fast",
    keys=key("RW update delete"),
    since="8.2.0",
    group="stream",
    event="xdel",
)
def xackdel(client: Client, args: list[bytes]) -> bytes:
    """XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...] -> for each ID, 1 if deleted, -1 if not pending, 2 if still referenced

    Acknowledges and deletes one or multiple messages for a stream consumer group.
    Complexity: O(1) for each message ID processed.
    """  # noqa: E501
    stream = streams.lookup_read(client.db, args[1])
    references, id_args = _parse_deletion_options(args, 3)
    group = None if stream is None else stream.groups.get(args[2])
    if stream is None or group is None:
        return array([NOT_FOUND] * len(id_args))
    ids = parse_ids(id_args)
    acknowledged = [*filter(group.acknowledge, ids)]
    chosen = _choose(references, stream, acknowledged)
    effects = _remove_references(args[1], stream, chosen) if references == DELREF else []
    deleted = streams.delete(client.db, args[1], stream, chosen)
    if acknowledged and not deleted:
        client.db.keyspace.dirty += 1
    if acknowledged and client.context.journal.active:
        effects = batch_ids([b"XDEL", args[1]], deleted) + effects
        client.propagated = batch_ids([b"XACK", args[1], args[2]], acknowledged) + effects
    unreported, unreferenced = _to_set(acknowledged), _to_set(chosen)
    replies = []
    for entry_id in ids:
        replies.append(NOT_FOUND if entry_id not in unreported else DELETED if entry_id in unreferenced else REFERENCED)
        unreported.pop(entry_id, None)
    return array(replies)
