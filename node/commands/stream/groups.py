"""Consumer group commands: XGROUP, XACK and XPENDING (Redis: t_stream.c).

As in Redis, changes that only affect consumer groups do not fail WATCH.
"""

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import parse_integer
from ...protocol.arguments.options import Options, flag, option
from ...protocol.errors import CommandError, SyntaxError_, as_text, subcommand_error
from ...protocol.reply import EMPTY_ARRAY, OK, ONE, ZERO, array, bulk, bulk_array, check_reply_size, integer
from ...storage.types.stream import operations as streams
from ...storage.types.stream.groups import READ_UNKNOWN, Group
from ...storage.types.stream.ids import format_id, parse_any_id, parse_end, parse_id, parse_ids, parse_start
from ...storage.types.stream.value import Stream
from ..docs import container_help
from ._lookup import mark_metadata_modified
from .read import create_consumer


def no_group_for_key(name: bytes, group_name: bytes) -> CommandError:
    """Return the error for an existing key without the group."""
    return CommandError(f"No such consumer group '{as_text(group_name)}' for key name '{as_text(name)}'", "NOGROUP")


def require_group(stream: Stream | None, args: list[bytes]) -> tuple[Stream, Group]:
    """Return the looked-up stream and the group that a command's second argument names, or raise NOGROUP."""
    group = None if stream is None else stream.groups.get(args[2])
    if stream is None or group is None:
        raise CommandError(f"No such key '{as_text(args[1])}' or consumer group '{as_text(args[2])}'", "NOGROUP")
    return stream, group


# XGROUP


def _parse_entries_read(arg: bytes) -> int:
    value = parse_integer(arg)
    if value < 0 and value != READ_UNKNOWN:
        raise CommandError("value for ENTRIESREAD must be positive or -1")
    return value


class _SetIdOptions(Options):
    entries_read: int = option("ENTRIESREAD", _parse_entries_read, READ_UNKNOWN)


class _CreateOptions(_SetIdOptions):
    makes_stream: bool = flag("MKSTREAM")


def _parse_options(args: list[bytes], kind: type[_SetIdOptions]) -> _SetIdOptions:
    options, stopped = kind.leading(args, 5)
    if stopped < len(args):
        raise subcommand_error(args)
    return options


def _lookup_stream(client: Client, args: list[bytes]) -> Stream:
    stream = streams.lookup_write(client.db, args[2])
    if stream is None:
        raise CommandError(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM "
            "option to create an empty stream automatically."
        )
    return stream


def _lookup_group(client: Client, args: list[bytes]) -> tuple[Stream, Group]:
    stream = _lookup_stream(client, args)
    group = stream.groups.get(args[3])
    if group is None:
        raise no_group_for_key(args[2], args[3])
    return stream, group


@command("xgroup|create", arity=-5, flags="write denyoom", keys=key("RW insert", 2), since="5.0.0", group="stream")
def xgroup_create(client: Client, args: list[bytes]) -> bytes:
    """XGROUP CREATE key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read] -> OK

    Creates a consumer group.
    Complexity: O(1)
    """
    options = _parse_options(args, _CreateOptions)
    assert isinstance(options, _CreateOptions)
    stream = streams.lookup_write(client.db, args[2]) if options.makes_stream else _lookup_stream(client, args)
    if args[4] == b"$":
        last_id = 0 if stream is None else stream.last_id
    else:
        last_id = parse_id(args[4])
    if stream is None:
        stream = Stream()
        client.db.put(args[2], stream)
    elif args[3] in stream.groups:
        raise CommandError("Consumer Group name already exists", "BUSYGROUP")
    else:
        mark_metadata_modified(client, args[2], b"xgroup-create")
    stream.groups[args[3]] = Group(last_id, min(options.entries_read, stream.entries_added))
    return OK


@command("xgroup|setid", arity=-5, flags="write", keys=key("RW update", 2), since="5.0.0", group="stream")
def xgroup_setid(client: Client, args: list[bytes]) -> bytes:
    """XGROUP SETID key group <id | $> [ENTRIESREAD entries-read] -> OK

    Sets the last-delivered ID of a consumer group.
    Complexity: O(1)
    """
    options = _parse_options(args, _SetIdOptions)
    stream, group = _lookup_group(client, args)
    group.last_id = stream.last_id if args[4] == b"$" else parse_any_id(args[4])
    group.entries_read = min(options.entries_read, stream.entries_added)
    mark_metadata_modified(client, args[2], b"xgroup-setid")
    return OK


@command("xgroup|destroy", arity=4, flags="write", keys=key("RW delete", 2), since="5.0.0", group="stream")
def xgroup_destroy(client: Client, args: list[bytes]) -> bytes:
    """XGROUP DESTROY key group -> 1, or 0 if there is no such group

    Destroys a consumer group.
    Complexity: O(N) where N is the number of entries in the group's pending entries list (PEL).
    """
    stream = _lookup_stream(client, args)
    group = stream.groups.pop(args[3], None)
    if group is None:
        return ZERO
    db = client.db
    db.keyspace.lazy_free.add(group, 0)
    mark_metadata_modified(client, args[2], b"xgroup-destroy")
    if args[2] in db.blocked:
        db.keyspace.ready[db.index, args[2]] = None
    return ONE


