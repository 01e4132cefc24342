"""Choose the mode and the persistence of a new cluster, and override the safeguards of sync mode for one operation."""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Literal

from pyredis_cluster.node.findings.reports import find_replica_shortage

from ..errors import OperatorError
from .connections import AdminConnection
from .losses import Loss, Risk
from .topology import Member, parse_info
from .waiting import READY_TIMEOUT_S, wait_for

Durability = Literal["async", "sync"]
DURABILITIES: tuple[Durability, ...] = ("async", "sync")
MODE = "cluster-durability"
MIN_REPLICAS = "min-sync-replicas"
REPLICA_MINIMUMS = (MIN_REPLICAS, "min-replicas-to-write")
ALLOW_DATA_LOSS = "cluster-allow-data-loss"
AOF_SETTINGS = {"appendonly": "yes", "appendfsync": "always"}
"""The default of a sync cluster. With `everysec`, a killed node loses the writes that waited for a running fsync."""
SNAPSHOT_SETTINGS = {"appendonly": "no", "appendfsync": "everysec"}
"""Redis's defaults, which an async cluster gets in place of a node's default AOF."""
SYNC_SETTINGS = (MIN_REPLICAS, *AOF_SETTINGS)


def sync_settings(replicas: int) -> dict[str, str]:
    """Return the defaults of sync mode. Writes require a replica only if shards have two or more."""
    return {MIN_REPLICAS: "1" if replicas > 1 else "0", **AOF_SETTINGS}


def durability_settings(durability: Durability, replicas: int) -> dict[str, str]:
    """Return the directives for the config files of a new cluster."""
    if durability not in DURABILITIES:
        raise ValueError(f"Invalid durability {durability!r}: expected 'async' or 'sync'")
    return {MODE: durability, **(sync_settings(replicas) if durability == "sync" else SNAPSHOT_SETTINGS)}


def wait_for_aof(connection: AdminConnection) -> None:
    """Wait until a node's AOF, if it has one, holds its data: after it was enabled, a full sync or a disk error."""

    def describe_problem() -> str | None:
        info = parse_info(connection.text("INFO", "persistence"))
        is_ready = info.get("aof_initial_rewrite_pending") != "1" and info["aof_last_write_status"] == "ok"
        return None if is_ready else f"{connection.address} has not written its append-only file. Check its log."

    wait_for(describe_problem, READY_TIMEOUT_S)


def describe_replica_shortage(primary: Member) -> str | None:
    """Return a message with a remedy if a leader has too few in-sync replicas to accept writes, otherwise None."""
    shortage = find_replica_shortage(str(primary.address), primary.info)
    return str(shortage) if shortage else None


def unsafe_in_sync_mode(reason: str) -> Loss:
    return Loss(Risk.DATA, f"{reason}, so acknowledged writes could be lost despite `cluster-durability sync`")


@contextmanager
def allowing_data_loss(members: Iterable[Member]) -> Iterator[None]:
    """Set `cluster-allow-data-loss` for the duration of a block, on the members that are in sync mode."""
    with ExitStack() as stack:
        for member in members:
            if member.is_sync and not member.allows_data_loss:
                stack.callback(_forbid_data_loss, member.connection)
                member.connection.call("CONFIG", "SET", ALLOW_DATA_LOSS, "yes")
        yield


def _forbid_data_loss(connection: AdminConnection) -> None:
    with suppress(OperatorError):  # A node that has died restarts without it, and `check` reports any other.
        connection.call("CONFIG", "SET", ALLOW_DATA_LOSS, "no")
