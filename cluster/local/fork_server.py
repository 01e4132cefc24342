"""A process that imports the node's modules once and forks nodes from itself, which makes them start ten times faster.

It has one thread, which makes forking safe and `die_with_parent` reliable. It exits when its owner closes their socket
or dies. On a platform where a forked child must call exec, each node imports the modules itself.
"""

import gc
import json
import os
import select
import shutil
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from pyredis_cluster.node.host import platform

from .._util.closeable import Closeable
from .._util.invocation import add_import_path
from ..errors import LaunchError
from . import processes
from .processes import ProcessHandle

READ_BYTES = 65_536
REPLY_TIMEOUT_S = 30.0
OWNER_CHECK_INTERVAL_MS = 100
_PROGRAM = (sys.executable, "-P", "-m", "pyredis_cluster.local.fork_server")
_AS_NODE = "--node"


class Launch(NamedTuple):
    """A node to start. Its output is appended to `log_path`."""

    arguments: Sequence[str]
    log_path: Path
    cwd: Path


class ForkServer(Closeable):
    """A handle to a fork server, which starts with the constructor. Thread-safe.

    By default, nodes outlive the server. If `bound_to` names their data directory, the nodes are killed and the
    directory is removed when the server or this process ends, even after SIGKILL.
    """

    def __init__(self, bound_to: Path | None = None) -> None:
        self._lock = threading.Lock()
        self._socket, theirs = socket.socketpair()
        self._socket.settimeout(REPLY_TIMEOUT_S)
        program = [*_PROGRAM, str(os.getpid()), str(bound_to or "")]
        with theirs:
            self.process = processes.spawn(
                program, Path(os.devnull), add_import_path(os.environ), stdin=theirs.fileno()
            )

    def spawn(self, arguments: Sequence[str], log_path: Path, cwd: Path = Path()) -> ProcessHandle:
        """Start one node. See `spawn_all`."""
        with self.spawn_all([Launch(arguments, log_path, cwd)]) as (node,):
            return node

    @contextmanager
    def spawn_all(self, launches: Sequence[Launch]) -> Iterator[list[ProcessHandle]]:
        """Fork nodes, each in its own session. They start together after the context, or exit if it fails.

        The caller can thus record the processes before they run, and they do not compete with the remaining forks.

        Raises:
            LaunchError: If the server does not respond or cannot import the node's modules.
        """
        with self._lock:
            reply = self._call({"fork": [([*each.arguments], str(each.log_path), str(each.cwd)) for each in launches]})
            is_recorded = False
            try:
                yield [ProcessHandle(*each) for each in reply["nodes"]]
                is_recorded = True
            finally:
                self._call({"start": is_recorded})

    def _call(self, request: dict[str, Any]) -> dict[str, Any]:
        try:
            _send(self._socket, request)
            reply = _receive(self._socket)
        except BaseException as error:
            self._socket.close()  # a late reply would be mistaken for the next one
            if isinstance(error, OSError):
                raise LaunchError(f"the fork server is not responding: {error}") from error
            raise
        if not reply or "error" in reply:
            raise LaunchError(f"cannot start a node: {reply.get('error', 'the fork server has exited')}")
        return reply

    def close(self) -> None:
        """Stop the server and any nodes that are bound to it. Idempotent."""
        self._socket.close()
        processes.wait_until_gone([self.process], processes.KILL_TIMEOUT_S)


def _send(sock: socket.socket, message: dict[str, Any]) -> None:
    sock.sendall(json.dumps(message).encode() + b"\n")


def _receive(sock: socket.socket) -> dict[str, Any]:
    """Return the next message, or {} at the end. Requests and replies alternate, so at most one is waiting."""
    line = b""
    while not line.endswith(b"\n"):
        if not (data := sock.recv(READ_BYTES)):
            return {}
        line += data
    message: dict[str, Any] = json.loads(line)
    return message


# The rest of this module runs in the server process.