@command(
    "xgroup|createconsumer",
    arity=5,
    flags="write denyoom",
    keys=key("RW insert", 2),
    since="6.2.0",
    group="stream",
)
def xgroup_createconsumer(client: Client, args: list[bytes]) -> bytes:
    """XGROUP CREATECONSUMER key group consumer -> 1, or 0 if the consumer already exists

    Creates a consumer in a consumer group.
    Complexity: O(1)
    """
    _, group = _lookup_group(client, args)
    if args[4] in group.consumers:
        return ZERO
    create_consumer(client, args[2], group, args[4], client.clock.unix_ms)
    return ONE


@command("xgroup|delconsumer", arity=5, flags="write", keys=key("RW delete", 2), since="5.0.0", group="stream")
def xgroup_delconsumer(client: Client, args: list[bytes]) -> bytes:
    """XGROUP DELCONSUMER key group consumer -> number of pending entries that the consumer had

    Deletes a consumer from a consumer group.
    Complexity: O(N) where N is the number of the consumer's pending entries
    """
    _, group = _lookup_group(client, args)
    if args[4] not in group.consumers:
        return ZERO
    pending = group.remove_consumer(args[4])
    mark_metadata_modified(client, args[2], b"xgroup-delconsumer")
    return integer(pending)


@command("xgroup|help", arity=2, flags="loading stale", since="5.0.0", group="stream")
def xgroup_help(client: Client, args: list[bytes]) -> bytes:
    """XGROUP HELP -> array of simple strings

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)


# XACK, XPENDING


@command("xack", arity=-4, flags="write fast", keys=key("RW update"), since="5.0.0", group="stream", event="")
def xack(client: Client, args: list[bytes]) -> bytes:
    """XACK key group id [id ...] -> number of entries acknowledged

    Returns the number of messages that were successfully acknowledged by the consumer group member of a stream.
    Complexity: O(1) for each message ID processed.
    """
    stream = streams.lookup_read(client.db, args[1])
    group = None if stream is None else stream.groups.get(args[2])
    if group is None:
        return ZERO
    acknowledged = 0
    for entry_id in parse_ids(args[3:]):
        acknowledged += group.acknowledge(entry_id)
    client.db.keyspace.dirty += acknowledged
    return integer(acknowledged)


def _summary(client: Client, group: Group) -> bytes:
    null = client.resp.null
    if not group.pending:
        return array([ZERO, null, null, client.resp.null_array])
    owners = [bulk_array([each.name, b"%d" % len(each)]) for each in group.sorted_consumers() if len(each)]
    ends = bulk(format_id(next(group.pending_from(0)))), bulk(format_id(group.last_pending_id()))
    return array([integer(len(group)), *ends, array(owners)])


@command(
    "xpending",
    arity=-3,
    flags="readonly",
    keys=key("RO access"),
    since="5.0.0",
    group="stream",
    tips=("nondeterministic_output",),
)
def xpending(client: Client, args: list[bytes]) -> bytes:
    """XPENDING key group [[IDLE min-idle-time] start end count [consumer]] -> summary or entries

    Returns the information and entries from a stream consumer group's pending entries list.
    Complexity: O(N) with N being the number of elements returned, or looked at with IDLE; O(consumers) for the summary.
    """
    if len(args) == 3:
        return _summary(client, require_group(streams.lookup_read(client.db, args[1]), args)[1])
    if not 6 <= len(args) <= 9:
        raise SyntaxError_
    at = 3
    idle_ms = 0
    if args[3].upper() == b"IDLE":
        idle_ms = parse_integer(args[4])
        if len(args) < 8:
            raise SyntaxError_
        at = 5
    count = parse_integer(args[at + 2])
    first, last = parse_start(args[at]), parse_end(args[at + 1])
    _, group = require_group(streams.lookup_read(client.db, args[1]), args)
    owner = None
    if len(args) > at + 3:
        owner = group.consumers.get(args[at + 3])
        if owner is None:
            return EMPTY_ARRAY
    now_ms = client.clock.unix_ms
    replies: list[bytes] = []
    size_bytes = 0
    for entry_id in group.pending_from(first, owner) if count > 0 else ():
        if entry_id > last:
            break
        consumer, when_ms, deliveries = group.pending[entry_id]
        if not idle_ms or now_ms - when_ms >= idle_ms:
            age = integer(-1 if consumer is group.released else max(0, now_ms - when_ms))
            replies.append(array([bulk(format_id(entry_id)), bulk(consumer.name), age, integer(deliveries)]))
            check_reply_size(size_bytes := size_bytes + len(replies[-1]))
            if len(replies) == count:
                break
    return array(replies)
