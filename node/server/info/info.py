"""INFO: sections of fields, collected on demand.

Section and field names follow Redis. Fields of features that this server lacks are zero.
"""

from collections.abc import Callable, Iterable
from functools import partial

from ...cluster.bus_report import health_fields, peer_fields
from ...execution.histogram import percentiles_us
from ...host.logging import escape
from ...protocol.quoting import field_name
from ..base import Server
from ..data_node import DataNode
from ..dataless import SentinelServer
from .key_sizes import key_sizes_fields
from .replication import replication_fields, replication_loading
from .sections import clients_fields, cpu_fields, memory_fields, server_fields, stats_fields, threads_fields

Fields = dict[str, object]

_NOT_BY_DEFAULT = frozenset({"commandstats", "latencystats", "keysizes"})
"""Redis includes keysizes. Here it is computed on demand, which would slow down every plain INFO."""
_ALIASES = {"module_list": "modules"}


def format_sections(sections: dict[str, Fields]) -> str:
    """Render sections in INFO's text format. A list gives one line for each element, and no value gives more."""
    parts = []
    for section, fields in sections.items():
        lists = ((name, value if type(value) is list else [value]) for name, value in fields.items())
        lines = [escape(f"{name}:{value}") + "\r\n" for name, values in lists for value in values]
        parts.append(f"# {section.upper() if section in ('cpu', 'tls') else section.capitalize()}\r\n" + "".join(lines))
    return "\r\n".join(parts)


def list_sections(server: Server) -> dict[str, Callable[[], Fields]]:
    """Return the server's sections in INFO's order, each with the function that collects its fields."""
    tls = {"tls": server.tls.info_fields} if server.tls.is_enabled else {}
    if isinstance(server, DataNode):
        return {name: partial(collect, server) for name, collect in _DATA_NODE_SECTIONS.items()} | tls
    return {
        "server": lambda: server_fields(server),
        "clients": lambda: clients_fields(server),
        "stats": lambda: stats_fields(server),
        "cpu": cpu_fields,
        **tls,
        **({"sentinel": server.sentinel.info_fields} if isinstance(server, SentinelServer) else {}),
    }


def section_fields(server: Server, section: str) -> Fields:
    """Return a section's fields in order, or none if the server lacks that section."""
    return list_sections(server).get(section, dict)()


def info_text(server: Server, names: Iterable[str] = ()) -> str:
    """Return the named sections as text, in INFO's order. Unknown names are ignored.

    No names means `default`. `all` and `everything` select every section. Monitoring tools poll those, so
    keysizes examines all keys only if it is named.
    """
    wanted = {_ALIASES.get(name.lower(), name.lower()) for name in names} or {"default"}
    sections = list_sections(server)
    if "keysizes" in wanted & sections.keys():
        sections["keysizes"] = lambda: key_sizes_fields(server.keyspace, is_exact=True)
    if wanted & {"all", "everything"}:
        wanted |= sections.keys()
    if "default" in wanted:
        wanted |= sections.keys() - _NOT_BY_DEFAULT
    return format_sections({name: collect() for name, collect in sections.items() if name in wanted})


def _commandstats(server: DataNode) -> Fields:
    fields: Fields = {}
    for command in server.table.each():
        if command.calls or command.rejected or command.failed:
            microseconds = command.nanoseconds // 1000
            mean = command.nanoseconds / 1000 / command.calls if command.calls else 0.0
            text = (
                f"calls={command.calls},usec={microseconds},usec_per_call={mean:.2f},"
                f"rejected_calls={command.rejected},failed_calls={command.failed}"
            )
            if (slow := server.observation.slow_totals.get(command)) is not None:
                text += (
                    f",slowlog_count={slow.count},slowlog_time_ms_sum={slow.sum_us / 1000:.2f},"
                    f"slowlog_time_ms_max={slow.max_us / 1000:.2f}"
                )
            fields[f"cmdstat_{field_name(command.name)}"] = text
    return fields


def _latencystats(server: DataNode) -> Fields:
    config = server.config
    labels = [f"p{percentile:f}".rstrip("0").rstrip(".") for percentile in config.latency_tracking_info_percentiles]
    fields: Fields = {}
    for command in server.table.each():
        if command.latency_histogram is None:
            continue
        latencies_us = percentiles_us(command.latency_histogram, config.latency_tracking_info_percentiles)
        texts = [f"{name}={time_us:.3f}" for name, time_us in zip(labels, latencies_us, strict=True)]
        fields[f"latency_percentiles_usec_{field_name(command.name)}"] = ",".join(texts)
    return fields


def _errorstats(server: DataNode) -> Fields:
    errors = server.dispatcher.errors
    return {f"errorstat_{code}": f"count={errors[code]}" for code in sorted(errors)}


def _keyspace(server: DataNode) -> Fields:
    keyspace = server.keyspace
    return {
        f"db{database.index}": f"keys={len(database)},expires={len(database.expires)},"
        f"avg_ttl={database.expires.mean_ttl_ms(keyspace.clock.unix_ms)},subexpiry={len(database.subexpires)}"
        for database in keyspace.databases
        if len(database)
    }


def _persistence(server: DataNode) -> Fields:
    loader, rewriter = server.loader, server.append_only.rewriting
    return {
        **loader.info(),
        **server.persistence.info(is_rewriting_aof=rewriter.active),
        "rdb_last_load_keys_expired": loader.keys_expired,
        "rdb_last_load_keys_loaded": loader.keys_loaded,
        **rewriter.info(),
        **replication_loading(server),
    }


def _cluster(server: DataNode) -> Fields:
    fields = {"cluster_enabled": int(server.config.cluster_enabled), **server.observation.cluster_fields()}
    if server.catalog is not None:
        core = server.cluster.core
        fields |= server.cluster.durability.info_fields()
        fields |= health_fields(core, is_listening=server.bus.listening) | peer_fields(core)
        fields |= server.catalog.info_fields()
        if error := server.migrations.purge.save_error:
            fields["cluster_set_aside_error"] = error
        fields["cluster_moved_keys_files"] = ",".join(map(str, server.migrations.moved_keys.kept_paths()))
        fields["cluster_removed_nodes"] = sum(map(core.removals.is_removed, core.removals.entries))
        fields["cluster_has_persistence"] = int(server.append_only.is_node_persistent)
        fields["cluster_import_in_progress"] = int(server.context.expiry_rule.is_importing)
    return fields


_DATA_NODE_SECTIONS: dict[str, Callable[[DataNode], Fields]] = {
    "server": server_fields,
    "clients": clients_fields,
    "memory": memory_fields,
    "persistence": _persistence,
    "threads": threads_fields,
    "stats": stats_fields,
    "replication": replication_fields,
    "cpu": lambda server: cpu_fields(),
    "hotkeys": lambda server: server.observation.hot_keys_fields(),
    "modules": lambda server: server.modules.info_fields() | server.observers.info_fields(),
    "commandstats": _commandstats,
    "errorstats": _errorstats,
    "latencystats": _latencystats,
    "cluster": _cluster,
    "keyspace": _keyspace,
    "keysizes": lambda server: key_sizes_fields(server.keyspace),
}
