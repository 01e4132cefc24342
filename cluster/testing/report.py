"""Format the status, last commands and logs of nodes for the report of a failed test."""

import io
from collections import deque
from collections.abc import Iterable, Sequence

from rich.console import Console, RenderableType

from .._util.terminal import PIPE_WIDTH
from ..admin.sentinel import GroupStatus
from ..admin.topology import Topology
from ..diagnostics.render import render_status
from ..diagnostics.sentinel import render_group
from ..diagnostics.status import gather_status
from ..local.launcher import LaunchedCluster
from ..local.logs import Logs

LOG_LINES = 30
COMMANDS_SHOWN = 10
COMMAND_WIDTH = 100


def cluster_state(topology: Topology) -> str:
    """Return what `pyredis-cluster status` would print."""
    return _to_text(render_status(gather_status(topology)))


def group_state(status: GroupStatus) -> str:
    """Return the same for servers under Sentinel."""
    return _to_text(render_group(status))


def _to_text(renderable: RenderableType) -> str:
    out = io.StringIO()
    console = Console(file=out, width=PIPE_WIDTH, highlight=False, color_system=None)
    console.print(renderable)
    return out.getvalue().rstrip()


def describe(state: str, commands: Iterable[Sequence[str]], local: LaunchedCluster) -> str:
    """Return `state`, followed by the last commands and log lines."""
    last = [" ".join(words)[:COMMAND_WIDTH] for words in deque(commands, COMMANDS_SHOWN)]
    logs = Logs({node.port: local.log_path(node.port) for node in local.nodes})
    lines = [f"{entry.port} | {entry.text}" for entry in deque(logs.read_existing(), LOG_LINES)]
    parts = [state, "last commands:", *(last or ["none"]), "", "last log lines:", *lines]
    return "\n".join(parts)
