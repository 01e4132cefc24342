"""Preview and run actions. Each is a `pyredis-cluster` command in a child process, with the user's credentials."""

import os
import secrets
import subprocess
import sys
from dataclasses import dataclass, field, replace

import trio

from .._util.invocation import format_command
from ..admin.connections import Access
from ..admin.topology import NodeView, Topology
from ..diagnostics.slot_load import METRICS
from ..errors import OperatorError
from ..local.target import Target
from .monitor import responding_addresses

PREVIEW_TIMEOUT_S = 60.0
ACTION_TIMEOUT_S = 6 * 3600.0
EXIT_TIMEOUT_S = 5.0
OUTPUT_MAX_BYTES = 16_384


@dataclass(slots=True)
class Job:
    """One run of the command line, with the end of its output. `exit_code` is None until it has ended."""

    words: list[str]
    access: Access
    output: bytearray = field(default_factory=bytearray)
    exit_code: int | None = None
    id: str = field(default_factory=lambda: secrets.token_hex(8))

    @property
    def command(self) -> str:
        return format_command(*self.words)

    @property
    def text(self) -> str:
        return self.output.decode(errors="replace").rstrip()

    async def run(self, timeout_s: float) -> None:
        """Run the command. It is terminated after the timeout, or if this task is cancelled."""
        environment = {
            name: value for name, value in os.environ.items() if name not in ("REDISCLI_AUTH", "FORCE_COLOR")
        }
        environment["PYREDIS_CLUSTER_USER"] = self.access.username
        environment["PYREDIS_CLUSTER_PASSWORD"] = self.access.password or ""
        argv = [sys.executable, "-P", "-m", "pyredis_cluster", *self.words]
        try:
            process = await trio.lowlevel.open_process(
                argv, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
            )
        except OSError as error:
            self.output += f"cannot start the command: {error}".encode()
            self.exit_code = 1
            return
        assert process.stdout is not None
        try:
            with trio.move_on_after(timeout_s):
                async with process.stdout:
                    async for chunk in process.stdout:
                        self.output = (self.output + chunk)[-OUTPUT_MAX_BYTES:]
                await process.wait()
        finally:
            if process.returncode is None:
                self.output += b"\nThe command was stopped before it finished."
                await _stop(process)
            self.exit_code = 1 if process.returncode is None else process.returncode


async def _stop(process: trio.Process) -> None:
    for send_signal in (process.terminate, process.kill):
        send_signal()
        with trio.CancelScope(deadline=trio.current_time() + EXIT_TIMEOUT_S, shield=True):
            await process.wait()


def plan_job(
    target: Target, access: Access, topology: Topology, action: str, node: str, source: str, slots: int, by: str
) -> Job:
    """Return the job for an action. No text from the browser reaches its command line.

    Args:
        node: The ID of the node to act on, or to move slots to.
        source: For a reshard, the ID of the node to take slots from, or "all".
        slots: For a reshard, the number of slots.
        by: For a rebalance, what to even out.
    """
    match action:
        case "failover":
            words = ["failover", _find(topology, node).node_id]
        case "reshard":
            origin = "all" if source == "all" else _find(topology, source).node_id
            words = ["reshard", "--from", origin, "--to", _find(topology, node).node_id, "--slots", str(slots), "--yes"]
        case "rebalance":
            if by not in ("slots", *METRICS):
                raise OperatorError(f"cannot rebalance by {by!r}")
            words = ["rebalance", "--by", by, "--use-empty-primaries", "--yes"]
        case "kill" | "restart":
            target.require_local()
            words = [action, _find(topology, node).node_id]
        case _:
            raise OperatorError(f"unknown action {action!r}")
    if target.local is None:
        target = replace(target, seeds=[responding_addresses(topology)[0]], access=access)
    elif access.tls not in (None, target.local.tls_files):
        words += access.tls.arguments if access.tls else ()
    return Job([*words, *map(str, target.where)], access)


async def preview(job: Job, topology: Topology) -> str:
    """Describe what a job would do, or raise OperatorError if it would fail."""
    if job.words[0] in ("kill", "restart"):
        return _describe_stop(job.words[0], topology, topology.find_id(job.words[1]))
    dry_run = Job([*job.words, "--dry-run"], job.access)
    await dry_run.run(PREVIEW_TIMEOUT_S)
    if dry_run.exit_code:
        raise OperatorError(dry_run.text)
    return dry_run.text


def _describe_stop(action: str, topology: Topology, node_id: str) -> str:
    view = _find(topology, node_id)
    effect = "be killed with SIGKILL" if action == "kill" else "be stopped if it is running, and started again"
    text = f"{view.address} ({view.role}) will {effect}."
    if node_id in topology.owners.values():
        if topology.replicas_of(node_id):
            text += f"\nIts {view.slot_count} slots are unavailable until it returns or a replica is elected."
        elif not topology.is_standalone:
            text += f"\nIt has no reachable replica, so its {view.slot_count} slots are unavailable until it returns."
        if action == "kill" and not topology.is_sync:
            text += "\nWrites that it has not replicated or saved are lost."
    return text


def _find(topology: Topology, name: str) -> NodeView:
    node_id = topology.find_id(name)
    return topology.members[node_id].myself if node_id in topology.members else topology.unreachable[node_id].view


def fingerprint(topology: Topology) -> int:
    """Return a value that changes when a preview may no longer hold: with any role, slot owner or reachability."""
    views = (member.myself for member in topology.members.values())
    return hash(frozenset((view.node_id, view.primary_id, view.ranges) for view in views))
