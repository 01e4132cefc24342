"""The INFO fields about the process, its clients, its memory and its counters.

Python's own allocator does not report fragmentation, so without the C extension it appears in `rss_overhead_bytes`.
"""

import os
import platform
import resource
import sys

from ...execution.admission import WRITE_ERRORS
from ...execution.client_info import client_type, query_bytes
from ...host import internal_errors
from ...host.allocated import LibraryMemory, allocator_stats
from ...host.memory import human_bytes, system_memory_bytes
from ...host.platform import POLLER_NAME
from ...host.system import HOST
from ...native.binding import disabled_reason, extension_status
from ...version import REDIS_VERSION, VERSION
from ..base import Server
from ..data_node import DataNode
from .replication import replication_memory, replication_stats

Fields = dict[str, object]

SECONDS_PER_DAY = 86400
LRU_CLOCK_MASK = (1 << 24) - 1


def server_fields(server: Server) -> Fields:
    """Return INFO server."""
    config = server.config
    uptime_seconds = (server.clock.monotonic_ms - server.started.monotonic_ms) // 1000
    system = platform.uname()
    fields: Fields = {
        "redis_version": REDIS_VERSION,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": 0,
        "redis_mode": config.mode,
        "os": f"{system.system} {system.release} {system.machine}",
        "arch_bits": 64 if sys.maxsize > 2**32 else 32,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": POLLER_NAME,
        "atomicvar_api": "none",
        "gcc_version": "0.0.0",
        "process_id": HOST.getpid(),
        "process_supervised": server.supervisor,
        "run_id": server.run_id,
        "tcp_port": config.port or config.tls_port,
        "server_time_usec": server.clock.real_unix_ms * 1000,
        "uptime_in_seconds": uptime_seconds,
        "uptime_in_days": uptime_seconds // SECONDS_PER_DAY,
        "hz": config.hz,
        "configured_hz": config.hz,
        "lru_clock": server.clock.unix_ms // 1000 & LRU_CLOCK_MASK,
        "pyredis_version": VERSION,
        "c_extension": extension_status(),
        "c_extension_disabled_reason": disabled_reason,
        "executable": os.path.abspath(sys.argv[0]),
        "config_file": config.path or "",
        "io_threads_active": 0,
        "availability_zone": config.availability_zone,
        "python_version": platform.python_version(),
    }
    if isinstance(server, DataNode) and server.state.is_shutting_down:
        fields["shutdown_in_milliseconds"] = max(0, server.shutdown.deadline_ms - server.clock.monotonic_ms)
    ports = (("tcp", config.port), ("tls", config.tls_port))
    listeners = []
    addresses = "".join(f",bind={address}" for address in config.bind)
    listeners += [f"name={name}{addresses},port={port}" for name, port in ports if port]
    if config.unixsocket:
        listeners.append(f"name=unix,bind={config.unixsocket}")
    fields.update({f"listener{number}": text for number, text in enumerate(listeners)})
    return fields


def clients_fields(server: Server) -> Fields:
    """Return INFO clients."""
    clients = [*server.clients.values()]
    pauses = server.blocking.pauses
    blocked = [client for client in clients if client.blocked is not None]
    unsent_bytes = [client.connection.unsent_bytes for client in clients if client.connection is not None]
    return {
        "connected_clients": sum(client_type(client) != "replica" for client in clients),
        "cluster_connections": 0,
        "maxclients": server.config.maxclients,
        "client_recent_max_input_buffer": max(map(query_bytes, clients), default=0),
        "client_recent_max_output_buffer": max(unsent_bytes, default=0),
        "blocked_clients": len(blocked),
        "pubsub_clients": sum(client_type(client) == "pubsub" for client in clients),
        "watching_clients": sum(client.watch is not None and bool(client.watch.keys) for client in clients),
        "clients_in_timeout_table": sum(client.blocked.deadline_ms is not None for client in blocked if client.blocked),
        "total_watched_keys": sum(len(database.watched) for database in server.keyspace.databases),
        "total_blocking_keys": sum(len(database.blocked) for database in server.keyspace.databases),
        "total_blocking_keys_on_nokey": server.blocking.keys_watched_for_deletion,
        "paused_reason": pauses.reason,
        "paused_actions": ("write" if pauses.writes_only else "all") if pauses.active else "none",
        "paused_timeout_milliseconds": max(0, pauses.until_ms - server.clock.monotonic_ms) if pauses.active else 0,
        "write_error": _find_write_error(server),
        **server.tracking.clients_fields(),
    }


