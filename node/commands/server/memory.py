"""MEMORY subcommands (Redis: memoryCommand in object.c)."""

from contextlib import suppress

from ...execution.client import Client
from ...execution.command import command, key
from ...host.allocated import allocator_stats, malloc_stats
from ...host.system import HOST
from ...protocol.arguments.numbers import parse_integer
from ...protocol.arguments.options import Options, option
from ...protocol.errors import SyntaxError_
from ...protocol.reply import OK, bulk, integer
from ...server.data_node import DataNode
from ...server.info.memory_report import doctor_report
from ...storage.keyspace.sizes import key_bytes
from ..components import node_command
from ..docs import container_help

GROUP = "server"
SAMPLES_DEFAULT = 5

ALL_SHARDS = ("request_policy:all_shards", "response_policy:all_succeeded")
FROM_EACH_SHARD = ("nondeterministic_output", "request_policy:all_shards", "response_policy:special")

_ALWAYS_ZERO_STATS = (
    *("replica.fullsync.buffer", "clients.normal.shared", "clients.normal.unshared", "cluster.links"),
    *("overhead.db.hashtable.lut", "overhead.db.hashtable.rehashing", "db.dict.rehashing.count", "allocator.muzzy"),
)
"""Fields of MEMORY STATS that measure Redis's own structures. Clients look them up by name."""


def _parse_samples(arg: bytes) -> int:
    samples = parse_integer(arg)
    if samples < 0:
        raise SyntaxError_
    return samples


class _UsageOptions(Options):
    samples: int = option("SAMPLES", _parse_samples, SAMPLES_DEFAULT)


@command("memory|usage", arity=-3, flags="readonly", keys=key("RO", 2), categories="read", since="4.0.0", group=GROUP)
def memory_usage(client: Client, args: list[bytes]) -> bytes:
    """MEMORY USAGE key [SAMPLES count] -> integer | null

    Estimates the memory usage of a key in bytes. Collections are sampled; SAMPLES 0 measures all elements.
    Complexity: O(N) where N is the number of samples
    """
    samples = _UsageOptions.parse(args, 3).samples if len(args) > 3 else SAMPLES_DEFAULT
    database = client.db
    if database.get_raw(args[2]) is None or database.is_expired(args[2]):
        return client.resp.null
    return integer(key_bytes(database, args[2], samples))


@node_command("memory|stats", arity=2, flags="", since="4.0.0", group=GROUP, tips=FROM_EACH_SHARD)
def memory_stats(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MEMORY STATS -> map

    Returns details about memory usage.
    Complexity: O(N) where N is the number of connections
    """
    resp = client.resp
    server.lazy_free.free_now()
    used = server.sampler.update_peak()
    peak = server.sampler.peak_bytes
    resident = HOST.resident_bytes()
    overhead = server.measure_overhead()
    keys = sum(map(len, server.keyspace.databases))
    dataset = max(0, used - overhead["overhead.total"])
    stats = allocator_stats()
    active = used + stats.fragmented_bytes
    allocator_resident = active + stats.dirty_bytes
    fields: list[tuple[str, int | float]] = [
        ("peak.allocated", peak),
        ("total.allocated", used),
        ("startup.allocated", 0),
        *overhead.items(),
        ("script.VMs", server.scripting.evals.memory_bytes + server.scripting.calls.memory_bytes),
        *((name, 0) for name in _ALWAYS_ZERO_STATS),
        ("keys.count", keys),
        ("keys.bytes-per-key", dataset // keys if keys else 0),
        ("dataset.bytes", dataset),
        ("dataset.percentage", dataset * 100 / used),
        ("peak.percentage", used * 100 / peak),
        ("allocator.allocated", used),
        ("allocator.active", active),
        ("allocator.resident", allocator_resident),
        ("allocator-fragmentation.ratio", active / used),
        ("allocator-fragmentation.bytes", active - used),
        ("allocator-rss.ratio", allocator_resident / active),
        ("allocator-rss.bytes", allocator_resident - active),
        ("rss-overhead.ratio", resident / allocator_resident),
        ("rss-overhead.bytes", resident - allocator_resident),
        ("fragmentation", resident / used),
        ("fragmentation.bytes", resident - used),
    ]
    parts = []
    for name, value in fields:
        parts += [bulk(name.encode()), integer(value) if isinstance(value, int) else resp.double(value)]
    return resp.map(parts)


@node_command("memory|purge", arity=2, flags="", since="4.0.0", group=GROUP, tips=ALL_SHARDS)
def memory_purge(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MEMORY PURGE -> OK

    Returns free memory to the operating system immediately instead of gradually.
    Complexity: O(N) where N is the memory to give back
    """
    server.heap.purge()
    return OK


@node_command(
    "memory|malloc-stats",
    arity=2,
    flags="",
    since="4.0.0",
    group=GROUP,
    tips=("nondeterministic_output", *ALL_SHARDS[:1], "response_policy:special"),
)
def memory_malloc_stats(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MEMORY MALLOC-STATS -> text

    Returns the allocator's statistics.
    Complexity: O(N) where N is the memory in use
    """
    allocated = server.allocated
    if allocated.is_current:
        fields = {"allocated_bytes": allocated.measure(), **allocator_stats()._asdict()}
        return client.resp.verbatim("".join(f"{name}: {value}\n" for name, value in fields.items()).encode())
    with suppress(AttributeError):
        return client.resp.verbatim(malloc_stats())
    return client.resp.verbatim(b"Stats not supported for the current allocator")


@node_command("memory|doctor", arity=2, flags="", since="4.0.0", group=GROUP, tips=FROM_EACH_SHARD)
def memory_doctor(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MEMORY DOCTOR -> text

    Returns a report on memory problems, with advice.
    Complexity: O(N) where N is the number of connections
    """
    return client.resp.verbatim(doctor_report(server).encode())


@command("memory|help", arity=2, flags="loading stale", since="4.0.0", group=GROUP)
def memory_help(client: Client, args: list[bytes]) -> bytes:
    """MEMORY HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
