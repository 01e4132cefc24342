"""The `pyredis-node` program: configuration, logging, signals, and the exit status."""

import gc
import logging
import os
import sys
from collections.abc import Callable

import trio

from .commands.table import discover, discover_dataless
from .config.config import Config, ConfigFileError
from .host import internal_errors, log_texts
from .host.allocated import MeasuredImports
from .host.memory import disable_huge_pages, system_memory_bytes, warn_of_overcommit
from .networking.listeners import ListenError, listen, require_free_client_ports
from .server.base import Server
from .server.data_node import DataNode
from .server.dataless import RelayServer, SentinelServer
from .server.metrics.server import MetricsServer
from .server.process.affinity import set_cpu_affinity
from .server.process.banner import show_banner
from .server.process.container import ContainerLimits
from .server.process.crash_log import CrashLog
from .server.process.log_handlers import configure_logging
from .server.process.open_files import OpenFilesError, watch_open_files
from .server.process.release import ReleaseCheck
from .server.process.supervision import Supervision
from .server.signals import watch_signals
from .storage.codecs.errors import LoadError
from .version import REDIS_VERSION

log = logging.getLogger("pyredis")

USAGE = """Usage: pyredis-node [redis.conf] [--name value ...] [-]
       pyredis-node sentinel.conf --sentinel
       pyredis-node --version | --help

Options are redis.conf directives, as --name value or --name=value. `-` reads more from standard input.
Examples:
       pyredis-node
       pyredis-node redis.conf --port 7777
       pyredis-node --port 7000 --cluster-enabled yes --save ''"""


def create_server(config: Config) -> Server:
    """Build the kind of server that the configuration asks for, with its commands and its metrics endpoint."""
    has_debug = config.enable_debug_command != "no"
    server: Server
    if config.is_sentinel:
        server = SentinelServer(config, discover_dataless(is_sentinel=True, with_debug=has_debug))
    elif config.gateway_nodes:
        server = RelayServer(config, discover_dataless(is_sentinel=False, with_debug=has_debug))
    else:
        server = DataNode(config, discover())
    metrics = MetricsServer(server)
    server.before_serving.append(metrics.listen)
    server.tasks.append(metrics.run)
    return server


def _require_free_ports(config: Config) -> None:
    """Raise ListenError if a TCP port is in use, before the node has created any lock file."""
    require_free_client_ports(config)
    for port in filter(None, (config.metrics_port, config.cluster_enabled and config.gateway_port)):
        for address in config.bind:
            if sock := listen(address, port, backlog=None):
                sock.close()


def _configure_process(server: Server, supervision: Supervision) -> None:
    """Apply the process-wide settings of a dedicated server process."""
    config = server.config
    server.garbage_collector.disable()
    if isinstance(server, DataNode):
        _configure_memory(server)
    else:
        server.allocated.enable(lambda: 0)
        gc.enable()  # Without data, collections are short.
    server.title.enable()
    ReleaseCheck().enable()
    server.supervisor = supervision.supervisor
    crash_log = CrashLog(config)
    crash_log.enable()
    server.cron.append(crash_log.reset_watchdog)
    if config.disable_thp:
        disable_huge_pages()
    set_cpu_affinity(config.server_cpulist)
    show_banner(config)


def _configure_memory(node: DataNode) -> None:
    def update_garbage_collection() -> None:
        (gc.enable if node.config.modules else gc.disable)()  # Only a user's module creates reference cycles.

    scripting, heap = node.scripting, node.heap
    node.allocated.enable(lambda: scripting.evals.memory_bytes + scripting.calls.memory_bytes + heap.held_bytes)
    MeasuredImports.enable()
    node.eviction.check_limit()
    update_garbage_collection()
    node.modules.on_change.append(update_garbage_collection)
    heap.enable()
    warn_of_overcommit()
    system_memory_bytes()  # Cached, so that INFO needs no free descriptor.


async def _serve(server: Server, supervision: Supervision, on_ready: Callable[[Server], None] | None) -> int:
    def ready() -> None:
        if on_ready is not None:
            on_ready(server)
        log.info("%s %s", log_texts.READY, "tcp" if server.config.port or not server.config.tls_port else "tls")
        supervision.ready()

    server.tasks.append(watch_signals(server))
    return await server.run(on_ready=ready)


def main(argv: list[str] | None = None) -> None:
    """Run one node until it receives SIGTERM, SIGINT or SHUTDOWN."""
    arguments = sys.argv[1:] if argv is None else argv
    if arguments[:1] in (["-v"], ["--version"]):
        print(f"Redis server v={REDIS_VERSION} sha=00000000:0 malloc=python bits=64 build=0")
        return
    if arguments == ["-h"] or arguments[:1] == ["--help"]:
        print(USAGE)
        return
    config = Config()
    try:
        config.load_args(arguments)
    except ConfigFileError as error:
        print(error, file=sys.stderr)
        sys.exit(1)
    run_node(config)


def run_node(config: Config, on_ready: Callable[[Server], None] | None = None) -> None:
    """Run a node and exit the process. `on_ready` is called once the data is loaded, and may raise LoadError."""
    os.umask(0o077)  # This also covers the log, and the files of modules.
    supervision = Supervision(config)
    supervision.detach()
    configure_logging(config)
    internal_errors.install()
    log.info("oO0OoO0OoO0Oo pyredis-node is starting oO0OoO0OoO0Oo")
    log.info("Configuration loaded")
    config.warn_of_ignored()
    supervision.started()
    try:
        watch_open_files(config)
        _require_free_ports(config)
        container = ContainerLimits(config)
        server = create_server(config)
        server.cron.append(container.cron)
        _configure_process(server, supervision)
        status = trio.run(_serve, server, supervision, on_ready, strict_exception_groups=True)
    except ConfigFileError as error:
        for line in str(error).strip().split("\n"):
            log.warning("%s", line)
        sys.exit(1)
    except (ListenError, LoadError, OpenFilesError) as error:
        log.warning("%s", error)
        sys.exit(1)
    except Exception:
        internal_errors.panic("Internal error. This is a bug in pyredis-node.")
    finally:
        supervision.stopping()
    if not isinstance(server, DataNode) or server.shutdown.is_clean:
        supervision.remove_pid_file()
    sys.exit(status)


if __name__ == "__main__":
    main()
