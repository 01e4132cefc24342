"""The replication fields of INFO, with Redis's names for fields and roles."""

from ...replication.lineage import encode_branches
from ...replication.primary_link import LinkState, PrimaryLink
from ...replication.restart_guard import AHEAD
from ..data_node import DataNode

Fields = dict[str, object]


def replication_fields(server: DataNode) -> Fields:
    """Return INFO replication."""
    replication, config = server.replication, server.config
    primary, identity = replication.primary, replication.identity
    fields: Fields = {"role": "slave" if server.state.is_replica else "master"}
    if replication.link is not None:
        fields |= _link_fields(server, replication.link)
    fields["connected_slaves"] = len(primary.links)
    if config.min_replicas_to_write and config.min_replicas_max_lag:
        fields["min_slaves_good_slaves"] = primary.good_replicas()
    shown = 0
    for link in primary.links.values():
        if link.state is None:
            continue
        host, port = link.address
        lag = (server.clock.monotonic_ms - link.ack_time_ms) // 1000 if link.in_sync else 0
        fields[f"slave{shown}"] = (
            f"ip={host},port={port},state={link.state.info_name},offset={link.ack_offset},lag={lag}"
        )
        shown += 1
    for index, (host, port) in enumerate(replication.guard.ahead, shown):
        fields[f"slave{index}"] = f"ip={host},port={port},state={AHEAD},offset=0,lag=0"
    if not config.cluster_enabled:
        fields["repl_lineage"] = encode_branches(replication.lineage.branches).decode()
        fields["repl_has_synced"] = int(replication.has_synced)
        if paths := replication.set_aside.paths():
            fields["set_aside_files"] = ",".join(map(str, paths))
    backlog = primary.backlog
    return fields | {
        "hello_channel_protected": 1,
        "master_failover_state": replication.role_swap.state.value,
        "master_replid": identity.replid,
        "master_replid2": identity.replid2,
        "master_repl_offset": replication.offset,
        "second_repl_offset": identity.second_offset,
        "repl_backlog_active": int(backlog is not None),
        "repl_backlog_size": config.repl_backlog_size,
        "repl_backlog_first_byte_offset": backlog.start if backlog is not None else 0,
        "repl_backlog_histlen": len(backlog) if backlog is not None else 0,
    }


def _link_fields(server: DataNode, link: PrimaryLink) -> Fields:
    """Return a replica's fields about its primary."""
    config, now_ms = server.config, server.clock.monotonic_ms
    up = link.state is LinkState.CONNECTED
    fields: Fields = {
        "master_host": link.host,
        "master_port": link.port,
        "master_link_status": "up" if up else "down",
        "master_last_io_seconds_ago": (now_ms - link.last_io_ms) // 1000 if up else -1,
        "master_sync_in_progress": int(link.state is LinkState.TRANSFER),
        "slave_read_repl_offset": link.read_offset,
        "slave_repl_offset": server.replication.offset,
    }
    if link.transfer is not None:
        read, total = link.transfer.read_bytes, link.transfer.total_bytes
        fields |= {
            "master_sync_total_bytes": max(0, total),
            "master_sync_read_bytes": read,
            "master_sync_left_bytes": max(0, total - read),
            "master_sync_perc": f"{read * 100 / max(1, total) if total > 0 else 0:.2f}",
            "master_sync_last_io_seconds_ago": (now_ms - link.last_io_ms) // 1000,
        }
    if link.conflict:
        fields["sync_conflict"] = link.conflict.lower()
    if not up:
        down_s = (now_ms - link.down_since_ms) // 1000
        fields["master_link_down_since_seconds"] = down_s if server.replication.has_synced else -1
    return fields | {
        "slave_priority": 0 if server.state.is_damaged else config.replica_priority,
        "slave_read_only": int(config.replica_read_only),
        "replica_announced": int(config.replica_announced),
    }


def replication_stats(server: DataNode) -> Fields:
    """Return the replication counters of INFO stats."""
    primary = server.replication.primary
    return {
        "sync_full": sum(primary.full_syncs.values()),
        "sync_full_reasons": ",".join(f"{reason}={count}" for reason, count in primary.full_syncs.items()),
        "sync_partial_ok": primary.partial_syncs,
        "sync_partial_err": primary.partial_syncs_rejected,
    }


def replication_memory(server: DataNode) -> Fields:
    """Return the replication buffer sizes of INFO memory."""
    backlog = server.replication.primary.backlog
    size = len(backlog) if backlog is not None else 0
    links = server.replication.primary.links.values()
    output_bytes = sum(len(link.client.out) for link in links if link.in_sync)
    return {"mem_replication_backlog": size, "mem_total_replication_buffers": size + output_bytes}


def replication_loading(server: DataNode) -> Fields:
    """Return the fields of INFO persistence for a full sync that is loaded as it arrives."""
    replication = server.replication
    link = replication.link
    if link is None or link.transfer is None or not (replication.loading or replication.async_loading):
        return {}
    transfer = link.transfer
    return {
        "loading": int(replication.loading),
        "async_loading": int(replication.async_loading),
        "loading_start_time": transfer.started_unix_ms // 1000,
        "loading_total_bytes": max(0, transfer.total_bytes),
        "loading_loaded_bytes": transfer.read_bytes,
    }
