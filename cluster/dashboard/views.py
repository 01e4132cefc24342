"""The cluster-wide data that the pages show, as JSON values."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from typing import Any

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges

from ..admin.topology import Member, Topology, on_each
from ..diagnostics.big_keys import find_big_keys
from ..diagnostics.check import check_cluster
from ..diagnostics.hot_keys import find_hot_keys
from ..diagnostics.slot_memory import read_slot_stats
from ..diagnostics.slow_commands import read_slow_commands
from ..diagnostics.status import gather_status
from ..errors import OperatorError
from ..local.target import Target
from .monitor import Reading

KEYS_SHOWN = 10
SLOW_COMMANDS_SHOWN = 50

Json = dict[str, Any]


def describe_cluster(topology: Topology, readings: Mapping[str, Reading], target: Target) -> Json:
    """Return what `status` and the quick part of `check` report, and each node's last known figures. No I/O."""
    return {
        "status": gather_status(topology).to_json(),
        "findings": [group._asdict() for group in check_cluster(topology, with_repairs=False).group(target)],
        "last_seen": {
            node_id: {
                "age_s": reading.age_s,
                "zone": reading.member.location.zone,
                "host": reading.member.location.host,
                "keys": reading.member.key_count,
                "memory_bytes": int(reading.member.info["used_memory"]),
            }
            for node_id, reading in readings.items()
        },
        "migrations": [
            {
                "source_id": job.source_id,
                "target_id": job.target_id,
                "state": job.state,
                "ranges": [*slot_ranges(job.slots)],
            }
            for node_id, reading in readings.items()
            for job in reading.migrations
            if node_id in topology.members
        ],
    }


def check_all_slots(topology: Topology, target: Target) -> Json:
    """Run all of `check`."""
    return {"findings": [group._asdict() for group in check_cluster(topology).group(target)]}


def _collect(
    topology: Topology, members: Sequence[Member], read: Callable[[Member], list[Any]]
) -> tuple[list[Any], list[str]]:
    """Return the rows of all members, and a message for each node whose rows are missing."""
    results = on_each(read, members)
    missing = [f"{node.view.address} is unreachable" for node in topology.unreachable.values()]
    missing += [str(result) for result in results if isinstance(result, OperatorError)]
    return [row for result in results if isinstance(result, list) for row in result], missing


def list_slow_commands(topology: Topology) -> Json:
    rows, missing = _collect(topology, [*topology.members.values()], read_slow_commands)
    return {
        "rows": [*map(asdict, sorted(rows, key=lambda row: -row.duration_us)[:SLOW_COMMANDS_SHOWN])],
        "missing": missing,
    }


def list_big_keys(topology: Topology) -> Json:
    rows, missing = _collect(topology, topology.primaries, find_big_keys)
    return {"rows": [*map(asdict, sorted(rows, key=lambda row: -row.size_bytes)[:KEYS_SHOWN])], "missing": missing}


def list_hot_keys(topology: Topology) -> Json:
    def read(member: Member) -> list[Any]:
        member.connection.call("HOTKEYS", "GET")  # `find_hot_keys` would hide that the user lacks the permission.
        return [*find_hot_keys([member])]

    rows, missing = _collect(topology, [*topology.members.values()], read)
    return {"rows": [*map(asdict, sorted(rows, key=lambda row: -row.cpu_us_per_s)[:KEYS_SHOWN])], "missing": missing}


def measure_slots(topology: Topology) -> Json:
    """Return each slot's memory and CPU time, or None where it is unknown.

    Without `cluster-slot-stats-enabled`, a node's memory is divided by key count, and its CPU time evenly.
    """

    def read(primary: Member) -> list[Any]:
        key_bytes = int(primary.info["used_memory_dataset"]) / max(1, primary.key_count)
        slot_us = int(primary.info.get("eventloop_duration_cmd_sum", 0)) / max(1, primary.myself.slot_count)
        return [
            (slot, stats[b"memory-bytes"], stats[b"cpu-usec"], False)
            if b"memory-bytes" in stats
            else (slot, round(stats[b"key-count"] * key_bytes), round(slot_us, 2), True)
            for slot, stats in read_slot_stats(primary, set(primary.myself.slots))
        ]

    rows, missing = _collect(topology, topology.primaries, read)
    memory: list[float | None] = [None] * SLOT_COUNT
    load = memory.copy()
    for slot, size_bytes, cpu_us, _ in rows:
        memory[slot], load[slot] = size_bytes, cpu_us
    return {"memory": memory, "load": load, "is_estimated": any(row[-1] for row in rows), "missing": missing}
