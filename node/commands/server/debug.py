"""DEBUG subcommands for inspection and testing, enabled by enable-debug-command (Redis: debug.c).

Each subcommand is a function whose one-line docstring appears in DEBUG HELP. The fault injection subcommands do not
exist in Redis; `pyredis_cluster.testing` is built on them.
"""

import logging
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from pyredis_cluster.gossip.model.messages import Kind

from ...config.kinds import parse_memory
from ...config.rewrite import rewrite
from ...execution.acl.protected import NOT_ALLOWED, is_allowed
from ...execution.admission import Admission
from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import CHECK_DENYOOM, Command
from ...host.system import HOST
from ...protocol.arguments.glob import matches
from ...protocol.arguments.numbers import parse_integer, parse_non_negative
from ...protocol.arguments.options import Options, flag
from ...protocol.errors import OOM, CommandError, LoadingError, NoSuchKeyError, SyntaxError_, subcommand_error
from ...protocol.reply import OK, array, bulk, help_lines, integer, simple
from ...server.base import Server
from ...server.data_node import DataNode
from ...server.info.sections import LRU_CLOCK_MASK
from ...storage.keyspace.accesses import AccessMetric
from ...storage.keyspace.digest import dataset_digest, hexadecimal, value_digest
from ...storage.types.base import encoding
from ...storage.types.elements import listpack_entries
from ...storage.types.payload import dump_value
from ...storage.types.string.format import encoding_under
from ..components import server_command
from .metadata import clear_metadata

log = logging.getLogger("pyredis")

type Function[S: Server] = Callable[[S, Client, list[bytes]], bytes]
subcommands: dict[bytes, tuple[int, int, str, Function[Any], type[Server]]] = {}

ARGUMENTS_MAX = 1 << 31
QUICKLIST_PACKED_THRESHOLD_MAX = (1 << 32) - (1 << 20)
DUMP_OVERHEAD_BYTES = 11
"""The type byte, RDB version and checksum of a DUMP payload."""
_PACKET_TYPES = {
    -2: frozenset(Kind),
    0: frozenset({Kind.PING, Kind.PING_REQ, Kind.RELAY}),
    1: frozenset({Kind.PONG, Kind.MEET_PONG}),
    2: frozenset({Kind.MEET}),
    3: frozenset({Kind.REPORT}),
    5: frozenset({Kind.AUTH_REQUEST}),
    6: frozenset({Kind.AUTH_ACK, Kind.AUTH_NACK}),
    7: frozenset({Kind.GOSSIP}),
    8: frozenset({Kind.MF_START}),
}
"""Maps Redis's cluster packet types (CLUSTERMSG_TYPE_*) to the equivalent messages on our bus."""
_NEEDS_DATASET = {b"change-repl-id", b"empty", b"evict", b"expire", b"loadaof", b"populate", b"reload", b"replicate"}
"""The subcommands that would save or change a partly loaded dataset, or its history."""
_PROTOCOL_TYPES = "string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false"


def subcommand[S: Server](
    kind: type[S], syntax: str, min_args: int, max_args: int | None = None
) -> Callable[[Function[S]], Function[S]]:
    """Register a subcommand for a kind of server. The argument counts include DEBUG and the subcommand's name."""

    def register(function: Function[S]) -> Function[S]:
        name = syntax.split(" ", 1)[0].lower().encode()
        subcommands[name] = (min_args, min_args if max_args is None else max_args, syntax, function, kind)
        return function

    return register


def _parse_flag(arg: bytes) -> bool:
    """Parse `0` or `1`."""
    if arg not in (b"0", b"1"):
        raise SyntaxError_
    return arg == b"1"


@server_command("debug", arity=-2, flags="admin noscript loading stale", since="1.0.0", group="server")
def debug(server: Server, client: Client, args: list[bytes]) -> bytes:
    """DEBUG subcommand [arg [arg ...]] -> depends on the subcommand

    A container for debugging commands. See DEBUG HELP.
    Complexity: Depends on subcommand.
    """
    if not is_allowed(client, client.config.enable_debug_command):
        raise CommandError(NOT_ALLOWED.format("DEBUG", "enable-debug-command"))
    found = subcommands.get(args[1].lower())
    if found is None or not found[0] <= len(args) <= found[1] or not isinstance(server, found[4]):
        raise subcommand_error(args)
    if server.state.is_loading and args[1].lower() in _NEEDS_DATASET:
        raise LoadingError
    return found[3](server, client, args)