def _serve(requests: socket.socket, owner_pid: int, bound_to: str) -> None:
    """Serve fork requests until the owner is gone."""
    # Let the kernel reap the nodes.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    import_error = _import_node() if platform.IS_FORK_SAFE else ""
    nodes: list[ProcessHandle] = []
    for request in _requests(requests, owner_pid):
        if import_error:
            reply: dict[str, Any] = {"error": import_error}
        elif "fork" in request:
            barrier = os.pipe()
            forked = [_fork(args, log, cwd, barrier, bound=bool(bound_to)) for args, log, cwd in request["fork"]]
            nodes += forked
            reply = {"nodes": [(node.pid, node.start_ticks) for node in forked]}
        else:
            if request["start"]:
                os.write(barrier[1], bytes(len(forked)))
            for fd in barrier:
                os.close(fd)
            reply = request
        with suppress(OSError):
            _send(requests, reply)
    if bound_to:
        for node in nodes:
            if processes.is_alive(node):
                with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for a zombie.
                    os.killpg(node.pid, signal.SIGKILL)  # the group includes any snapshot child
        processes.wait_until_gone(nodes, processes.KILL_TIMEOUT_S)
        shutil.rmtree(bound_to, ignore_errors=True)


def _import_node() -> str:
    """Import the node's modules. Return "", or the traceback of the failure."""
    gc.disable()  # imports create almost no garbage
    try:
        import encodings.idna  # noqa: F401  # otherwise imported by a node's first hostname lookup

        from pyredis_cluster.node import main  # noqa: F401
        from pyredis_cluster.node.commands.table import prebuild_table

        prebuild_table()
    except Exception:
        return traceback.format_exc()
    gc.freeze()  # without collecting first, which would add 10% to the start-up time
    gc.enable()
    return ""


def _requests(requests: socket.socket, owner_pid: int) -> Iterator[dict[str, Any]]:
    """Yield requests until the owner exits, even if a child of the owner still holds the socket."""
    poll = select.poll()
    poll.register(requests, select.POLLIN)
    while os.getppid() == owner_pid:
        if poll.poll(OWNER_CHECK_INTERVAL_MS):
            try:
                request = _receive(requests)
            except ConnectionError:  # The owner died without reading a reply.
                return
            if not request:
                return
            yield request


def _fork(arguments: list[str], log_path: str, cwd: str, barrier: tuple[int, int], *, bound: bool) -> ProcessHandle:
    """Fork a node that waits for a byte from the pipe `barrier`, and exits if that is closed instead."""
    server_pid = os.getpid()
    pid = os.fork()
    if pid == 0:
        os.close(barrier[1])
        if not os.read(barrier[0], 1):
            os._exit(1)
        _become_node(arguments, log_path, cwd, server_pid if bound else 0)
    return processes.get_handle(pid)


def _become_node(arguments: list[str], log_path: str, cwd: str, server_pid: int) -> NoReturn:
    """In the forked child, reset the process state and run `pyredis-node ARGUMENTS`."""
    status = 1
    try:
        os.setsid()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        log = os.open(log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        devnull = os.open(os.devnull, os.O_RDONLY)
        for source, target in ((devnull, 0), (log, 1), (log, 2)):
            os.dup2(source, target)
        os.closerange(3, max(int(name) for name in os.listdir("/dev/fd")) + 1)
        os.chdir(cwd)
        if not platform.IS_FORK_SAFE:
            os.execv(sys.executable, [*_PROGRAM, _AS_NODE, str(server_pid), *arguments])
        _run_node(arguments, server_pid)
        status = 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else 1 if end.code else 0
    except BaseException:
        traceback.print_exc()
    finally:
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(status)


def _run_node(arguments: list[str], server_pid: int) -> None:
    """Run `pyredis-node ARGUMENTS`. Unless `server_pid` is 0, it dies with that process."""
    if server_pid:
        platform.die_with_parent(server_pid)
    from pyredis_cluster.node import main

    sys.argv = [str(Path(main.__file__).with_name("__main__.py")), *arguments]
    main.main()


if __name__ == "__main__":
    if sys.argv[1] == _AS_NODE:
        _run_node(sys.argv[3:], int(sys.argv[2]))
    else:
        _serve(socket.socket(fileno=0), int(sys.argv[1]), sys.argv[2])
        os._exit(0)  # skip interpreter shutdown, which would compete with the starting nodes
