"""MEMORY DOCTOR: what is unusual about a node's memory, each with what to do about it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..process.memory import container_limit_bytes, human_bytes, resident_bytes
from .info.sections import memory_overhead

if TYPE_CHECKING:
    from ..server import Server

LITTLE_BYTES = 5 << 20
"""With less in use nothing is unusual."""

PEAK_FACTOR = 1.5
FRAGMENTATION_FACTOR = 1.4
PROGRAM_BYTES = 64 << 20
"""What the interpreter and the program may take beside the data."""

CLIENT_BYTES = 200 << 10
NEAR_LIMIT_SHARE = 0.9
CACHED_SCRIPTS_MANY = 1000


def doctors_report(server: Server) -> str:
    """doctors_report(server) -> a text for people. O(connections)."""
    used = server.info.note_peak()
    if used < LITTLE_BYTES:
        return "The node uses very little memory. Ask again when it has data.\n"
    findings = _findings(server, used)
    if not findings:
        return "Nothing is unusual about this node's memory.\n"
    return "This is unusual:\n\n" + "".join(f" * {finding}\n" for finding in findings)


def _findings(server: Server, used: int) -> list[str]:
    resident, limit, container = resident_bytes(), server.config.maxmemory, container_limit_bytes()
    overhead = memory_overhead(server)
    clients = max(1, len(server.clients))
    findings = []
    if server.info.peak_bytes > PEAK_FACTOR * used:
        peak = human_bytes(server.info.peak_bytes)
        findings.append(f"Peak: there was much more data once, {peak}. MEMORY PURGE gives back what is free.")
    if resident - PROGRAM_BYTES > FRAGMENTATION_FACTOR * used:
        free = human_bytes(resident - used)
        is_off = server.reclaimer.defragmenter.is_possible and not server.config.activedefrag
        advice = "`activedefrag yes` gives it back" if is_off else "New data will use that first"
        findings.append(f"Fragmentation: {free} more than the data takes are resident. {advice}.")
    if overhead["clients.normal"] > CLIENT_BYTES * clients:
        findings.append("Clients: they take much memory, on average. Some may not read their replies: see CLIENT LIST.")
    if overhead["clients.slaves"] > CLIENT_BYTES * clients:
        findings.append("Replicas: some are far behind. See the offsets in INFO replication.")
    if len(server.scripting.scripts) > CACHED_SCRIPTS_MANY:
        findings.append("Scripts: there are many. Programs should send what varies as arguments of EVAL.")
    if limit and used > NEAR_LIMIT_SHARE * limit:
        findings.append(f"Limit: nearly all of maxmemory is in use. The policy is {server.config.maxmemory_policy}.")
    if container and not limit:
        findings.append(f"Container: it may use {human_bytes(container)}, and the node doesn't know: set maxmemory.")
    return findings
