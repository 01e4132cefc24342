"""Tell the fixtures' own connections from an application's, by the process at the other end.

The commands would not do: a replica, a Sentinel and an application may all begin with AUTH and PING.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress

import psutil

Endpoint = tuple[str, int]

# See sock_diag(7).
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_ANY = 0xFFFFFFFF
_HEADER = struct.Struct("=IHHII")
_INODE_OFFSET = _HEADER.size + 68


def has_connection(pids: Iterable[int], source: Endpoint, target: Endpoint) -> bool:
    """Return whether one of these processes has opened a TCP connection."""
    if (inode := _find_inode(source, target)) is not None:
        return any(f"socket:[{inode}]" in _list_open_files(pid) for pid in pids)
    for pid in pids:
        with suppress(psutil.Error):
            if any((each.laddr, each.raddr) == (source, target) for each in psutil.Process(pid).net_connections("tcp")):
                return True
    return False


def _find_inode(source: Endpoint, target: Endpoint) -> int | None:
    """Ask Linux about one socket. psutil would parse the whole machine's sockets there, once for each process."""
    if sys.platform != "linux":
        return None
    with suppress(OSError), socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        query = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, _ANY)
        query += struct.pack("!HH16s16s", source[1], target[1], *map(socket.inet_aton, (source[0], target[0])))
        query += struct.pack("=III", 0, _ANY, _ANY)
        kernel.send(_HEADER.pack(_HEADER.size + len(query), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0) + query)
        answer = kernel.recv(1024, socket.MSG_DONTWAIT)
        if _HEADER.unpack_from(answer)[1] == _SOCK_DIAG_BY_FAMILY:
            return int(struct.unpack_from("=I", answer, _INODE_OFFSET)[0])
    return None


def _list_open_files(pid: int) -> Iterator[str]:
    with suppress(OSError):
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with suppress(OSError):
                yield os.readlink(f"/proc/{pid}/fd/{fd}")
