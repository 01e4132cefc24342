"""Measure the CPU cost of large requests, and how long they delay other clients."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from statistics import median

from pyredis_cluster.client.protocol.resp import encode_command, encode_commands
from pyredis_cluster.client.transport.connection import Connection

from ..measure import Repeats
from ..results import Figure, Section
from ..servers import CALL_TIMEOUT_MS, HOST, OURS, BenchServer, cpu_time
from ..site import Scale, Site

CPU_RATIO_MAX = 2.0
BYTES_TOTAL = 100_000_000
"""The requests of one shape total at most this many bytes and `Scale.requests` words, but see REQUESTS_MIN."""

REQUESTS_MIN = 3
CROWD = 4
CROWD_S = 2.0
PING_INTERVAL_S = 0.001
WAIT_RATIO_MAX = 2.0
NOTES = (
    "Server CPU time per request on standalone servers, with 16-byte elements and 10-byte values unless stated "
    f"otherwise. The last rows are the median PING latency while {CROWD} clients repeat a request without pausing."
)

Command = list[bytes]


def _name(number: int) -> bytes:
    return b"element:%08d" % number


def _names(first: int, count: int) -> Iterator[bytes]:
    return map(_name, range(first, first + count))


def _pairs(first: int, count: int, value: bytes = b"0123456789") -> Iterator[bytes]:
    return (word for name in _names(first, count) for word in (name, value))


def _scored(first: int, count: int) -> Iterator[bytes]:
    return (word for n in range(first, first + count) for word in (b"%d" % (n * 7919 % 1_000_003), _name(n)))


@dataclass(frozen=True, slots=True)
class Shape:
    """A kind of large request.

    Attributes:
        words: Builds a request from the number of its first element and the element count.
        sizes: The element counts to measure.
        fill: Builds the command that creates the data that the request needs.
        pipeline: The number of requests sent at once.
    """

    what: str
    words: Callable[[int, int], Command]
    sizes: tuple[int, ...]
    fill: Callable[[int, int], Command] | None = None
    pipeline: int = 1


def _mset(first: int, count: int) -> Command:
    return [b"MSET", *_pairs(first, count)]


def _hset(first: int, count: int) -> Command:
    return [b"HSET", b"hash:%d" % first, *_pairs(first, count)]


def _sadd(first: int, count: int) -> Command:
    return [b"SADD", b"set:%d" % first, *_names(first, count)]


def _zadd(first: int, count: int) -> Command:
    return [b"ZADD", b"zset:%d" % first, *_scored(first, count)]


def _rpush(first: int, count: int) -> Command:
    return [b"RPUSH", b"list:%d" % first, *_names(first, count)]


SHAPES = (
    Shape("MSET of {n} values of 100 bytes", lambda first, n: [b"MSET", *_pairs(first, n, b"x" * 100)], (1_000,)),
    Shape("MSET of {n} values", _mset, (100, 10_000, 200_000)),
    Shape("MSET of {n} values of 100 kB", lambda first, n: [b"MSET", *_pairs(first, n, b"x" * 100_000)], (100,)),
    Shape("SET of {n} bytes", lambda first, n: [b"SET", b"%d" % first, b"x" * n], (100_000, 1_000_000, 20_000_000)),
    Shape("SADD of {n} members", _sadd, (100, 5_000, 200_000)),
    Shape("HSET of {n} fields", _hset, (100, 5_000, 200_000)),
    Shape("ZADD of {n} members", _zadd, (100, 5_000, 200_000)),
    Shape("RPUSH of {n} elements", _rpush, (100, 5_000, 200_000)),
    Shape("16 SADDs at once, of {n} members", _sadd, (500,), pipeline=16),
    Shape("16 MSETs at once, of {n} values", _mset, (500,), pipeline=16),
    Shape("MGET of {n} keys", lambda first, n: [b"MGET", *_names(first, n)], (100, 10_000, 200_000), _mset),
    Shape("EXISTS of {n} keys", lambda first, n: [b"EXISTS", *_names(first, n)], (10_000,), _mset),
    Shape("DEL of {n} keys", lambda first, n: [b"DEL", *_names(first, n)], (100, 10_000, 1_000_000), _mset),
    Shape("UNLINK of {n} keys", lambda first, n: [b"UNLINK", *_names(first, n)], (10_000,), _mset),
    Shape("HMGET of {n} fields", lambda first, n: [b"HMGET", b"hash:%d" % first, *_names(first, n)], (5_000,), _hset),
    Shape("HDEL of {n} fields", lambda first, n: [b"HDEL", b"hash:%d" % first, *_names(first, n)], (5_000,), _hset),
    Shape("SREM of {n} members", lambda first, n: [b"SREM", b"set:%d" % first, *_names(first, n)], (5_000,), _sadd),
    Shape(
        "SMISMEMBER of {n} members",
        lambda first, n: [b"SMISMEMBER", b"set:%d" % first, *_names(first, n)],
        (5_000,),
        _sadd,
    ),
    Shape("ZREM of {n} members", lambda first, n: [b"ZREM", b"zset:%d" % first, *_names(first, n)], (5_000,), _zadd),
    Shape("HGETALL of {n} fields", lambda first, n: [b"HGETALL", b"hash:%d" % first], (5_000,), _hset),
    Shape("SMEMBERS of {n} members", lambda first, n: [b"SMEMBERS", b"set:%d" % first], (5_000,), _sadd),
    Shape("LRANGE of {n} elements", lambda first, n: [b"LRANGE", b"list:%d" % first, b"0", b"-1"], (5_000,), _rpush),
    Shape(
        "ZRANGE of {n} members with scores",
        lambda first, n: [b"ZRANGE", b"zset:%d" % first, b"0", b"-1", b"WITHSCORES"],
        (5_000,),
        _zadd,
    ),
)

CROWDS = ((SHAPES[0], 1_000), (Shape("SADD of {n} members", _sadd, ()), 5_000))
"""The requests that background clients repeat while PING latency is measured."""


def _requests(shape: Shape, size: int, words_total: int) -> int:
    command = shape.words(0, size)
    words = max(len(command), 0 if shape.fill is None else len(shape.fill(0, size)))
    most = min(words_total // words, BYTES_TOTAL // len(encode_command(command))) // shape.pipeline
    return max(most, 1 if words > words_total else REQUESTS_MIN)


def measure_shape(server: BenchServer, shape: Shape, size: int, words_total: int) -> float:
    """Return the server's CPU milliseconds per request."""
    server.link.call("FLUSHALL")
    number = _requests(shape, size, words_total)
    firsts = [at * size for at in range(number * shape.pipeline)]
    if shape.fill is not None:
        for first in firsts:
            server.link.call(*shape.fill(first, size))
    requests = [
        encode_commands(shape.words(first, size) for first in firsts[at : at + shape.pipeline])
        for at in range(0, len(firsts), shape.pipeline)
    ]
    with Connection(HOST, server.port, CALL_TIMEOUT_MS) as connection:
        server.settle()
        before = cpu_time(server.primaries)
        for request in requests:
            replies = connection.exchange(request, shape.pipeline)
            assert not isinstance(replies[0], Exception), replies[0]
        return cpu_time(server.primaries).since(before).total_ns / len(requests) / 1e6


