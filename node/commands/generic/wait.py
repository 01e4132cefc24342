"""WAIT and WAITAOF: until replicas have a client's writes, or the disks do (Redis: replication.c)."""

from __future__ import annotations

from collections.abc import Callable

from ...arguments.numbers import integer_or_none, parse_integer, parse_integer_between, parse_non_negative
from ...dispatch.command import command
from ...errors import CommandError
from ...networking.client import Client
from ...resp.reply import NO_REPLY, array, integer

_WAIT_TIMEOUT_MAX_MS = 1 << 53


def _wait(client: Client, args: list[bytes], enough: Callable[[], bool], reply: Callable[[], bytes]) -> bytes:
    """The reply when there is enough, or when the time is over; at once to a client that can't wait."""
    timeout_ms = parse_wait_timeout_ms(args[-1])
    if enough() or not client.may_block:
        return reply()
    server = client.server
    server.blocking.block_until(
        client, args, timeout_ms, lambda: reply() if enough() else None, on_timeout=lambda _: reply()
    )
    server.replication.primary.request_acks()
    return NO_REPLY


@command("wait", arity=3, flags="", since="3.0.0", group="generic",
         tips=("request_policy:all_shards", "response_policy:agg_min"))  # fmt: skip
def wait(client: Client, args: list[bytes]) -> bytes:
    """WAIT numreplicas timeout -> integer

    Blocks until the asynchronous replication of all preceding write commands sent by the connection is completed.
    Complexity: O(1)
    """
    replication = client.server.replication
    if replication.is_replica:
        raise CommandError(
            "WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is "
            "configured to be writable (which is not the default) writes to replicas are just local and are not "
            "propagated."
        )
    wanted = parse_integer(args[1])
    offset = client.waiting_offset

    def count() -> int:
        return replication.primary.count_acknowledged(offset)

    return _wait(client, args, lambda: count() >= wanted, lambda: integer(count()))


@command("waitaof", arity=4, flags="", since="7.2.0", group="generic",
         tips=("request_policy:all_shards", "response_policy:agg_min"))  # fmt: skip
def wait_aof(client: Client, args: list[bytes]) -> bytes:
    """WAITAOF numlocal numreplicas timeout -> [whether it is on the disk here, replicas that have it on theirs]

    Blocks until all of the preceding write commands sent by the connection are written to the append-only file of the
    master and/or replicas.
    Complexity: O(1)
    """
    server = client.server
    replication, file = server.replication, server.append_only
    wanted_here = parse_integer_between(args[1], 0, 1)
    wanted = parse_non_negative(args[2])
    parse_wait_timeout_ms(args[3])
    if replication.is_replica:
        raise CommandError(
            "WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local "
            "and are not propagated."
        )
    off = CommandError("WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
    if wanted_here and not server.config.appendonly:
        raise off
    offset = client.waiting_offset

    def counts() -> tuple[int, int]:
        return int(file.synced_offset >= offset), replication.primary.count_synced(offset)

    def enough() -> bool:
        here, there = counts()
        return (here >= wanted_here and there >= wanted) or (wanted_here > 0 and not server.config.appendonly)

    def reply() -> bytes:
        return off.encode() if wanted_here and not server.config.appendonly else array([*map(integer, counts())])

    return _wait(client, args, enough, reply)


def parse_wait_timeout_ms(text: bytes) -> int:
    """parse_wait_timeout_ms(b"100") -> 100; Redis's errors for WAIT's time-out, an integer of milliseconds."""
    timeout_ms = integer_or_none(text)
    if timeout_ms is None:
        raise CommandError("timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("timeout is negative")
    if timeout_ms > _WAIT_TIMEOUT_MAX_MS:
        raise CommandError("timeout is out of range")
    return timeout_ms
