"""The rules about what one node reports. Any INFO field may be missing, as on a Sentinel or a Redis server."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from .kinds import Finding, Kind

Info = Mapping[str, str]

CERTIFICATE_WARNING_S = 14 * 86400
SLOW_FSYNC_MS = 100
_UNITS_S = {"days": 86400, "h": 3600, "min": 60}
_WRITE_ERRORS = {
    "MISCONF": (Kind.UNHEALTHY_COPY, "it cannot write to its disk"),
    "OOM": (Kind.OUT_OF_MEMORY, "it has reached its maxmemory and cannot evict"),
    "NOREPLICAS": (Kind.TOO_FEW_REPLICAS, "too few replicas follow it"),
}


def examine_node(name: str, info: Info, *, has_slots: bool, is_replica: bool) -> Iterator[Finding]:
    """Yield the findings in a node's INFO and CLUSTER INFO. A standalone server counts as a primary with slots."""
    if (state := info.get("cluster_state", "ok")) != "ok":
        yield Finding(Kind.CLUSTER_DOWN, f"{name} reports cluster_state:{state}")
    if error := info.get("cluster_set_aside_error"):
        yield Finding(
            Kind.SET_ASIDE_FAILED,
            f"{name} may have writes that no other node has, and keeps them until it has saved them: {error}",
        )
    elif "sync_conflict" in info:
        conflict = describe_sync_conflict(info["master_host"], int(info["master_port"]))
        yield Finding(Kind.REPLICA_LINK_DOWN, f"replica {name} {conflict}")
    elif info.get("master_link_status", "down" if is_replica else "up") != "up":
        yield Finding(Kind.REPLICA_LINK_DOWN, f"replica {name} is not in sync with its primary")
    if errors := int(info.get("internal_errors", 0)):
        yield Finding(
            Kind.INTERNAL_ERRORS,
            f"{name} reports internal_errors:{errors}, which indicates a bug in the node or a module",
        )
    if count := int(info.get("number_of_disabled_libraries", 0)):
        yield Finding(Kind.LIBRARY_DISABLED, f"{name} failed to load {count} of its function libraries")
    if info.get("cluster_import_in_progress") == "1" and not is_replica:
        yield Finding(Kind.IMPORT_UNFINISHED, "an import is unfinished, so keys neither expire nor are evicted")
    if raised_bytes := int(info.get("maxmemory_raised", 0)):
        yield Finding(Kind.MEMORY_LIMIT_RAISED, f"{name} evicts only above {raised_bytes:,} bytes, over its maxmemory")
    if (fsync_ms := int(info.get("cluster_fsync_ms", 0))) >= SLOW_FSYNC_MS:
        yield Finding(Kind.SLOW_DISK, f"{name} has a slow disk: an fsync takes {fsync_ms} ms, which delays failovers")
    yield from _examine_copy(name, info, has_slots=has_slots)
    yield from _examine_certificates(name, info)
    if info.get("cluster_durability") == "sync":
        yield from _examine_sync_mode(name, info)


def describe_sync_conflict(host: str, port: int) -> str:
    """Return the end of a sentence about a replica that does not copy its primary at this address."""
    return (
        f"keeps its data, because its primary {host}:{port} has restarted with less. If Sentinel does not fail over, "
        f"choose a copy. To keep the primary's, run `REPLICAOF {host} {port}` on the replica. To keep the replica's, "
        "run `REPLICAOF NO ONE` on the replica, and then REPLICAOF with the replica's address on the primary"
    )


def _examine_copy(name: str, info: Info, *, has_slots: bool) -> Iterator[Finding]:
    flags = info.get("cluster_data_flags", "")
    if "damaged" in flags:
        yield Finding(
            Kind.DAMAGED_FILES, f"{name} has damaged, missing or outdated data files, and waits for a good copy"
        )
    elif has_slots and (rejection := find_write_rejection(name, info)):
        yield rejection
    elif "unhealthy" in flags:
        yield Finding(Kind.UNHEALTHY_COPY, f"{name} cannot write to its disk, or has failed to apply a command")
    if paths := info.get("cluster_set_aside_files") or info.get("set_aside_files"):
        yield Finding(
            Kind.SET_ASIDE_COPY,
            f"{name} may have had writes that no other node had when it dropped them. Copies are in {paths}",
        )
    if paths := info.get("cluster_moved_keys_files"):
        yield Finding(
            Kind.MOVED_KEYS_KEPT,
            f"{name} moved keys with MIGRATE that their target may have lost. Copies are in {paths}",
        )


