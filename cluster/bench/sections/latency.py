"""Measure the latency of a single client without pipelining.

redis-benchmark's resolution of 8 us is too coarse for this, so the client is a Python loop around send and recv. Its
overhead is included for both servers.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from statistics import quantiles
from time import perf_counter_ns

from pyredis_cluster.client.protocol.resp import encode_command

from ...errors import OperatorError
from ..inprocess import REQUESTS, STORED_ELEMENTS, VALUE, Request
from ..measure import Repeats, measure_pairs, sample_of
from ..results import Row, Sample
from ..servers import HOST, BenchServer

TESTS = ("PING", "SET", "GET", "INCR", "LPUSH", "HSET")
WARM_UP_REQUESTS = 200
REPLY_TIMEOUT_S = 10.0
RECEIVE_BYTES = 4096


def measure_alone(server: BenchServer, request: Request, requests: int) -> Sample:
    """Time `requests` requests, each sent after the previous reply."""
    if request.fill is not None:
        server.link.call("FLUSHALL")
        server.link.pipeline(map(request.fill, range(STORED_ELEMENTS)))
    encoded = [encode_command(request.words(number)) for number in range(requests)]
    try:
        with socket.create_connection((HOST, server.port), REPLY_TIMEOUT_S) as sock:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            _times_ns(sock, encoded[:WARM_UP_REQUESTS])
            return sample_of(server, requests, lambda: _figures(_times_ns(sock, encoded)))
    except OSError as error:
        raise OperatorError(f"{server.name} did not answer a lone client: {error}") from error


def _times_ns(sock: socket.socket, requests: Sequence[bytes]) -> list[int]:
    send, receive = sock.sendall, sock.recv
    times = []
    for request in requests:
        began = perf_counter_ns()
        send(request)
        reply = receive(RECEIVE_BYTES)
        times.append(perf_counter_ns() - began)
        if reply[:1] in b"-":
            raise OSError(reply.decode(errors="replace").strip() or "the connection was closed")
    return times


def _figures(times_ns: list[int]) -> tuple[float, float, float]:
    hundredths = quantiles(times_ns, n=100)
    return len(times_ns) * 1e9 / sum(times_ns), hundredths[49] / 1e6, hundredths[98] / 1e6


def measure_lone_client(
    servers: tuple[BenchServer, BenchServer], requests: int, repeats: Repeats, report: Callable[[str], None]
) -> list[Row]:
    """Return one row per test."""
    rows = [Row(name, 1, 1, len(VALUE)) for name in TESTS]
    measure_pairs(
        rows, servers, repeats, lambda number, server: measure_alone(server, REQUESTS[TESTS[number]], requests), report
    )
    return rows
