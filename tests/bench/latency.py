"""Measure latency at a fixed request rate.

The load is open: each command is due at a fixed time, whether or not earlier ones have been answered, and its latency
counts from that time. A stall is therefore charged to every command that it delays (no "coordinated omission").
"""

import select
import socket
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack
from time import perf_counter

import hiredis
from pyredis_cluster.errors import OperatorError

from .servers import HOST, TIMEOUT_S
from .workloads import CLIENTS

_RECEIVE_BYTES = 1 << 16


def send_at_rate(port: int, requests: Sequence[tuple[int, bytes]], per_s: float) -> list[float]:
    """Send encoded commands, each on the connection with its number, and return their latencies in milliseconds."""
    with ExitStack() as stack:
        poller = stack.enter_context(select.epoll())
        sockets = [stack.enter_context(socket.create_connection((HOST, port), TIMEOUT_S)) for _ in range(CLIENTS)]
        for sock in sockets:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.settimeout(None)  # A timeout would cost a second system call for each operation.
            poller.register(sock, select.EPOLLIN)
        readers = {sock.fileno(): (sock, hiredis.Reader()) for sock in sockets}
        due_times: dict[int, deque[float]] = {fd: deque() for fd in readers}
        latencies_ms: list[float] = []
        sent, started = 0, perf_counter()
        while len(latencies_ms) < len(requests):
            now, due = perf_counter(), started + sent / per_s
            if sent < len(requests) and due <= now:
                number, data = requests[sent]
                sockets[number].sendall(data)
                due_times[sockets[number].fileno()].append(due)
                sent += 1
            elif now > due + TIMEOUT_S:
                raise OperatorError(f"the server on port {port} has stopped answering")
            for fd, _ in poller.poll(0):
                sock, reader = readers[fd]
                reader.feed(sock.recv(_RECEIVE_BYTES))
                while (reply := reader.gets()) is not False:
                    if isinstance(reply, hiredis.ReplyError):
                        raise OperatorError(f"a benchmark command failed: {reply}")
                    latencies_ms.append((perf_counter() - due_times[fd].popleft()) * 1000)
        return latencies_ms
