"""WAIT and WAITAOF: block until a client's writes are replicated or fsynced (Redis: replication.c)."""

from collections.abc import Callable

from ...execution.client import Client
from ...protocol.arguments.numbers import integer_or_none, parse_integer, parse_integer_between, parse_non_negative
from ...protocol.errors import CommandError
from ...protocol.reply import NO_REPLY, array, integer
from ...replication.replication import Replication
from ..components import replication_command

_WAIT_TIMEOUT_MAX_MS = 1 << 53


def _wait(
    replication: Replication, client: Client, args: list[bytes], is_done: Callable[[], bool], reply: Callable[[], bytes]
) -> bytes:
    """Reply once `is_done` or at the timeout. Reply immediately if the client cannot block."""
    timeout_ms = parse_wait_timeout_ms(args[-1])
    if is_done() or not client.may_block:
        return reply()
    client.blocking.block_until(
        client, args, timeout_ms, lambda: reply() if is_done() else None, on_timeout=lambda _: reply()
    )
    if not client.blocking.pauses.is_offset_final:  # The replicas also acknowledge by themselves every second.
        replication.primary.request_acks()
    return NO_REPLY


@replication_command("wait", arity=3, flags="blocking", categories="connection", since="3.0.0", group="generic",
                     tips=("request_policy:all_shards", "response_policy:agg_min"))  # fmt: skip
def wait(replication: Replication, client: Client, args: list[bytes]) -> bytes:
    """WAIT numreplicas timeout -> integer

    Blocks until the asynchronous replication of all preceding write commands sent by the connection is completed.
    Complexity: O(1)
    """
    if client.context.state.is_replica:
        raise CommandError(
            "WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is "
            "configured to be writable (which is not the default) writes to replicas are just local and are not "
            "propagated."
        )
    num_replicas = parse_integer(args[1])
    offset = client.waiting_offset

    def count() -> int:
        return replication.primary.count_acknowledged(offset)

    return _wait(replication, client, args, lambda: count() >= num_replicas, lambda: integer(count()))


@replication_command("waitaof", arity=4, flags="blocking", categories="connection", since="7.2.0", group="generic",
                     tips=("request_policy:all_shards", "response_policy:agg_min"))  # fmt: skip
def wait_aof(replication: Replication, client: Client, args: list[bytes]) -> bytes:
    """WAITAOF numlocal numreplicas timeout -> [number of local fsyncs, number of replicas that fsynced]

    Blocks until all of the preceding write commands sent by the connection are written to the append-only file of the
    master and/or replicas.
    Complexity: O(1)
    """
    num_local = parse_integer_between(args[1], 0, 1)
    num_replicas = parse_non_negative(args[2])
    parse_wait_timeout_ms(args[3])
    if client.context.state.is_replica:
        raise CommandError(
            "WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local "
            "and are not propagated."
        )
    disabled_error = CommandError("WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
    if num_local and not client.config.appendonly:
        raise disabled_error
    offset = client.waiting_offset

    def counts() -> tuple[int, int]:
        return int(replication.append_only.synced_offset >= offset), replication.primary.count_synced(offset)

    def is_done() -> bool:
        local, replicas = counts()
        return (local >= num_local and replicas >= num_replicas) or (num_local > 0 and not client.config.appendonly)

    def reply() -> bytes:
        return (
            disabled_error.encode() if num_local and not client.config.appendonly else array([*map(integer, counts())])
        )

    return _wait(replication, client, args, is_done, reply)


def parse_wait_timeout_ms(arg: bytes) -> int:
    """Parse WAIT's timeout, an integer number of milliseconds."""
    timeout_ms = integer_or_none(arg)
    if timeout_ms is None:
        raise CommandError("timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("timeout is negative")
    if timeout_ms > _WAIT_TIMEOUT_MAX_MS:
        raise CommandError("timeout is out of range")
    return timeout_ms
