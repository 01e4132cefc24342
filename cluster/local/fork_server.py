"""A process that has imported a node's modules once and forks nodes from itself, which start in a tenth of the time.

Law: it has one thread, so that a fork is safe and the kernel may tie the nodes to its life (PR_SET_PDEATHSIG takes the
end of the forking *thread* for the parent's death). It ends when its owner closes the socket between them, or dies.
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
ANSWER_TIMEOUT_S = 30.0
_PR_SET_PDEATHSIG = 1
_SYS_PIDFD_OPEN = 434
"""On every kind of processor. Pythons that were built for an old glibc, conda's and uv's, have no os.pidfd_open."""


class ForkServer:
    """ForkServer(): starts it; `spawn` may be called at once, from any thread. A context manager.

    Its nodes go on without it. With `bound_to`, the directory of their data, they end with it, so with this process,
    however that ends, after a kill -9, too; and the directory is removed then.
    """

    def __init__(self, bound_to: Path | None = None) -> None:
        self._lock = threading.Lock()
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.settimeout(ANSWER_TIMEOUT_S)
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
        """spawn(["redis.conf"], log_path) -> the process of a node with these arguments, which writes to the log.

        It has a session of its own. LaunchError where a node's modules can't be imported.
        """
        request = {"arguments": list(arguments), "log": str(log_path)}
        with self._lock:
            try:
                self._socket.sendall(json.dumps(request).encode())
                reply = json.loads(self._socket.recv(MESSAGE_MAX_BYTES) or b"{}")
            except OSError as error:
                self._socket.close()  # a late answer would be taken for the next one's
                raise LaunchError(f"the process that starts nodes doesn't answer: {error}") from error
        if not reply or "error" in reply:
            raise LaunchError(f"no node can be started: {reply.get('error', 'the process that starts them has ended')}")
        return ProcessHandle(reply["pid"], reply["start_ticks"])

    def close(self) -> None:
        """close(): end it, and nodes that are bound to it. May be called again."""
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


# -- in the process itself


def _serve(requests: socket.socket, owner_pid: int, bound_to: str) -> None:
    """Fork what is asked for, until the owner has gone."""
    # The kernel buries the nodes: nobody here has to notice their ends.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    refusal = _import_node()
    nodes: list[ProcessHandle] = []
    for request in _requests(requests, owner_pid):
        if refusal:
            reply: dict[str, Any] = {"error": refusal}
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
                    os.killpg(node.pid, signal.SIGKILL)  # a child that saves belongs to the group
        processes.wait_until_gone(nodes, processes.KILL_TIMEOUT_S)
        shutil.rmtree(bound_to, ignore_errors=True)


def _import_node() -> str:
    """Import what a node needs -> "", or why that can't be done."""
    gc.disable()  # nothing of it is garbage
    try:
        import encodings.idna  # noqa: F401  # for the first host name that a node looks up

        from ..node import main  # noqa: F401
        from ..node.dispatch.command import prebuild_table

        prebuild_table()
    except Exception:
        return traceback.format_exc()
    gc.freeze()  # with the little garbage that there is: to find it would take a tenth of the time
    gc.enable()
    return ""


def _requests(requests: socket.socket, owner_pid: int) -> Any:
    """What the owner asks for. It ends with the owner, even where a fork of the owner still holds the socket."""
    poll = select.poll()
    poll.register(requests, select.POLLIN)
    pidfd = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, owner_pid, 0)
    if pidfd >= 0:
        poll.register(pidfd, select.POLLIN)
    elif ctypes.get_errno() == errno.ESRCH:
        return
    # Otherwise it's a kernel, or a sandbox, without pidfds: the socket tells all but that.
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
    known, noted = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.close(noted)
        os.read(known, 1)  # until the handle is made: a node that has ended leaves no trace
        _become_node(request["arguments"], request["log"], server_pid if bound else 0)
    os.close(known)
    try:
        return processes.handle_of(pid)
    finally:
        os.close(noted)


def _become_node(arguments: list[str], log_path: str, server_pid: int) -> NoReturn:
    """In the forked child: what `pyredis-node ARGUMENTS` would find itself in."""
    status = 1
    try:
        os.setsid()
        if server_pid:
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            if os.getppid() != server_pid:  # it died before
                os._exit(1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        log = os.open(log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        nowhere = os.open(os.devnull, os.O_RDONLY)
        for source, target in ((nowhere, 0), (log, 1), (log, 2)):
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
    os._exit(0)  # to take down what was imported would take time, and nodes are starting
