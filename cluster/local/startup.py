"""Spawn the processes of local nodes, and wait until they serve."""

import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.cluster.catalog import store

from ..admin.connections import Access, AdminConnection
from ..admin.plan import Address
from ..errors import LaunchError, NodeRefused, NodeUnreachable
from . import processes
from .directory import (
    CATALOG_NAME,
    LOG_NAME,
)
from .fork_server import ForkServer, Launch
from .processes import ProcessHandle

START_TIMEOUT_S = 30.0
LOAD_TIMEOUT_S = 3600.0
_START_POLL_S = 0.01
_LOGIN_RETRY_S = 0.2
_CALL_TIMEOUT_MS = 1_000.0


@contextmanager
def spawn_all(
    launches: Sequence[Launch], argv: Sequence[str], fork_server: ForkServer | None
) -> Iterator[list[ProcessHandle]]:
    """Yield new processes, which survive only if the context succeeds. Without `argv`, they are forked."""
    spawned: list[ProcessHandle] = []
    try:
        if argv:
            spawned.extend(_spawn_program(argv, launch) for launch in launches)
            yield spawned
            return
        server = nullcontext(fork_server) if fork_server else ForkServer()
        with server as forks, forks.spawn_all(launches) as spawned:
            yield spawned
    except LaunchError:
        processes.kill(spawned)
        raise


def _spawn_program(argv: Sequence[str], launch: Launch) -> ProcessHandle:
    try:
        return processes.spawn([*argv, *launch.arguments], launch.log_path, cwd=launch.cwd)
    except OSError as error:
        raise LaunchError(f"cannot run {argv[0]}: {error.strerror}") from error


@dataclass(frozen=True, slots=True)
class NodeProbe:
    """Observes a started node from outside, through its port, its process and its files."""

    address: Address
    access: Access
    process: ProcessHandle
    directory: Path

    def connect(self) -> AdminConnection:
        return AdminConnection(self.address, replace(self.access, timeout_ms=_CALL_TIMEOUT_MS))

    def is_alive(self) -> bool:
        return processes.is_alive(self.process)

    def is_serving(self) -> bool:
        """Return whether the node's own process has loaded its data. Raises NodeUnreachable or NodeRefused."""
        with self.connect() as connection:
            pong, server = connection.pipeline([("PING",), ("INFO", "server")])
        if isinstance(pong, ResponseError):
            if pong.code not in ("BEHIND", "LOADING", "MISCONF"):
                raise NodeRefused(self.address, "PING", pong.message)
            return pong.code != "LOADING"  # A replica is about to take over, if there is one.
        # Another process may have just taken the port, in which case ours is about to exit.
        return isinstance(server, ResponseError) or f"process_id:{self.process.pid}\r\n".encode() in server

    def read_catalog_version(self) -> int:
        with suppress(OSError, ValueError):
            return store.read_saved(self.directory / CATALOG_NAME).catalog.stamp.version
        return 0


def wait_until_serving(node: NodeProbe, members: Collection[NodeProbe]) -> None:
    """Wait until one of a cluster's `members` has loaded its data. Raises LaunchError or NodeRefused."""
    name, log_path = f"the node on port {node.address.port}", node.directory / LOG_NAME
    started = answered = time.monotonic()
    while True:
        version = node.read_catalog_version()
        try:
            if node.is_serving():
                return
            answered = time.monotonic()
        except NodeUnreachable:
            pass
        except NodeRefused:  # It may have missed a change of the password.
            if not (ahead := [each for each in members if each.read_catalog_version() > version]):
                raise
            if not any(each.is_alive() for each in ahead):
                return
            time.sleep(_LOGIN_RETRY_S)
        if not node.is_alive():
            tail = processes.log_tail(log_path)
            log = f"End of its log:\n{tail}" if tail else "Its log is empty."
            raise LaunchError(f"{name} exited during start-up. {log}")
        if answered - started >= LOAD_TIMEOUT_S:
            raise LaunchError(f"{name} is still loading after {LOAD_TIMEOUT_S:.0f} s")
        if time.monotonic() - answered >= START_TIMEOUT_S:
            raise LaunchError(
                f"{name} did not respond within {START_TIMEOUT_S:.0f} s. "
                f"End of {log_path}:\n{processes.log_tail(log_path)}"
            )
        time.sleep(_START_POLL_S)


def require_login(members: Collection[NodeProbe]) -> None:
    """Raise NodeRefused if a node rejects the login, unless that node may have missed a change of the password."""
    versions = [each.read_catalog_version() for each in members]
    for node, version in zip(members, versions, strict=True):
        try:
            with suppress(NodeUnreachable), node.connect() as connection:
                connection.call("PING")
        except NodeRefused as error:
            if error.code in ("NOAUTH", "WRONGPASS") and version == max(versions):
                raise
