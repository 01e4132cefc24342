"""Keep a local cluster attached to the terminal, or to a process supervisor."""

from __future__ import annotations

import signal
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

import click

from .._util import interrupts
from .._util.invocation import format_command
from ..diagnostics.render import shard_color
from ..errors import LaunchError
from ..local.launcher import LaunchedCluster, directory_arguments
from ..local.logs import Entry, Logs

foreground_option = click.option(
    "--foreground", is_flag=True, help="Keep running and print the logs. Ctrl-C or SIGTERM stops the nodes."
)


def show_log(entries: Iterable[Entry], ports: Sequence[int]) -> None:
    """Print log lines, each after its node's port in that node's color."""
    colors = {port: shard_color(index) for index, port in enumerate(ports)}
    for entry in entries:
        click.echo(f"{click.style(f'{entry.port} |', fg=colors[entry.port])} {entry.text}")


@contextmanager
def attached(cluster: LaunchedCluster) -> Iterator[None]:
    """Run the block, then print the nodes' logs until SIGINT, SIGTERM or SIGHUP, and stop the nodes.

    Raises:
        LaunchError: If all nodes have exited by themselves, or were stopped by another command.
    """
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # nohup ignores it
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    paths = {node.port: cluster.log_path(node.port) for node in cluster.nodes}
    logs = Logs(paths)
    logs.skip_existing()
    is_running = True
    try:
        yield
        show_log(logs.follow(lambda: any(node.alive for node in _reload(cluster).nodes)), [*paths])
        is_running = False  # If `restart` is the cause, leave its new nodes alone.
        raise LaunchError("all nodes have exited")
    except (KeyboardInterrupt, SystemExit):
        pass
    finally:
        if is_running:
            with interrupts.ignored():
                cluster.stop(_reload(cluster).nodes)
    command = format_command("start", "--foreground", *directory_arguments(cluster.directory))
    click.echo(f"\nThe nodes have stopped, and their data is kept. Run `{command}` to start them again.")


def _reload(cluster: LaunchedCluster) -> LaunchedCluster:
    """Return the current description, because other commands may have restarted or added nodes."""
    try:
        return LaunchedCluster.load(cluster.directory, cluster.command)
    except LaunchError:  # destroyed
        return cluster
