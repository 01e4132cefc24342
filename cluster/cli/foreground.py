"""Keep a local cluster attached to the terminal, or to a process supervisor."""

import signal
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

import click

from .._util import interrupts
from .._util.invocation import format_command
from ..diagnostics.render import shard_color
from ..errors import DirectoryLocked, LaunchError
from ..local.directory import directory_arguments
from ..local.launcher import LaunchedCluster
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
    must_stop = True
    try:
        yield
        show_log(logs.follow(lambda: _is_running(cluster)), [*paths])
        must_stop = False
        raise LaunchError("all nodes have exited")
    except DirectoryLocked:
        must_stop = False  # The block has started nothing.
        raise
    except KeyboardInterrupt, SystemExit:
        pass
    finally:
        if must_stop:
            with interrupts.ignored():
                _stop(cluster)
    command = format_command("start", "--foreground", *directory_arguments(cluster.directory))
    click.echo(f"\nThe nodes have stopped, and their files are kept. Run `{command}` to start them again.")


def _stop(cluster: LaunchedCluster) -> None:
    with ExitStack() as stack:
        try:
            stack.enter_context(cluster.lock())
        except LaunchError:  # Locked or renamed. A supervisor would kill the nodes next, before they have saved.
            with suppress(LaunchError):
                cluster.reload()
        cluster.stop(cluster.nodes)


def _is_running(cluster: LaunchedCluster) -> bool:
    """Return whether a node is running, or may be about to, as in the middle of a `restart`."""
    if any(node.alive for node in cluster.nodes):
        return True
    try:
        with cluster.lock(wait=False):
            return any(node.alive for node in cluster.nodes)
    except DirectoryLocked:
        return True
    except LaunchError:  # destroyed
        return False
