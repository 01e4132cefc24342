"""Atomic slot migration with Valkey 9's CLUSTER MIGRATESLOTS and related commands.

The source streams the slots to the target and then transfers them in one step. Until then it remains their owner.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pyredis_cluster.client.protocol.error_texts import UNKNOWN_SUBCOMMAND
from pyredis_cluster.gossip.model.slots import slot_ranges

from ..admin.connections import AdminConnection
from ..errors import NodeRefused

_SUCCESS = "success"
_FAILURES = frozenset({"failed", "cancelled", "canceled"})


@dataclass(frozen=True, slots=True)
class MigrationJob:
    """One entry of CLUSTER GETSLOTMIGRATIONS."""

    name: str
    exporting: bool
    target_id: str
    source_id: str
    slots: frozenset[int]
    state: str
    message: str

    @property
    def succeeded(self) -> bool:
        return self.state == _SUCCESS

    @property
    def failed(self) -> bool:
        return self.state in _FAILURES

    @property
    def active(self) -> bool:
        return not self.succeeded and not self.failed


def list_jobs(connection: AdminConnection) -> list[MigrationJob]:
    """Return a node's running and recent migration jobs, newest first."""
    return [_parse_job(entry) for entry in connection.call("CLUSTER", "GETSLOTMIGRATIONS")]


def supports_atomic(connection: AdminConnection) -> bool:
    """Return whether a node supports CLUSTER MIGRATESLOTS."""
    try:
        list_jobs(connection)
    except NodeRefused as error:
        if UNKNOWN_SUBCOMMAND in error.message.lower():
            return False
        raise
    return True


def start_job(connection: AdminConnection, slots: Sequence[int], target_id: str, max_bytes_per_s: int = 0) -> None:
    """Start migrating slots, over a connection to their owner."""
    bounds = [bound for pair in slot_ranges(slots) for bound in pair]
    limit = ("MAXRATE", max_bytes_per_s) if max_bytes_per_s else ()
    connection.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *bounds, "NODE", target_id, *limit)


def cancel_jobs(connection: AdminConnection) -> None:
    """Cancel a node's running migrations. Slots that were already transferred stay on the target."""
    connection.call("CLUSTER", "CANCELSLOTMIGRATIONS")


def _parse_job(entry: list[Any] | dict[Any, Any]) -> MigrationJob:
    """Parse one job, which is a map in RESP3 and a flat list in RESP2."""
    pairs = entry.items() if isinstance(entry, dict) else zip(entry[::2], entry[1::2], strict=True)
    fields = {_text(name): _text(value) for name, value in pairs}
    return MigrationJob(
        name=fields["name"],
        exporting=fields["operation"].upper() == "EXPORT",
        target_id=fields["target_node"],
        source_id=fields["source_node"],
        slots=frozenset(_parse_ranges(fields["slot_ranges"])),
        state=fields["state"].lower(),
        message=fields.get("message", ""),
    )


def _parse_ranges(text: str) -> list[int]:
    slots: list[int] = []
    for word in text.split():
        first, _, last = word.partition("-")
        slots += range(int(first), int(last or first) + 1)
    return slots


def _text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
