"""OBJECT: inspect a value without updating its LRU or LFU metadata (Redis: objectCommand in object.c)."""

from ...execution.client import Client
from ...execution.command import command, key
from ...execution.memory.eviction import Eviction
from ...protocol.errors import CommandError
from ...protocol.reply import ONE, bulk, integer
from ...storage.keyspace.accesses import AccessMetric
from ...storage.types.string.format import encoding_under
from ..components import eviction_command
from ..docs import container_help


@command("object", arity=-2, flags="", since="2.2.3", group="generic")
def object_(client: Client, args: list[bytes]) -> bytes:
    """OBJECT subcommand [arg ...] -> depends on the subcommand

    A container for object introspection commands.
    Complexity: Depends on subcommand.
    """
    raise AssertionError("only subcommands are called")


@command(
    "object|encoding",
    arity=3,
    flags="readonly",
    keys=key("RO", 2),
    categories="keyspace",
    since="2.2.3",
    group="generic",
    tips=("nondeterministic_output",),
)
def object_encoding(client: Client, args: list[bytes]) -> bytes:
    """OBJECT ENCODING key -> bulk | null

    Returns the internal encoding of a Redis object.
    Complexity: O(1)
    """
    value = client.db.lookup_notouch(args[2])
    return client.resp.null if value is None else bulk(encoding_under(args[2], value))


@command(
    "object|refcount",
    arity=3,
    flags="readonly",
    keys=key("RO", 2),
    categories="keyspace",
    since="2.2.3",
    group="generic",
    tips=("nondeterministic_output",),
)
def object_refcount(client: Client, args: list[bytes]) -> bytes:
    """OBJECT REFCOUNT key -> integer | null

    Returns the reference count of a value, which is always 1.
    Complexity: O(1)
    """
    return client.resp.null if client.db.lookup_notouch(args[2]) is None else ONE


@eviction_command(
    "object|idletime",
    arity=3,
    flags="readonly",
    keys=key("RO", 2),
    categories="keyspace",
    since="2.2.3",
    group="generic",
    tips=("nondeterministic_output",),
)
def object_idletime(eviction: Eviction, client: Client, args: list[bytes]) -> bytes:
    """OBJECT IDLETIME key -> integer | null

    Returns the seconds since a key was last accessed, or modified under an LRM policy. Tracking starts when an eviction
    policy or this command first needs it; keys not accessed since then report the server's uptime.
    Complexity: O(1)
    """
    if client.db.lookup_notouch(args[2]) is None:
        return client.resp.null
    accesses = eviction.access_metadata()
    if accesses.metric is AccessMetric.FREQUENCY:
        raise CommandError(
            "An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between "
            "policies at runtime LRU and LFU data will take some time to adjust."
        )
    return integer(accesses.idle_ms(client.db, args[2]) // 1000)


@eviction_command(
    "object|freq",
    arity=3,
    flags="readonly",
    keys=key("RO", 2),
    categories="keyspace",
    since="4.0.0",
    group="generic",
    tips=("nondeterministic_output",),
)
def object_freq(eviction: Eviction, client: Client, args: list[bytes]) -> bytes:
    """OBJECT FREQ key -> integer | null

    Returns the logarithmic access frequency counter of a Redis object, from 0 to 255. Only with an LFU policy.
    Complexity: O(1)
    """
    if client.db.lookup_notouch(args[2]) is None:
        return client.resp.null
    accesses = eviction.accesses
    if accesses is not None and accesses.metric is AccessMetric.FREQUENCY:
        return integer(accesses.frequency(client.db, args[2]))
    raise CommandError(
        "An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching "
        "between policies at runtime LRU and LFU data will take some time to adjust."
    )


@command("object|help", arity=2, flags="loading stale", categories="keyspace", since="6.2.0", group="generic")
def object_help(client: Client, args: list[bytes]) -> bytes:
    """OBJECT HELP -> array of simple strings

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