@subcommand(Server, "HELP", 2)
def _help(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Print this help."""
    lines = ["DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    for _, _, syntax, function, kind in subcommands.values():
        if function is not _help and isinstance(server, kind):
            lines += [syntax, f"    {function.__doc__}"]
    return help_lines([*lines, "HELP", f"    {_help.__doc__}"])


# Dataset


@subcommand(Server, "DIGEST", 2)
def _digest(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Return a digest of the whole dataset."""
    return simple(hexadecimal(dataset_digest(client.db.keyspace)))


@subcommand(Server, "DIGEST-VALUE key [key ...]", 2, ARGUMENTS_MAX)
def _digest_value(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Return a digest of each key's value."""
    return array([simple(hexadecimal(value_digest(client.db, name))) for name in args[2:]])


@subcommand(DataNode, "OBJECT key", 3)
def _object(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Show low-level information about a key and its value."""
    value = client.db.get_raw(args[2])
    if value is None:
        raise NoSuchKeyError
    name = encoding_under(args[2], value).decode()
    length = len(dump_value(value)) - DUMP_OVERHEAD_BYTES
    accesses = server.eviction.access_metadata()
    if accesses.metric is AccessMetric.FREQUENCY:
        used = f"lfu_freq:{accesses.frequency(client.db, args[2])}"
    else:
        last_s = accesses.last_ms(client.db, args[2]) // 1000
        used = f"lru:{last_s & LRU_CLOCK_MASK} lru_seconds_idle:{accesses.idle_ms(client.db, args[2]) // 1000}"
    return simple(f"Value at:{id(value):#x} refcount:1 encoding:{name} serializedlength:{length} {used}".encode())


@subcommand(Server, "LISTPACK key", 3)
def _listpack(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Write the elements of a listpack encoded value to the log."""
    value = client.db.lookup_read(args[2])
    if value is None:
        raise NoSuchKeyError
    if encoding(value) not in (b"listpack", b"listpackex"):
        raise CommandError("Not a listpack encoded object.")
    elements = listpack_entries(value)
    log.info("listpack of %d elements: %r", len(elements), elements)
    return simple(b"Listpack structure printed on stdout")


@subcommand(Server, "HTSTATS dbid [full]", 3, 4)
def _htstats(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Return statistics of a database's slot tables and of its expiry index."""
    index = parse_integer(args[2])
    databases = client.db.keyspace.databases
    if not 0 <= index < len(databases):
        raise CommandError("Out of range database")
    database = databases[index]
    sizes = [len(keys) for keys in database.slots if len(keys)]
    lines = ["[Dictionary HT]", "Hash table stats:", f" slots in use: {len(sizes)}"]
    lines += [f" number of elements: {len(database)}", f" max slot size: {max(sizes, default=0)}"]
    lines += ["[Expires HT]", "Hash table stats:", f" number of elements: {len(database.expires)}"]
    return client.resp.verbatim("\n".join([*lines, ""]).encode())


@subcommand(DataNode, "POPULATE count [prefix] [size]", 3, 5)
def _populate(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Create <count> string keys named <prefix>:<n>, skipping existing ones. They are not propagated."""
    count = parse_non_negative(args[2])
    prefix = args[3] if len(args) > 3 else b"key"
    size = parse_non_negative(args[4]) if len(args) > 4 else 0
    database, keyspace = client.db, client.db.keyspace
    before = keyspace.dirty
    for number in range(count):
        name = b"%b:%d" % (prefix, number)
        if database.lookup_write(name) is None:
            value = b"value:%d" % number
            database.set(name, value[:size].ljust(size, b"\0") if size else value)
    keyspace.dirty = before
    return OK


class _ReloadOptions(Options):
    merge: bool = flag("MERGE")
    no_flush: bool = flag("NOFLUSH")
    no_save: bool = flag("NOSAVE")

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return an error that lists the valid options."""
        return CommandError("DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.")


@subcommand(DataNode, "RELOAD [option ...]", 2, ARGUMENTS_MAX)
def _reload(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Save the dataset and reload it. Options: MERGE, NOFLUSH, NOSAVE."""
    options = _ReloadOptions.parse(args, 2)
    _require_no_incoming_migration(client)
    if not server.loader.reload(save=not options.no_save, flush=not options.no_flush, merge=options.merge):
        raise CommandError("Error trying to load the RDB dump, check server logs.")
    return OK


def _require_no_incoming_migration(client: Client) -> None:
    if client.db.keyspace.importing_slots:
        raise CommandError("The dataset cannot be reloaded during an incoming slot migration")


@subcommand(DataNode, "LOADAOF", 2)
def _load_aof(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Flush the AOF buffer, empty the dataset and reload it from the append-only file."""
    if server.journal.held:
        raise CommandError("DEBUG LOADAOF would lose the earlier writes of this transaction")
    _require_no_incoming_migration(client)
    if not server.loader.reload_append_only():
        raise CommandError("Error trying to load the AOF files, check server logs.")
    return OK


@subcommand(DataNode, "AOF-FLUSH-SLEEP microseconds", 3)
def _aof_flush_sleep(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Delay each write to the append-only file."""
    server.append_only.flush_sleep_us = parse_non_negative(args[2])
    return OK


@subcommand(DataNode, "SET-ACTIVE-EXPIRE <0|1>", 3)
def _set_active_expire(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Disable or enable the background deletion of expired keys."""
    server.reclaimer.active_expiry = _parse_flag(args[2])
    return OK


@subcommand(Server, "SET-DISABLE-DENY-SCRIPTS <0|1>", 3)
def _set_disable_deny_scripts(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Allow scripts to call noscript commands."""
    server.state.allows_noscript = _parse_flag(args[2])
    return OK


@subcommand(Server, "SET-SKIP-CHECKSUM-VALIDATION <0|1>", 3)
def _set_skip_checksum_validation(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Skip checksum validation for RDB files and RESTORE payloads."""
    server.state.verifies_checksums = not _parse_flag(args[2])
    return OK


@subcommand(Server, "QUICKLIST-PACKED-THRESHOLD size", 3)
def _quicklist_packed_threshold(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Accepted for compatibility. The size is validated but has no effect."""
    size = parse_memory(args[2].decode("utf-8", "surrogateescape"))
    if size is None or size > QUICKLIST_PACKED_THRESHOLD_MAX:
        raise CommandError("argument must be a memory value bigger than 1 and smaller than 4gb")
    return OK


@subcommand(Server, "REPLYBUFFER <PEAK-RESET-TIME <NEVER|RESET|milliseconds>|RESIZING <0|1>>", 4)
def _reply_buffer(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Accepted for compatibility. It has no effect."""
    if args[2].lower() not in (b"peak-reset-time", b"resizing"):
        raise subcommand_error(args)
    return OK


@subcommand(Server, "STRINGMATCH-LEN count pattern", 4)
def _stringmatch_len(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Match a string of <count> "a" characters against a glob pattern."""
    return integer(int(matches(args[3], b"a" * parse_non_negative(args[2]))))


# Process


@subcommand(Server, "SLEEP seconds", 3)
def _sleep(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Block the server for <seconds>, which may be fractional."""
    try:
        seconds = float(args[2])
    except ValueError:
        seconds = 0.0
    try:
        HOST.sleep(max(0.0, seconds))  # Blocking the event loop is intended.
    except OverflowError:
        raise CommandError("timeout is out of range") from None
    return OK


@subcommand(Server, "SEGFAULT", 2)
def _segfault(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Crash the server with SIGSEGV."""
    signal.raise_signal(signal.SIGSEGV)
    return OK


@subcommand(Server, "PAUSE-CRON <0|1>", 3)
def _pause_cron(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Pause or resume the periodic jobs."""
    server.state.is_cron_paused = _parse_flag(args[2])
    return OK


@subcommand(DataNode, "DROP-CLUSTER-PACKET-FILTER packet-type", 3)
def _drop_cluster_packet_filter(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Drop incoming cluster bus messages of a Redis packet type (0 is PING). -1 drops none, and -2 drops all."""
    server.bus.filtered = _PACKET_TYPES.get(parse_integer(args[2]), frozenset())
    return OK


@subcommand(DataNode, "REPLICATE command [arg ...]", 3, ARGUMENTS_MAX)
def _replicate(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Append a command to the replication stream without executing it."""
    server.journal.append(client.db.index, args[2:])
    return OK


@subcommand(Server, "COLLECT-GARBAGE", 2)
def _collect_garbage(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Run the cycle collector, blocking the server, and return the number of unreachable objects."""
    return integer(server.garbage_collector.collect())


@subcommand(DataNode, "CHANGE-REPL-ID", 2)
def _change_repl_id(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Change the replication ID, which forces replicas to do a full synchronization."""
    log.info("Changing replication IDs after receiving DEBUG change-repl-id")
    server.replication.identity.renew()
    return OK


@subcommand(Server, "JMAP", 2)
def _jmap(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Return the number of keys with each encoding."""
    counts: dict[bytes, int] = {}
    for database in client.db.keyspace.databases:
        for name in database.keys():  # noqa: SIM118 - a database isn't a mapping
            value = database.get_raw(name)
            kind = encoding(value)
            counts[kind] = counts.get(kind, 0) + 1
    return client.resp.map([part for kind in sorted(counts) for part in (bulk(kind), integer(counts[kind]))])


@subcommand(Server, "CONFIG-REWRITE-FORCE-ALL", 2)
def _config_rewrite_force_all(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Like CONFIG REWRITE, but also write directives that have their default values."""
    config = client.config
    if config.path is None:
        raise CommandError("The server is running without a config file")
    try:
        rewrite(config, config.path, everything=True)
    except OSError as error:
        raise CommandError(f"CONFIG-REWRITE-FORCE-ALL failed: {error.strerror}") from error
    return OK


@subcommand(Server, "LOG message", 3)
def _log(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Write a message to the log."""
    log.warning("DEBUG LOG: %s", args[2].decode("utf-8", "replace"))
    return OK


# Replies


@subcommand(Server, "ERROR text", 3)
def _error(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Return an error reply with the given text."""
    return b"-%b\r\n" % args[2].replace(b"\r", b" ").replace(b"\n", b" ")


@subcommand(Server, f"PROTOCOL <{_PROTOCOL_TYPES}>", 3)
def _protocol(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Return an example of the given reply type."""
    resp = client.resp
    numbers = [integer(number) for number in range(3)]
    kind = args[2].lower()
    if kind == b"push" and resp.version < 3:
        raise CommandError("RESP2 is not supported by this command")
    popularity = b"|1\r\n" + bulk(b"key-popularity") + array([bulk(b"key:123"), integer(90)])
    examples: dict[bytes, Callable[[], bytes]] = {
        b"string": lambda: bulk(b"Hello World"),
        b"integer": lambda: integer(12345),
        b"double": lambda: resp.double(3.141),
        b"bignum": lambda: resp.big_number(b"1234567999999999999999999999999999999"),
        b"null": lambda: resp.null,
        b"array": lambda: array(numbers),
        b"set": lambda: resp.set(numbers),
        b"map": lambda: resp.map([part for n in range(3) for part in (numbers[n], resp.boolean(n == 1))]),
        b"attrib": lambda: (popularity if resp.version > 2 else b"") + bulk(b"Some real reply following the attribute"),
        b"push": lambda: (
            resp.push([bulk(b"server-cpu-usage"), integer(42)]) + bulk(b"Some real reply following the push reply")
        ),
        b"true": lambda: resp.boolean(True),
        b"false": lambda: resp.boolean(False),
        b"verbatim": lambda: resp.verbatim(b"This is a verbatim\nstring"),
    }
    if kind not in examples:
        text = "Wrong protocol type name. Please use one of the following: "
        raise CommandError(text + _PROTOCOL_TYPES)
    return examples[kind]()


# Fault injection and command capture


@subcommand(Server, "INTERCEPT port", 3)
def _intercept(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Connect to a test's controller on this local port, which then decides what happens to each request."""
    server.intercept(parse_non_negative(args[2]), client)
    return OK


def _reject_for_memory(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
    is_exempt = client.flags & CLIENT_TRUSTED or (client.script is not None and client.script.allows_oom)
    return None if is_exempt else OOM


@subcommand(Server, "FULL-MEMORY <0|1>", 3)
def _full_memory(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Reject commands that may allocate memory, as at maxmemory without eviction. Return the previous setting."""
    was_full = server.context.admission.has(Admission.INJECTED_OOM)
    server.context.admission.toggle(Admission.INJECTED_OOM, CHECK_DENYOOM, _reject_for_memory, on=_parse_flag(args[2]))
    return integer(int(was_full))


@subcommand(DataNode, "EVICT key", 3)
def _evict(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Evict a key from a primary, and return whether it existed."""
    if server.state.is_replica or client.db.get_raw(args[2]) is None:
        return integer(0)
    server.eviction.evict([(client.db, args[2])], has_time=lambda: False)
    return integer(1)


@subcommand(DataNode, "PAUSE-REPLICATION <0|1>", 3)
def _pause_replication(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Stop or resume applying the stream of the current primary, if there is one."""
    if server.replication.link is not None:
        server.replication.link.hold_stream(is_held=_parse_flag(args[2]))
    return OK


@subcommand(Server, "CUT-OFF [INBOUND|OUTBOUND] [port ...]", 2, ARGUMENTS_MAX)
def _cut_off(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Drop all traffic with the nodes on these ports, or one direction of it. Without ports, drop nothing."""
    direction = args[2].upper() if len(args) > 2 else b""
    inbound, outbound = direction != b"OUTBOUND", direction != b"INBOUND"
    ports = args[2:] if inbound and outbound else args[3:]
    server.cut_off(frozenset(map(parse_non_negative, ports)), inbound=inbound, outbound=outbound)
    return OK


@subcommand(DataNode, "CLOCK-MOVED", 2)
def _clock_moved(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """Do the work that a change of debug-clock-file has made due, such as deleting expired keys."""
    if server.clock_jumps is None:
        raise CommandError("This node keeps real time, because it was started without debug-clock-file")
    server.clock_jumps.catch_up()
    return OK


@subcommand(Server, "EXPIRE key [key ...]", 3, ARGUMENTS_MAX)
def _expire(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Expire keys immediately and return the number that existed."""
    found = [key for key in args[2:] if client.db.get_raw(key) is not None]
    for key in found:
        client.db.expire(key)
    return integer(len(found))


@subcommand(Server, "RECORD count", 3)
def _record(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Start a new recording of other clients' last <count> commands for DEBUG RECORDED. 0 stops recording."""
    server.observation.recorder.record(parse_non_negative(args[2]), client)
    return OK


@subcommand(Server, "RECORDED", 2)
def _recorded(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Return each recorded command's time in microseconds and its arguments."""
    return array([*server.observation.recorder.entries])


@subcommand(Server, "EMPTY", 2)
def _empty(server: Server, client: Client, args: list[bytes]) -> bytes:
    """Reset data, functions, scripts, faults and statistics. Return the names of the commands that had been run."""
    commands_run = [command.name.encode() for command in server.table.original.values() if command.calls]
    if isinstance(server, DataNode):
        _delete_data(server, client)
    server.context.admission.remove(Admission.INJECTED_OOM)
    server.cut_off(frozenset(), inbound=True, outbound=True)
    server.reset_stats()
    server.observation.recorder.clear()
    return array([*map(bulk, commands_run)])


def _delete_data(server: DataNode, client: Client) -> None:
    keyspace, scripting = server.keyspace, server.scripting
    before = keyspace.dirty
    propagated = [[b"FLUSHALL"]]
    keyspace.flush(lazily=True)
    clear_metadata(server, client, keyspace.databases)
    if server.config.dbfilename:
        with suppress(FileNotFoundError):
            HOST.unlink(server.persistence.rdb_path)
    server.persistence.on_flushall()
    if scripting.functions.libraries:
        scripting.functions.flush()
        propagated.append([b"FUNCTION", b"FLUSH"])
    scripting.functions.deleted_names.clear()
    if len(scripting.scripts):
        scripting.scripts.flush()
    if server.state.is_replica:
        keyspace.dirty = before
    else:
        keyspace.dirty += 1
        client.propagate_as(*propagated)