@contextmanager
def _crowd(server: BenchServer, request: bytes) -> Iterator[None]:
    """Run CROWD client threads that repeat a request without pausing."""
    stop = threading.Event()

    def repeat() -> None:
        with Connection(HOST, server.port, CALL_TIMEOUT_MS) as connection:
            while not stop.is_set():
                connection.exchange(request, 1)

    threads = [threading.Thread(target=repeat) for _ in range(CROWD)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def measure_wait(server: BenchServer, shape: Shape, size: int) -> float:
    """Return the median PING latency in milliseconds while other clients repeat a large request."""
    server.link.call("FLUSHALL")
    waits_s = []
    with Connection(HOST, server.port, CALL_TIMEOUT_MS) as pings, _crowd(server, encode_command(shape.words(0, size))):
        ends = time.perf_counter() + CROWD_S
        while (sent := time.perf_counter()) < ends:
            pings.call("PING")
            waits_s.append(time.perf_counter() - sent)
            time.sleep(PING_INTERVAL_S)
    return median(waits_s) * 1000


def measure_big_requests(site: Site, scale: Scale, repeats: Repeats) -> Section:
    section = Section("big", "Big requests", NOTES)
    of_shape = partial(measure_shape, words_total=scale.requests)
    tests: list[tuple[Figure, Callable[[BenchServer, Shape, int], float], Shape, int]] = []
    for shape in SHAPES:
        for size in shape.sizes:
            figure = Figure(shape.what.format(n=f"{size:,}"), "ms", ratio_max=CPU_RATIO_MAX)
            tests.append((figure, of_shape, shape, size))
    for shape, size in CROWDS:
        figure = Figure(f"PING beside {CROWD} x {shape.what.format(n=f'{size:,}')}", "ms", ratio_max=WAIT_RATIO_MAX)
        tests.append((figure, measure_wait, shape, size))
    section.figures = [figure for figure, *_ in tests]
    with site.pair(clustered=False) as servers:
        for repeat in range(repeats.count):
            for figure, measure, shape, size in tests:
                if not repeats.should_repeat(repeat):
                    return section
                for server in servers:
                    site.report(f"{figure.what}: {server.name}")
                    (figure.ours if server.name == OURS else figure.redis).append(measure(server, shape, size))
    return section
