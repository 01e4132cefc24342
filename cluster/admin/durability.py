"""Set up `cluster-durability sync`, and override its safeguards for one operation."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Literal

from .._util.terminal import counted
from ..errors import OperatorError
from .connections import AdminConnection
from .topology import Member, parse_info
from .waiting import READY_TIMEOUT_S, wait_for

Durability = Literal["async", "sync"]
DURABILITIES: tuple[Durability, ...] = ("async", "sync")
MIN_REPLICAS = "min-sync-replicas"
ALLOW_DATA_LOSS = "cluster-allow-data-loss"
AOF_SETTINGS = {"appendonly": "yes", "appendfsync": "always"}
"""The default of a sync cluster. With `everysec`, a killed node loses the writes that waited for a running fsync."""
SYNC_SETTINGS = (MIN_REPLICAS, *AOF_SETTINGS)


def sync_settings(replicas: int) -> dict[str, str]:
    """Return the defaults of sync mode. Writes require a replica only if shards have two or more."""
    return {MIN_REPLICAS: "1" if replicas > 1 else "0", **AOF_SETTINGS}


def durability_settings(durability: Durability, replicas: int) -> dict[str, str]:
    """Return the directives for a new cluster."""
    if durability not in DURABILITIES:
        raise ValueError(f"Invalid durability {durability!r}: expected 'async' or 'sync'")
    if durability == "async":
        return {}
    return {"cluster-durability": "sync", **sync_settings(replicas)}


def wait_for_aof(connection: AdminConnection) -> None:
    """Wait until a node's AOF, if it has one, holds its data: after it was enabled, a full sync or a disk error."""

    def describe_problem() -> str | None:
        info = parse_info(connection.text("INFO", "persistence"))
        is_ready = info.get("aof_initial_rewrite_pending") != "1" and info["aof_last_write_status"] == "ok"
        return None if is_ready else f"{connection.address} has not written its append-only file. Check its log."

    wait_for(describe_problem, READY_TIMEOUT_S)


def describe_replica_shortage(primary: Member) -> str | None:
    """Return a message with a remedy if a leader has too few in-sync replicas to accept writes, otherwise None."""
    count = len(primary.sync_members) - 1
    if primary.sync_state != "leader" or count >= primary.min_sync_replicas:
        return None
    return (
        f"{primary.address} rejects writes: it has {counted(count, 'replica')} in sync, and {MIN_REPLICAS} is "
        f"{primary.min_sync_replicas}. Start or add a replica (`add-node --replica-of`), or lower the setting."
    )


def describe_write_error(member: Member) -> str | None:
    """Return a message with a remedy if a node rejects the writes to its slots, otherwise None."""
    if (code := member.write_error) is None:
        return describe_replica_shortage(member) if member.myself.slot_count else None
    causes = {
        "MISCONF": f"it cannot write to its disk. Free some space, or replace it with `failover {member.address}`",
        "OOM": "it has reached its maxmemory and cannot evict. Raise the limit, delete keys or add shards",
        "NOREPLICAS": "too few replicas follow it. Start or add one, or lower min-replicas-to-write",
    }
    cause = causes.get(code, "it cannot lead its shard. See its log")
    return describe_replica_shortage(member) or f"{member.address} rejects writes with {code}, because {cause}."


def override_needed(reason: str) -> OperatorError:
    """Return the error for an operation that could lose acknowledged writes in sync mode."""
    return OperatorError(
        f"{reason}, so acknowledged writes could be lost despite `cluster-durability sync`. Nothing was changed. "
        "Use --allow-data-loss to proceed anyway."
    )


@contextmanager
def allowing_data_loss(members: Iterable[Member]) -> Iterator[None]:
    """Set `cluster-allow-data-loss` for the duration of a block, on those nodes that need it."""
    with ExitStack() as stack:
        for member in members:
            if member.is_sync and not member.allows_data_loss:
                stack.callback(_forbid_data_loss, member.connection)
                member.connection.call("CONFIG", "SET", ALLOW_DATA_LOSS, "yes")
        yield


def _forbid_data_loss(connection: AdminConnection) -> None:
    with suppress(OperatorError):  # A node that has died restarts without it, and `check` reports any other.
        connection.call("CONFIG", "SET", ALLOW_DATA_LOSS, "no")
