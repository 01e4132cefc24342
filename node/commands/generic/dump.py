"""DUMP, RESTORE and RESTORE-ASKING, with payloads that are compatible with Redis."""

import logging

from ...execution.client import Client
from ...execution.command import command, key
from ...execution.memory.eviction import Eviction
from ...host.logging import VERBOSE
from ...protocol.arguments.numbers import INT64_MAX, parse_integer
from ...protocol.arguments.options import Options, flag, option
from ...protocol.errors import BUSY_KEY, CommandError
from ...protocol.reply import OK, bulk
from ...storage.codecs.errors import RdbFormatError
from ...storage.codecs.rdb import ENCODING_NAMES
from ...storage.keyspace.accesses import AccessMetric
from ...storage.keyspace.sizes import value_bytes
from ...storage.types.module import MissingModuleError
from ...storage.types.payload import PayloadFooterError, dump_in_chunks, dump_value, load_value
from ..components import eviction_command

log = logging.getLogger("pyredis")

_FREQUENCY_MAX = 255
SIZE_SAMPLES = 256
"""The number of elements sampled to estimate a collection's size."""


@command(
    "dump",
    arity=2,
    flags="readonly",
    keys=key("RO access"),
    categories="keyspace",
    since="2.6.0",
    group="generic",
    tips=("nondeterministic_output",),
)
def dump(client: Client, args: list[bytes]) -> bytes:
    """DUMP key -> bulk or null

    Returns a serialized representation of the value stored at a key.

    Complexity: O(n) in the size of the value.
    """
    if (value := client.db.lookup_read(args[1])) is None:
        return client.resp.null
    may_exceed_limit = value_bytes(args[1], value, SIZE_SAMPLES) > client.dispatcher.output_limits.reply_max_bytes(
        client
    )
    return bulk(dump_in_chunks(value) if may_exceed_limit else dump_value(value))


def _parse_idle_seconds(arg: bytes) -> int:
    seconds = parse_integer(arg)
    if seconds < 0:
        raise CommandError("Invalid IDLETIME value, must be >= 0")
    return seconds


def _parse_frequency(arg: bytes) -> int:
    frequency = parse_integer(arg)
    if not 0 <= frequency <= _FREQUENCY_MAX:
        raise CommandError("Invalid FREQ value, must be >= 0 and <= 255")
    return frequency


class _RestoreOptions(Options):
    """The options of RESTORE. IDLETIME and FREQ only apply under a matching eviction policy."""

    replace: bool = flag("REPLACE")
    absolute: bool = flag("ABSTTL")
    idle_seconds: int | None = option("IDLETIME", _parse_idle_seconds, None, group="access")
    frequency: int | None = option("FREQ", _parse_frequency, None, group="access")


def _set_access_metadata(eviction: Eviction, client: Client, name: bytes, options: _RestoreOptions) -> None:
    if options.idle_seconds is None and options.frequency is None:
        return
    accesses = eviction.access_metadata()
    if accesses.metric is AccessMetric.FREQUENCY and options.frequency is not None:
        accesses.set_frequency(client.db, name, options.frequency)
    elif accesses.metric is not AccessMetric.FREQUENCY and options.idle_seconds is not None:
        accesses.set_idle(client.db, name, options.idle_seconds * 1000)


def _restore(eviction: Eviction, client: Client, args: list[bytes]) -> bytes:
    database = client.db
    name = args[1]
    options = _RestoreOptions.parse(args, 4)
    if database.lookup_write(name) is not None and not options.replace:  # The lookup deletes an expired key.
        raise BUSY_KEY
    ttl_ms = parse_integer(args[2])
    if ttl_ms < 0:
        raise CommandError("Invalid TTL value, must be >= 0")
    try:
        value = load_value(
            args[3], client.config, verify_checksum=client.context.state.verifies_checksums, may_pack=True
        )
    except PayloadFooterError:
        raise CommandError("DUMP payload version or checksum are wrong") from None
    except MissingModuleError as error:
        raise CommandError(f"Bad data format: {error.reason}") from None
    except RdbFormatError as error:
        encoding = ENCODING_NAMES.get(args[3][0], "Value")
        log.log(VERBOSE, "RESTORE: %s integrity check failed: %s", encoding, error)
        raise CommandError("Bad data format") from None
    if client.config.maxmemory:  # the value may be much larger than its compressed payload
        size_bytes = value_bytes(name, value, SIZE_SAMPLES)
        client.dispatcher.admit_growth(client, size_bytes, 0)
    when_ms = ttl_ms if options.absolute else min(ttl_ms + client.clock.unix_ms, INT64_MAX)
    if ttl_ms and database.has_passed(when_ms):
        if options.replace and database.lookup_write(name) is not None:
            database.drop(name)
            client.propagate_as([b"UNLINK" if client.config.lazyfree_lazy_server_del else b"DEL", name])
        return OK
    if (old := database.replace(name, value)) is not None:
        database.notify_overwritten(name, old, value)
    database.pack(name)
    if ttl_ms:
        database.set_expiry(name, when_ms)
    _set_access_metadata(eviction, client, name, options)
    if ttl_ms and not options.absolute:
        client.propagate_as([*args[:2], b"%d" % when_ms, *args[3:], b"ABSTTL"])
    return OK


@eviction_command(
    "restore",
    arity=-4,
    flags="write denyoom",
    keys=key("OW update"),
    categories="keyspace dangerous",
    since="2.6.0",
    group="generic",
)
def restore(eviction: Eviction, client: Client, args: list[bytes]) -> bytes:
    """RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency] -> OK

    Creates a key from the serialized representation of a value. `ttl` is in milliseconds, or a Unix time with ABSTTL.
    Zero means no expiration.

    Complexity: O(n) in the size of the value, O(n log n) for sorted sets.
    """
    return _restore(eviction, client, args)


@eviction_command(
    "restore-asking",
    arity=-4,
    flags="write denyoom asking",
    keys=key("OW update"),
    categories="keyspace dangerous",
    since="3.0.0",
    group="server",
    event="restore",
)
def restore_asking(eviction: Eviction, client: Client, args: list[bytes]) -> bytes:
    """RESTORE-ASKING key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency] -> OK

    An internal command that MIGRATE uses to restore a key into a slot that is being imported.

    Complexity: O(n) in the size of the value, O(n log n) for sorted sets.
    """
    return _restore(eviction, client, args)
