"""The supervisor process, which has the real state of a test process's clusters. See `supervisor`."""

import os
import socket
import sys
import threading
import traceback
from contextlib import suppress
from typing import TYPE_CHECKING

from ..errors import OperatorError
from .supervisor import READY, decode, encode, receive, send
from .workspace import get_workspace

if TYPE_CHECKING:
    from .group import NodeGroup

OWNER_CHECK_INTERVAL_S = 0.5

_groups: dict[bytes, NodeGroup] = {}


def _run(request: bytes) -> bytes:
    verb, group_id, body = request.split(b" ", 2)
    result = None
    if verb == b"start":
        _groups[group_id] = decode(body)
    if (group := _groups.get(group_id)) is None:
        raise OperatorError("the nodes have been stopped")
    if verb == b"start":
        with group.lock:  # A caller that is interrupted sends `stop` meanwhile.
            group.start()
    elif verb == b"stop":
        _groups.pop(group_id).stop()
    else:
        handle, name, args, options = decode(body, group.handles)
        member = getattr(handle, name)
        result = member(*args, **options) if callable(member) else member  # A property has run already.
    return encode((result, None), group.handles)


def _answer(call: socket.socket) -> None:
    with call, suppress(OSError):  # The caller may have been interrupted.
        call.setblocking(True)
        call.sendall(READY)
        try:
            reply = _run(receive(call))
        except Exception as error:
            if not isinstance(error, OperatorError | AssertionError):
                error.add_note(f"In the supervisor:\n{traceback.format_exc()}")
            reply = encode((None, error))
        send(call, reply)


def _serve(calls: socket.socket, owner_pid: int) -> None:
    """Answer calls until the owner exits, even if a child of the owner still holds the socket."""
    calls.settimeout(OWNER_CHECK_INTERVAL_S)
    calls.sendall(READY)
    while os.getppid() == owner_pid:
        with suppress(TimeoutError):
            data, fds, _, _ = socket.recv_fds(calls, 1, 1)
            if not data:
                return
            for fd in fds:
                threading.Thread(target=_answer, args=[socket.socket(fileno=fd)], daemon=True).start()


def main() -> None:
    """Leave the owner's terminal, descriptors and working directory behind, and serve it."""
    os.setsid()
    os.closerange(3, max(map(int, os.listdir("/dev/fd"))) + 1)
    workspace = get_workspace()
    os.chdir("/")
    with open(os.devnull, "wb") as devnull:
        os.dup2(devnull.fileno(), 1)
        os.dup2(devnull.fileno(), 2)
    calls = socket.socket(fileno=0)
    try:
        _serve(calls, int(sys.argv[1]))
    finally:
        workspace.forks.close()
        os._exit(0)  # without waiting for unfinished calls


if __name__ == "__main__":
    main()
