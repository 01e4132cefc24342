"""The fields of SENTINEL MASTER, REPLICAS and SENTINELS, in Redis's order."""

from .core.context import Context
from .core.instances import DataServer, Instance, Peer
from .core.monitor import Monitor

Fields = dict[str, object]


def describe(context: Context, monitor: Monitor, instance: Instance) -> Fields:
    """Return the state of one of a monitor's instances."""

    def age_ms(since_ms: int | None) -> int | None:
        return None if since_ms is None else context.age_ms(since_ms)

    group, is_primary = monitor.group, instance is monitor.group.primary
    host, port = context.hosts.announced(instance.address)
    fields: Fields = {
        "name": group.name_of(instance),
        "ip": host,
        "port": port,
        "runid": instance.report.run_id if isinstance(instance, DataServer) else group.name_of(instance),
        "flags": ",".join(_flags(monitor, instance)),
        "link-pending-commands": len(instance.link.pending),
        "link-refcount": 1,
        "failover-state": monitor.failover.state if is_primary and monitor.failover else None,
        "last-ping-sent": instance.silence_ms,
        "last-ok-ping-reply": age_ms(instance.alive_ms),
        "last-ping-reply": age_ms(instance.replied_ms),
        "s-down-time": age_ms(instance.down_since_ms),
        "o-down-time": age_ms(monitor.election.odown_since_ms) if is_primary else None,
        "down-after-milliseconds": group.settings.down_after_ms,
    }
    if isinstance(instance, DataServer):
        fields["info-refresh"] = report_age_ms(context, instance)
        fields["role-reported"] = instance.report.role or group.role_of(instance)
        fields["role-reported-time"] = age_ms(instance.role_since_ms)
        fields |= _primary_fields(monitor) if is_primary else _replica_fields(instance)
    elif isinstance(instance, Peer):
        fields["last-hello-message"] = age_ms(instance.hello_ms)
        fields["voted-leader"] = instance.vote.leader.replace("*", "?")
        fields["voted-leader-epoch"] = instance.vote.epoch
    return {name: value for name, value in fields.items() if value is not None}


def report_age_ms(context: Context, node: DataServer) -> int:
    """Return the age of a server's last INFO, or 0 if there is none."""
    return context.age_ms(node.reported_ms) if node.report.text else 0


def summarize(context: Context, monitor: Monitor) -> str:
    """Return a primary's line in INFO."""
    group = monitor.group
    status = "odown" if monitor.election.is_odown else "sdown" if group.primary.is_down else "ok"
    host, port = context.hosts.announced(group.primary.address)
    counts = f"slaves={len(group.replicas)},sentinels={len(group.peers) + 1}"
    return f"name={group.name},status={status},address={host}:{port},{counts}"


def _flags(monitor: Monitor, instance: Instance) -> list[str]:
    failover, is_primary = monitor.failover, instance is monitor.group.primary
    flags = {
        "s_down": instance.is_down,
        "o_down": is_primary and monitor.election.is_odown,
        monitor.group.role_of(instance): True,
        "disconnected": not instance.is_connected,
        "master_down": isinstance(instance, Peer) and instance.sees_primary_down,
    }
    if failover is not None and is_primary:
        flags |= {"failover_in_progress": True, "force_failover": failover.is_manual}
    elif failover is not None:
        flags["promoted"] = instance is failover.selected
        flags |= {stage: True for node, stage in failover.progress.items() if node is instance}
    return [name for name, is_set in flags.items() if is_set]


def _primary_fields(monitor: Monitor) -> Fields:
    group, settings = monitor.group, monitor.group.settings
    return {
        "config-epoch": group.config_epoch,
        "num-slaves": len(group.replicas),
        "num-other-sentinels": len(group.peers),
        "quorum": settings.quorum,
        "failover-timeout": settings.failover_timeout_ms,
        "parallel-syncs": settings.parallel_syncs,
        "notification-script": settings.notification_script or None,
        "client-reconfig-script": settings.reconfig_script or None,
    }


def _replica_fields(node: DataServer) -> Fields:
    report = node.report
    host, port = report.upstream or ("?", 0)
    return {
        "master-link-down-time": report.link_down_ms,
        "master-link-status": "ok" if report.is_link_up else "err",
        "master-host": host,
        "master-port": port,
        "slave-priority": report.priority,
        "slave-repl-offset": report.inherited_offset,
        "replica-announced": int(report.is_announced),
    }
