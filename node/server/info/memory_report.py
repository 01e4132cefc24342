"""MEMORY DOCTOR: memory problems and advice on fixing them."""

from ...host.memory import PROGRAM_BYTES, human_bytes
from ...host.system import HOST
from ..data_node import DataNode

MIN_REPORTED_BYTES = 5 << 20
"""Below this usage, no problems are reported."""

PEAK_FACTOR = 1.5
FRAGMENTATION_FACTOR = 1.4
"""Peak memory and resident memory are reported if they exceed the used memory by these factors."""

CLIENT_BYTES = 200 << 10
"""Client memory is reported if it averages more than this per client."""
NEAR_LIMIT_SHARE = 0.9
CACHED_SCRIPTS_MANY = 1000


def doctor_report(server: DataNode) -> str:
    """Return the human-readable report. O(clients)."""
    used = server.sampler.update_peak()
    if used < MIN_REPORTED_BYTES:
        return "The node uses very little memory. Try again when it has more data.\n"
    findings = _findings(server, used)
    if not findings:
        return "No memory problems were found.\n"
    return "Possible memory problems:\n\n" + "".join(f" * {finding}\n" for finding in findings)


def _findings(server: DataNode, used: int) -> list[str]:
    resident, limit, container = HOST.resident_bytes(), server.config.maxmemory, server.config.container_limit_bytes
    overhead = server.measure_overhead()
    clients = max(1, len(server.clients))
    findings = []
    if server.sampler.peak_bytes > PEAK_FACTOR * used:
        peak = human_bytes(server.sampler.peak_bytes)
        findings.append(f"Peak: usage was once much higher ({peak}). Use MEMORY PURGE to release free memory.")
    if resident - PROGRAM_BYTES > FRAGMENTATION_FACTOR * used:
        free = human_bytes(resident - used)
        is_off = server.defragmenter.is_possible and not server.config.activedefrag
        advice = "Set `activedefrag yes` to release it" if is_off else "New data will reuse it"
        findings.append(f"Fragmentation: resident memory exceeds the data size by {free}. {advice}.")
    if overhead["clients.normal"] > CLIENT_BYTES * clients:
        findings.append("Clients: average memory use is high. Check CLIENT LIST for unread replies.")
    if overhead["clients.slaves"] > CLIENT_BYTES * clients:
        findings.append("Replicas: some are far behind. See the offsets in INFO replication.")
    if len(server.scripting.scripts) > CACHED_SCRIPTS_MANY:
        findings.append("Scripts: many are cached. Pass changing values as EVAL arguments, not in the source.")
    if limit and used > NEAR_LIMIT_SHARE * limit:
        findings.append(f"Limit: nearly all of maxmemory is in use. The policy is {server.config.maxmemory_policy}.")
    if container and not limit:
        findings.append(f"Container: memory is limited to {human_bytes(container)}, but maxmemory is 0.")
    return findings