def _find_write_error(server: Server) -> str:
    """Return the error code with which the node's state rejects writes, or "none"."""
    codes = (code for step, code in WRITE_ERRORS.items() if server.context.admission.has(step))
    return "OOM" if isinstance(server, DataNode) and server.eviction.is_exhausted else next(codes, "none")


def _script_fields(server: DataNode) -> Fields:
    """Return the script and function fields of INFO memory."""
    scripting = server.scripting
    eval_vm, function_vm = scripting.evals.memory_bytes, scripting.calls.memory_bytes
    scripts, functions = scripting.scripts.memory_bytes, sum(map(len, scripting.functions.codes))
    return {
        "used_memory_lua": eval_vm,
        "used_memory_vm_eval": eval_vm,
        "used_memory_lua_human": human_bytes(eval_vm),
        "used_memory_scripts_eval": scripts,
        "number_of_cached_scripts": len(scripting.scripts),
        "number_of_functions": len(scripting.functions),
        "number_of_libraries": len(scripting.functions.libraries),
        "number_of_disabled_libraries": len(scripting.functions.disabled),
        "used_memory_vm_functions": function_vm,
        "used_memory_vm_total": eval_vm + function_vm,
        "used_memory_vm_total_human": human_bytes(eval_vm + function_vm),
        "used_memory_functions": functions,
        "used_memory_scripts": scripts + functions,
        "used_memory_scripts_human": human_bytes(scripts + functions),
    }


def memory_fields(server: DataNode) -> Fields:
    """Return INFO memory."""
    config = server.config
    server.lazy_free.free_now()
    used = server.sampler.update_peak()
    peak = server.sampler.peak_bytes
    resident = HOST.resident_bytes()
    overhead = server.measure_overhead()
    dataset = max(0, used - overhead["overhead.total"])
    stats = allocator_stats()
    active = used + stats.fragmented_bytes
    allocator_resident = active + stats.dirty_bytes
    return {
        "used_memory": used,
        "used_memory_human": human_bytes(used),
        "used_memory_rss": resident,
        "used_memory_rss_human": human_bytes(resident),
        "used_memory_peak": peak,
        "used_memory_peak_human": human_bytes(peak),
        "used_memory_peak_time": server.sampler.peak_unix_ms // 1000,
        "used_memory_peak_perc": f"{used * 100 / peak:.2f}%",
        "used_memory_overhead": overhead["overhead.total"],
        "used_memory_startup": 0,
        "used_memory_dataset": dataset,
        "used_memory_dataset_perc": f"{dataset * 100 / used:.2f}%",
        "allocator_allocated": used,
        "allocator_active": active,
        "allocator_resident": allocator_resident,
        "allocator_muzzy": 0,
        "total_system_memory": system_memory_bytes(),
        "total_system_memory_human": human_bytes(system_memory_bytes()),
        "container_memory_limit": config.container_limit_bytes,
        **_script_fields(server),
        "maxmemory": config.maxmemory,
        "maxmemory_human": human_bytes(config.maxmemory),
        "maxmemory_raised": server.eviction.raised_limit_bytes,
        "maxmemory_policy": config.maxmemory_policy,
        "allocator_frag_ratio": f"{active / used:.2f}",
        "allocator_frag_bytes": active - used,
        "allocator_rss_ratio": f"{allocator_resident / active:.2f}",
        "allocator_rss_bytes": allocator_resident - active,
        "rss_overhead_ratio": f"{resident / allocator_resident:.2f}",
        "rss_overhead_bytes": resident - allocator_resident,
        "mem_fragmentation_ratio": f"{resident / used:.2f}",
        "mem_fragmentation_bytes": resident - used,
        "mem_not_counted_for_evict": server.eviction.not_counted_bytes(),
        **replication_memory(server),
        "mem_replica_full_sync_buffer": 0,
        "mem_clients_slaves": overhead["clients.slaves"],
        "mem_clients_normal": overhead["clients.normal"],
        "mem_cluster_links": 0,
        "mem_module_libraries": LibraryMemory.size_bytes,
        "mem_aof_buffer": overhead["aof.buffer"],
        "mem_overhead_db_hashtable_rehashing": 0,
        "mem_allocator": "pyredis" if server.allocated.is_current else "python",
        "lazyfree_pending_objects": server.lazy_free.pending,
        "lazyfreed_objects": server.lazy_free.freed,
        **server.garbage_collector.info(),
        "active_defrag_running": server.defragmenter.cpu_percent,
    }


