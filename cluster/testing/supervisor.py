"""Run the methods of test clusters in a supervisor process, where nothing is mocked.

A test may replace the file system, the clocks, sockets, subprocesses or the environment. So `start` copies a cluster's
objects to the supervisor, and from then on each `@supervised` method runs on those copies. This side uses only the
built-in modules underneath `os` and `socket`, which test tools leave alone.

Each call has a socket pair of its own, so threads and forked children can call at the same time.
"""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

import _socket
import atexit
import os
import posix
import sys
import threading
from array import array
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import wraps
from io import BytesIO
from pickle import Pickler, Unpickler
from typing import TYPE_CHECKING, Any, ClassVar, cast

from .._util.invocation import add_import_path
from ..errors import LaunchError, OperatorError

if TYPE_CHECKING:
    from .group import NodeGroup

READY = b"+"
"""Sent by the supervisor when it has started, and when it has received the socket of a call."""
_READY_TIMEOUT_S = 60.0
_READ_BYTES = 65_536
_PROGRAM = (sys.executable, "-P", "-m", "pyredis_cluster.testing.supervisor_main")

environment = add_import_path(os.environ)
"""The environment of the supervisor and the nodes. The plugin takes it again before the first test."""


class Handle:
    """A public object, such as a node or a cluster, whose changing state is all in its group."""

    _group: NodeGroup
    _COPIED: ClassVar[tuple[str, ...]]
    """The attributes of its copy in the supervisor, which lacks whatever a test or a subclass has added."""

    def __reduce__(self) -> tuple[Any, ...]:
        cls = next(each for each in type(self).__mro__ if "_COPIED" in vars(each))
        return object.__new__, (cls,), {name: getattr(self, name) for name in self._COPIED}


def supervised[Method: Callable[..., Any]](method: Method) -> Method:
    """Make a method of a `Handle` run in the supervisor while its nodes are started."""

    @wraps(method)
    def forward(self: Handle, *args: object, **options: object) -> Any:
        if (supervisor := self._group.supervisor) is None:
            return method(self, *args, **options)
        return supervisor.call(self._group, (self, method.__name__, args, options))

    return cast(Method, forward)


def encode(message: object, handles: Sequence[Handle] = ()) -> bytes:
    """Pickle a message. The `handles` stand for their counterparts in the other process."""
    places = {id(handle): place for place, handle in enumerate(handles)}

    class Encoder(Pickler):
        def persistent_id(self, value: object) -> int | None:
            return places.get(id(value))

        def reducer_override(self, value: Any) -> Any:
            if isinstance(value, OperatorError):  # Their constructors differ.
                return Exception.__new__, (type(value), *value.args), vars(value)
            if isinstance(value, memoryview):
                return bytes, (bytes(value),)
            for base in (str, bytes, int, float):
                if isinstance(value, base):  # The supervisor cannot import a test's subclass, such as an enum.
                    return base, base.__getnewargs__(value)  # type: ignore[arg-type]
            return NotImplemented

    Encoder(buffer := BytesIO()).dump(message)
    return buffer.getvalue()


def decode(data: bytes, handles: Sequence[Handle] = ()) -> Any:
    """Undo `encode`."""

    class Decoder(Unpickler):
        def persistent_load(self, place: int) -> Handle:
            return handles[place]

    return Decoder(BytesIO(data)).load()


def send(sock: _socket.socket, data: bytes) -> None:
    """Send the only message in this direction."""
    sock.sendall(data)
    sock.shutdown(_socket.SHUT_WR)


def receive(sock: _socket.socket) -> bytes:
    """Return the data of the other side's `send`."""
    return b"".join(iter(lambda: sock.recv(_READ_BYTES), b""))


class Supervisor:
    """A handle to a supervisor, which starts with the constructor and exits with this process."""

    def __init__(self) -> None:
        self._owner_pid = posix.getpid()
        self._calls, theirs = _socket.socketpair()
        self._calls.settimeout(_READY_TIMEOUT_S)
        with closing(theirs):
            as_stdin = (posix.POSIX_SPAWN_DUP2, theirs.fileno(), 0)
            program = [*_PROGRAM, str(self._owner_pid)]
            self._pid = posix.posix_spawn(program[0], program, environment, file_actions=[as_stdin])
        atexit.register(self._close)
        with suppress(OSError):
            if self._calls.recv(1) == READY:
                return
        raise LaunchError("the supervisor of the test nodes did not start: see the standard error output")

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the supervisor's owner."""
        return self._owner_pid != posix.getpid()

    def is_running_child(self) -> bool:
        with suppress(ChildProcessError):
            return posix.waitpid(self._pid, posix.WNOHANG)[0] == 0
        return False

    def start(self, group: NodeGroup) -> None:
        """Copy a group and its handles to the supervisor, and start it there."""
        self._exchange(group, "start", encode(group))

    def stop(self, group: NodeGroup) -> None:
        """Stop and discard the copy of a group."""
        with suppress(OperatorError):  # The supervisor never got it, or has ended together with the nodes.
            self._exchange(group, "stop", b"")

    def call(self, group: NodeGroup, request: tuple[Handle, str, tuple[object, ...], dict[str, object]]) -> Any:
        """Call a method, given by its object, name and arguments. Return its result or raise its exception."""
        return self._exchange(group, "call", encode(request, group.handles))

    def _exchange(self, group: NodeGroup, verb: str, body: bytes) -> Any:
        ours, theirs = _socket.socketpair()
        try:
            with closing(theirs):  # macOS may discard a socket that is closed on its way.
                self._calls.sendmsg([b"."], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, array("i", [theirs.fileno()]))])
                ours.settimeout(_READY_TIMEOUT_S)
                ours.recv(len(READY))
            ours.settimeout(None)  # The methods have their own timeouts.
            send(ours, b"%b %d %b" % (verb.encode(), group.id, body))
            result, error = decode(receive(ours), group.handles)
        except (OSError, EOFError) as lost:
            raise OperatorError(f"the supervisor of the test nodes (PID {self._pid}) is not responding") from lost
        finally:
            ours.close()
        if error is not None:
            raise error
        return result

    def _close(self) -> None:
        """Wait until the nodes and their files are gone."""
        with closing(self._calls), suppress(OSError):
            if not self.is_inherited:
                self._calls.shutdown(_socket.SHUT_WR)
                self._calls.recv(1)


_lock = threading.Lock()
_current: Supervisor | None = None


def get_supervisor() -> Supervisor:
    """Return this process's own supervisor, starting it if necessary."""
    global _current
    with _lock:
        if _current is None or not _current.is_running_child():
            _current = Supervisor()
        return _current
