"""A process that imports the node's modules once and forks nodes from itself, which makes them start ten times faster.

It has one thread, which makes forking safe and PR_SET_PDEATHSIG reliable (the signal is sent when the forking *thread*
ends). It exits when its owner closes their socket or dies.
"""

from __future__ import annotations

import ctypes
import errno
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
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, NoReturn, Self

from ..errors import LaunchError
from . import processes
from .processes import ProcessHandle

MESSAGE_MAX_BYTES = 65_536
REPLY_TIMEOUT_S = 30.0
_PR_SET_PDEATHSIG = 1
_SYS_PIDFD_OPEN = 434
"""The same number on every architecture. The Python builds of conda and uv lack os.pidfd_open."""


class ForkServer:
    """A handle to a fork server, which starts with the constructor. Thread-safe.

    By default, nodes outlive the server. If `bound_to` names their data directory, the nodes are killed and the
    directory is removed when the server or this process ends, even after SIGKILL.
    """

    def __init__(self, bound_to: Path | None = None) -> None:
        self._lock = threading.Lock()
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.settimeout(REPLY_TIMEOUT_S)
        program = [
            sys.executable,
            "-P",
            "-m",
            "pyredis_cluster.local.fork_server",
            str(os.getpid()),
            str(bound_to or ""),
        ]
        with theirs:
            self.process = processes.spawn(program, Path(os.devnull), stdin=theirs.fileno())

    def spawn(self, arguments: Sequence[str], log_path: Path) -> ProcessHandle:
        """Start a node in its own session, with its output appended to `log_path`.

        Raises:
            LaunchError: If the server does not respond or cannot import the node's modules.
        """
        request = {"arguments": list(arguments), "log": str(log_path)}
        with self._lock:
            try:
                self._socket.sendall(json.dumps(request).encode())
                reply = json.loads(self._socket.recv(MESSAGE_MAX_BYTES) or b"{}")
            except OSError as error:
                self._socket.close()  # a late reply would be mistaken for the next one
                raise LaunchError(f"the fork server is not responding: {error}") from error
        if not reply or "error" in reply:
            raise LaunchError(f"cannot start a node: {reply.get('error', 'the fork server has exited')}")
        return ProcessHandle(reply["pid"], reply["start_ticks"])

    def close(self) -> None:
        """Stop the server and any nodes that are bound to it. Idempotent."""
        self._socket.close()
        processes.wait_until_gone([self.process], processes.KILL_TIMEOUT_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()


# The rest of this module runs in the server process.


def _serve(requests: socket.socket, owner_pid: int, bound_to: str) -> None:
    """Serve fork requests until the owner is gone."""
    # Let the kernel reap the nodes.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    import_error = _import_node()
    nodes: list[ProcessHandle] = []
    for request in _requests(requests, owner_pid):
        if import_error:
            reply: dict[str, Any] = {"error": import_error}
        else:
            node = _fork(requests, request, bound=bool(bound_to))
            nodes.append(node)
            reply = {"pid": node.pid, "start_ticks": node.start_ticks}
        with suppress(OSError):
            requests.sendall(json.dumps(reply).encode())
    if bound_to:
        for node in nodes:
            if processes.is_alive(node):
                with suppress(ProcessLookupError):
                    os.killpg(node.pid, signal.SIGKILL)  # the group includes any snapshot child
        processes.wait_until_gone(nodes, processes.KILL_TIMEOUT_S)
        shutil.rmtree(bound_to, ignore_errors=True)


def _import_node() -> str:
    """Import the node's modules. Return "", or the traceback of the failure."""
    gc.disable()  # imports create almost no garbage
    try:
        import encodings.idna  # noqa: F401  # otherwise imported by a node's first hostname lookup

        from ..node import main  # noqa: F401
        from ..node.dispatch.command import prebuild_table

        prebuild_table()
    except Exception:
        return traceback.format_exc()
    gc.freeze()  # without collecting first, which would add 10% to the start-up time
    gc.enable()
    return ""


def _requests(requests: socket.socket, owner_pid: int) -> Any:
    """Yield requests until the owner exits, even if a child of the owner still holds the socket."""
    poll = select.poll()
    poll.register(requests, select.POLLIN)
    pidfd = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, owner_pid, 0)
    if pidfd >= 0:
        poll.register(pidfd, select.POLLIN)
    elif ctypes.get_errno() == errno.ESRCH:
        return
    # Without pidfd support, only the closing of the socket is detected.
    while True:
        ready = [fd for fd, _ in poll.poll()]
        if ready != [requests.fileno()]:
            return
        message = requests.recv(MESSAGE_MAX_BYTES)
        if not message:
            return
        yield json.loads(message)


def _fork(requests: socket.socket, request: dict[str, Any], *, bound: bool) -> ProcessHandle:
    server_pid = os.getpid()
    ready_read, ready_write = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.close(ready_write)
        os.read(ready_read, 1)  # wait until the parent has our start time, which is gone once we exit
        _become_node(request["arguments"], request["log"], server_pid if bound else 0)
    os.close(ready_read)
    try:
        return processes.get_handle(pid)
    finally:
        os.close(ready_write)


def _become_node(arguments: list[str], log_path: str, server_pid: int) -> NoReturn:
    """In the forked child, reset the process state and run `pyredis-node ARGUMENTS`."""
    status = 1
    try:
        os.setsid()
        if server_pid:
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            if os.getppid() != server_pid:  # the server died before the prctl call
                os._exit(1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        log = os.open(log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        devnull = os.open(os.devnull, os.O_RDONLY)
        for source, target in ((devnull, 0), (log, 1), (log, 2)):
            os.dup2(source, target)
        os.closerange(3, max(int(name) for name in os.listdir("/proc/self/fd")) + 1)
        from ..node import main

        sys.argv = [str(Path(main.__file__).with_name("__main__.py")), *arguments]
        main.main()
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


if __name__ == "__main__":
    _serve(socket.socket(fileno=0), int(sys.argv[1]), sys.argv[2])
    os._exit(0)  # skip interpreter shutdown, which would compete with the starting nodes