_ALWAYS_ZERO_STATS = (
    *("slave_expires_tracked_keys", "unexpected_error_replies", "reply_buffer_shrinks", "reply_buffer_expands"),
    *("io_threaded_reads_processed", "io_threaded_writes_processed"),
    *("io_threaded_total_prefetch_batches", "io_threaded_total_prefetch_entries"),
)


def stats_fields(server: Server) -> Fields:
    """Return INFO stats."""
    stats, sampler, keyspace = server.stats, server.sampler, server.keyspace
    return {
        "total_connections_received": stats.connections_received,
        "total_commands_processed": server.dispatcher.commands_processed,
        "instantaneous_ops_per_sec": round(sampler.commands_rate.per_second()),
        "total_net_input_bytes": stats.net_input_bytes,
        "total_net_output_bytes": stats.net_output_bytes,
        "total_net_repl_input_bytes": stats.net_repl_input_bytes,
        "total_net_repl_output_bytes": stats.net_repl_output_bytes,
        "instantaneous_input_kbps": f"{sampler.input_rate.per_second() / 1024:.2f}",
        "instantaneous_output_kbps": f"{sampler.output_rate.per_second() / 1024:.2f}",
        "rejected_connections": stats.connections_rejected,
        **(_data_stats(server) if isinstance(server, DataNode) else {}),
        "expired_subkeys": keyspace.expired_subkeys,
        "expired_keys": keyspace.expired_keys,
        "keyspace_hits": keyspace.hits,
        "keyspace_misses": keyspace.misses,
        **dict.fromkeys(_ALWAYS_ZERO_STATS, 0),
        "total_error_replies": sum(server.dispatcher.errors.values()),
        "internal_errors": internal_errors.get_total(),
        "dump_payload_sanitizations": 0,
        "total_reads_processed": stats.reads_processed,
        **_event_loop_fields(server),
        "client_query_buffer_limit_disconnections": stats.query_limit_disconnections,
        "client_output_buffer_limit_disconnections": stats.output_limit_disconnections,
        **server.observation.stats_fields(),
        **server.users.log.counts,
        **server.pubsub.info_fields(),
        **server.tracking.stats_fields(),
        "evicted_clients": server.client_eviction.evicted,
        **({} if server.pubsub.peers is None else {"pubsub_messages_lost": server.pubsub.peers.lost_messages}),
    }


def _data_stats(server: DataNode) -> Fields:
    return {
        **replication_stats(server),
        "evicted_scripts": server.scripting.scripts.evicted,
        "latest_fork_usec": server.persistence.last_fork_us,
        "total_forks": server.persistence.forks,
        "migrate_cached_sockets": len(server.migrate_links),
        **server.defragmenter.stats_fields(),
        **server.eviction.stats_fields(),
    }


def _event_loop_fields(server: Server) -> Fields:
    """Return the number of event-loop iterations with ready sockets, and the time spent in them and in commands."""
    cycles_per_second = server.sampler.cycles_rate.per_second()
    busy_us_per_second = server.sampler.busy_rate.per_second() / 1000
    command_ns = sum([command.nanoseconds for command in server.table.original.values()])
    return {
        "eventloop_cycles": server.reactor.cycles,
        "eventloop_duration_sum": server.reactor.busy_ns // 1000,
        "eventloop_duration_cmd_sum": command_ns // 1000,
        "instantaneous_eventloop_cycles_per_sec": round(cycles_per_second),
        "instantaneous_eventloop_duration_usec": round(busy_us_per_second / cycles_per_second)
        if cycles_per_second
        else 0,
    }


def threads_fields(server: DataNode) -> Fields:
    """Return INFO threads. One thread serves all clients."""
    return {"io_thread_0": f"clients={len(server.clients)},reads={server.stats.reads_processed}"}


def cpu_fields() -> Fields:
    """Return INFO cpu."""
    own = HOST.getrusage(resource.RUSAGE_SELF)
    children = HOST.getrusage(resource.RUSAGE_CHILDREN)
    fields: Fields = {
        "used_cpu_sys": f"{own.ru_stime:.6f}",
        "used_cpu_user": f"{own.ru_utime:.6f}",
        "used_cpu_sys_children": f"{children.ru_stime:.6f}",
        "used_cpu_user_children": f"{children.ru_utime:.6f}",
    }
    if (thread := HOST.read_thread_usage()) is not None:
        fields["used_cpu_sys_main_thread"] = f"{thread.ru_stime:.6f}"
        fields["used_cpu_user_main_thread"] = f"{thread.ru_utime:.6f}"
    return fields
