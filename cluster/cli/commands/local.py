"""The commands for local clusters: `list`, `logs`, `start`, `stop`, `restart`, `kill` and `destroy`."""

import json
import signal
from collections import deque
from collections.abc import Collection, Sequence
from contextlib import nullcontext, suppress
from itertools import chain

import click
from pyredis_cluster.gossip.model.slots import slot_ranges
from rich.table import Table

from ..._util import interrupts
from ..._util.invocation import format_command
from ..._util.terminal import counted
from ...admin.connections import Access, AdminConnection, in_parallel
from ...admin.losses import Loss, Risk, require_allowed
from ...admin.persistence import list_stop_losses
from ...admin.plan import Address
from ...admin.sentinel import wait_for_group
from ...admin.topology import read_member, read_topology
from ...errors import LaunchError, OperatorError
from ...local import processes
from ...local.directory import directory_arguments
from ...local.launcher import LaunchedCluster, LaunchedNode
from ...local.locate import find_named_node, local_clusters
from ...local.logs import Logs
from ...local.rolling_restart import rolling_restart
from ..foreground import attached, foreground_option, show_log
from ..options import Operator, allow_options, confirm, local_access, with_local, with_local_login

# The number of existing lines that `logs --follow` starts with.
FOLLOWED_LINES = 20


@click.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def list_command(operator: Operator, as_json: bool) -> None:
    """List your local clusters in all directories."""
    clusters = local_clusters(operator.node_command)
    if as_json:
        click.echo(json.dumps([_to_json(cluster) for cluster in clusters], indent=2))
        return
    if not clusters:
        operator.console.print(
            f"There are no local clusters. Run `{format_command('create')}` to create one.", soft_wrap=True
        )
        return
    table = Table(box=None, pad_edge=False, header_style="dim")
    for name in ("directory", "ports", "nodes"):
        table.add_column(name, overflow="fold")
    for cluster in clusters:
        ports = slot_ranges(node.port for node in cluster.nodes)
        shown = " ".join(f"{first}-{last}" if last > first else str(first) for first, last in ports)
        table.add_row(str(cluster.directory), shown, _format_running(cluster))
    operator.console.print(table)


def _to_json(cluster: LaunchedCluster) -> dict[str, object]:
    nodes = [
        {"address": str(address), "pid": node.process.pid if node.process is not None and node.alive else None}
        for address, node in zip(cluster.addresses, cluster.nodes, strict=True)
    ]
    return {"directory": str(cluster.directory), "nodes": nodes}


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.option("--follow", "-f", "following", is_flag=True, help="Keep printing new lines.")
@click.option(
    "--lines", "-n", type=click.IntRange(0), help="Show only the last N lines.  [default: all, 20 with --follow]"
)
@with_local
def logs(
    operator: Operator, cluster: LaunchedCluster, nodes: tuple[str, ...], following: bool, lines: int | None
) -> None:
    """Show the logs of local nodes, merged by time.

    NODE is a port, HOST:PORT or node ID. The default is all nodes.
    """
    paths = {node.port: cluster.log_path(node.port) for node in _select(cluster, nodes)}
    if lines is None and following:
        lines = FOLLOWED_LINES
    source = Logs(paths)
    written = source.read_existing()
    show_log(written if lines is None else deque(written, lines), [*paths])
    if following:
        show_log(source.follow(), [*paths])


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@foreground_option
@with_local_login
def start(
    operator: Operator, cluster: LaunchedCluster, access: Access, nodes: tuple[str, ...], foreground: bool
) -> None:
    """Start the stopped nodes of a local cluster."""
    if foreground and nodes:
        raise click.UsageError("--foreground runs all nodes and takes no NODE arguments")
    with attached(cluster) if foreground else nullcontext(), cluster.lock():
        stopped = [node for node in _select(cluster, nodes) if not node.alive]
        _start(operator, cluster, stopped, access)
        operator.console.print(f"{counted(len(stopped), 'node')} started, {_format_running(cluster)}")


def _start(operator: Operator, cluster: LaunchedCluster, nodes: Sequence[LaunchedNode], access: Access) -> None:
    with operator.console.status(f"starting {counted(len(nodes), 'node')}"):
        cluster.start(nodes, access)
    if all(node.alive for node in cluster.nodes):
        cluster.require_login(access)
        with operator.console.status("waiting for the nodes to agree and the replicas to sync"):
            if cluster.sentinel_addresses:
                wait_for_group(cluster.addresses, access)
            elif not cluster.standalone:
                cluster.wait_until_ready(access)


def _format_running(cluster: LaunchedCluster) -> str:
    running = sum(1 for node in cluster.nodes if node.alive)
    return f"{running} of {len(cluster.nodes)} running"


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@allow_options(Risk.DATA)
@with_local_login
def stop(
    operator: Operator, cluster: LaunchedCluster, access: Access, nodes: tuple[str, ...], allowed: Collection[Risk]
) -> None:
    """Stop nodes of a local cluster, keeping their data.

    A node that cannot save its data within five minutes is left running, and the exit code is 1.
    """
    with cluster.lock():
        selected = _select(cluster, nodes)
        _require_keys_kept(cluster, selected, access, allowed)
        _stop(operator, cluster, selected)
    operator.console.print(_format_running(cluster))