def _examine_certificates(name: str, info: Info) -> Iterator[Finding]:
    for side in ("server", "client"):
        if info.get(f"tls_{side}_cert_serial") == "none":  # Valkey reports 0 seconds if it has no certificate.
            continue
        left_s = int(info.get(f"tls_{side}_cert_expires_in_seconds", CERTIFICATE_WARNING_S))
        subject = f"{name} has a {side} certificate that"
        if left_s <= 0:
            yield Finding(Kind.CERTIFICATE_EXPIRED, f"{subject} has expired")
        elif left_s < CERTIFICATE_WARNING_S:
            yield Finding(Kind.CERTIFICATE_EXPIRING, f"{subject} expires in {_format_period(left_s)}")


def _examine_sync_mode(name: str, info: Info) -> Iterator[Finding]:
    state = info.get("cluster_sync_state")
    is_damaged = "damaged" in info.get("cluster_data_flags", "")  # Such a node opens its AOF only after a full sync.
    if state != "witness" and not is_damaged and info.get("aof_enabled") == "0":
        yield Finding(
            Kind.SYNC_WITHOUT_AOF,
            f"{name} has no AOF, so a crash of its whole shard loses acknowledged writes despite sync mode",
        )
    if state == "out_of_sync":
        yield Finding(Kind.REPLICA_OUT_OF_SYNC, f"replica {name} is not in the in-sync set, so it cannot take over")
    if info.get("cluster_allow_data_loss") == "1":
        yield Finding(Kind.DATA_LOSS_ALLOWED, f"{name} has `cluster-allow-data-loss yes`")


def find_write_error(info: Info) -> str | None:
    """Return the error code with which a primary rejects writes, if any. Redis shows only that its disk has failed."""
    has_disk_error = "err" in (info.get("rdb_last_bgsave_status"), info.get("aof_last_write_status"))
    code = info.get("write_error", "MISCONF" if has_disk_error else "none")
    return None if code == "none" else code


def find_replica_shortage(name: str, info: Info) -> Finding | None:
    """Return a finding if a leader has too few in-sync replicas to accept writes."""
    count, minimum = int(info.get("cluster_sync_replicas", 0)), int(info.get("cluster_min_sync_replicas", 0))
    if info.get("cluster_sync_state") != "leader" or count >= minimum:
        return None
    return Finding(
        Kind.TOO_FEW_REPLICAS,
        f"{name} rejects writes: it has {count} replica{'s' * (count != 1)} in sync, "
        f"and min-sync-replicas is {minimum}",
    )


def find_write_rejection(name: str, info: Info) -> Finding | None:
    """Return a finding if a primary rejects the writes to its slots."""
    shortage, code = find_replica_shortage(name, info), find_write_error(info)
    if shortage or code is None:
        return shortage
    kind, cause = _WRITE_ERRORS.get(code, (Kind.NO_LEADER, "it cannot lead its shard"))
    return Finding(kind, f"{name} rejects writes with {code}, because {cause}")


def examine_catalog(name: str, problems: Iterable[str], differences: Sequence[str]) -> Iterator[Finding]:
    """Yield the findings in a node's CATALOG STATUS."""
    for problem in problems:
        yield Finding(Kind.CATALOG_NOT_APPLIED, f"{name} {problem}")
    if differences:
        yield Finding(Kind.CATALOG_OVERRIDDEN, f"{name} differs from the catalog in {', '.join(differences)}")


def examine_backup(info: Info) -> Iterator[Finding]:
    """Yield the last backup's age. The first backup is due once a node with data files has run for the maximum age."""
    max_age_s = int(info.get("cluster_backup_max_age_seconds", 0))
    if "cluster_last_backup_age_seconds" in info:
        age_s = int(info["cluster_last_backup_age_seconds"])
        kind = Kind.BACKUP_OVERDUE if 0 < max_age_s < age_s else Kind.BACKUP_AGE
        yield Finding(kind, f"the last backup is {_format_period(age_s)} old")
    elif info.get("cluster_has_persistence") == "1" and 0 < max_age_s < int(info["uptime_in_seconds"]):
        yield Finding(Kind.BACKUP_OVERDUE, "no backup has been recorded")


def _format_period(seconds: int) -> str:
    return next((f"{seconds // size} {unit}" for unit, size in _UNITS_S.items() if seconds >= 2 * size), f"{seconds} s")