def _require_keys_kept(
    cluster: LaunchedCluster, stopping: Sequence[LaunchedNode], access: Access, allowed: Collection[Risk]
) -> None:
    """Raise LossRefused if one of the nodes would lose its keys, or cannot be asked."""

    def list_losses(node: LaunchedNode) -> list[Loss]:
        assert node.process is not None
        processes.set_frozen(node.process, frozen=False)  # A frozen node has to run in order to stop, too.
        try:
            with AdminConnection(Address(cluster.host, node.port), access) as connection:
                return [*list_stop_losses(read_member(connection, allow_standalone=True))]
        except OperatorError as error:  # Its files would not tell, because they may differ from the running settings.
            problem = f"cannot check that node {node.port} saves its keys when it stops: {str(error).rstrip('.')}"
            return [Loss(Risk.DATA, problem, "Nothing was stopped. Fix that")] if node.alive else []

    servers = [node for node in stopping if node.alive and not node.is_sentinel]
    require_allowed(chain.from_iterable(in_parallel(list_losses, servers)), allowed)


def _stop(operator: Operator, cluster: LaunchedCluster, nodes: Sequence[LaunchedNode]) -> None:
    with operator.console.status(f"stopping {counted(len(nodes), 'node')}"):
        cluster.stop(nodes)


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.option("--rolling", is_flag=True, help="Restart one node at a time, without downtime.")
@allow_options(Risk.DATA, Risk.EVICTION)
@with_local_login
def restart(
    operator: Operator,
    cluster: LaunchedCluster,
    access: Access,
    nodes: tuple[str, ...],
    rolling: bool,
    allowed: Collection[Risk],
) -> None:
    """Restart nodes of a local cluster."""
    if rolling and nodes:
        raise click.UsageError("--rolling restarts all nodes and takes no NODE arguments")
    if Risk.EVICTION in allowed and not rolling:
        raise click.UsageError("--allow-eviction needs --rolling. To let nodes shrink, use `config set maxmemory`.")
    with cluster.lock():
        if rolling:
            rolling_restart(cluster, access, operator.console.print, allowed)
            return
        cluster.require_directories()
        selected = _select(cluster, nodes)
        _require_keys_kept(cluster, selected, access, allowed)
        try:
            _stop(operator, cluster, selected)
        except LaunchError as stop_error:
            try:
                cluster.start([node for node in selected if not node.alive], access)
            except LaunchError as start_error:
                raise LaunchError(f"{stop_error}\nThe other nodes did not start again: {start_error}") from start_error
            raise
        _start(operator, cluster, selected, access)
    operator.console.print(f"{counted(len(selected), 'node')} restarted, {_format_running(cluster)}")


@click.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@click.option(
    "--signal",
    "signal_name",
    type=click.Choice(["KILL", "TERM", "STOP", "CONT"]),
    default="KILL",
    show_default=True,
    help="The signal to send. STOP freezes a node and CONT resumes it.",
)
@with_local
def kill(operator: Operator, cluster: LaunchedCluster, nodes: tuple[str, ...], signal_name: str) -> None:
    """Send SIGKILL or another signal to nodes of a local cluster."""
    # No lock is taken, so that this can end a node that another command is waiting for.
    handles = {}
    for node in _select(cluster, nodes):
        if node.process is None or not node.alive:
            raise LaunchError(f"node {node.port} is not running")
        handles[node.port] = node.process
    for port, handle in handles.items():
        processes.send_signal(handle, signal.Signals[f"SIG{signal_name}"])
        operator.console.print(f"SIG{signal_name} sent to node {port} (pid {handle.pid})")
    if signal_name == "KILL":  # `start` would skip a node that is still exiting.
        processes.wait_until_gone(handles.values(), processes.KILL_TIMEOUT_S)


@click.command()
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_local
def destroy(operator: Operator, cluster: LaunchedCluster, yes: bool) -> None:
    """Kill a local cluster and delete its data."""
    if click.get_current_context().params["directory"] is None and (where := directory_arguments(cluster.directory)):
        command = format_command("destroy", *where)
        raise LaunchError(f"there is no cluster in this directory. To delete that of a parent folder, run `{command}`.")
    count = counted(len(cluster.nodes), "node")
    if not yes:
        confirm(f"Remove {count} in {cluster.directory} and delete {_describe_data(cluster)}?", yes)
    with cluster.lock(), interrupts.ignored():
        cluster.destroy()
    operator.console.print(f"{count} removed")


def _describe_data(cluster: LaunchedCluster) -> str:
    access = local_access(cluster, Access())
    servers = [address for address in cluster.addresses if address not in cluster.sentinel_addresses]
    with suppress(OperatorError), read_topology(servers, access, allow_standalone=True) as topology:
        if not topology.unreachable:
            return f"all data ({counted(sum(each.key_count for each in topology.primaries), 'key')})"
    return "all data (an unknown number of keys)"


def _select(cluster: LaunchedCluster, names: Sequence[str]) -> list[LaunchedNode]:
    """Return the named nodes without duplicates, or all nodes if `names` is empty."""
    named = [find_named_node(cluster, name) for name in names]
    return [node for node in cluster.nodes if node in named or not names]
