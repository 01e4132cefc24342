"""Measure the server's CPU time for typical Lua scripts, and for one that calls a thousand commands."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import partial

from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.client.transport.connection import Connection

from ..measure import Repeats
from ..results import Figure, Section
from ..servers import CALL_TIMEOUT_MS, HOST, BenchServer, cpu_time
from ..site import Scale, Site, measure_in_turn

PIPELINES = {1: 1.2, 16: 2.0}
"""The target CPU ratio for each pipeline depth."""

INCREMENT = b"return redis.call('incr', KEYS[1])"

RELEASE = b"""
local token = redis.call('get', KEYS[1])
if not token or token ~= ARGV[1] then return 0 end
redis.call('del', KEYS[1])
return 1
"""
"""The release script of redis-py's lock. In this test the lock is not held."""

WINDOW = b"""
local now, window, limit = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
redis.call('zremrangebyscore', KEYS[1], '-inf', now - window)
local used = redis.call('zcard', KEYS[1])
local oldest = redis.call('zrange', KEYS[1], 0, 0, 'withscores')
if used >= limit then redis.call('zremrangebyrank', KEYS[1], 0, 0) end
redis.call('zadd', KEYS[1], now, ARGV[4])
redis.call('pexpire', KEYS[1], window)
return {used, oldest[2]}
"""
"""A sliding-window rate limiter, which makes six calls once the window is full."""

LOOP = b"for i = 1, 1000 do redis.call('incr', KEYS[1]) end"
FUNCTION = b"""#!lua name=bench
redis.register_function('increment', function(keys) return redis.call('incr', keys[1]) end)
"""

NOTES = (
    "Server CPU time per request on standalone servers. The target is 1.2 times redis-server's without "
    "pipelining, and 2 times at depth 16."
)


@dataclass(frozen=True, slots=True)
class Row:
    """A request (`words`) and the number of commands that its script calls."""

    what: str
    words: tuple[bytes, ...]
    calls: int = 1


def _sha(script: bytes) -> bytes:
    return hashlib.sha1(script, usedforsecurity=False).hexdigest().encode()


ROWS = (
    Row("EVAL with one call", (b"EVAL", INCREMENT, b"1", b"counter")),
    Row("EVALSHA with one call", (b"EVALSHA", _sha(INCREMENT), b"1", b"counter")),
    Row("FCALL with one call", (b"FCALL", b"increment", b"1", b"counter")),
    Row("redis-py's lock: release", (b"EVALSHA", _sha(RELEASE), b"1", b"lock", b"token")),
    Row("rate limiter with a sliding window", (b"EVALSHA", _sha(WINDOW), b"1", b"w", b"5", b"9", b"10", b"m"), 6),
    Row("EVALSHA with 1,000 calls", (b"EVALSHA", _sha(LOOP), b"1", b"counter"), 1000),
)


def measure_row(row: Row, pipeline: int, requests: int, server: BenchServer) -> float:
    """Return the server's CPU microseconds per request."""
    server.link.call("FUNCTION", "LOAD", "REPLACE", FUNCTION)
    for script in (INCREMENT, RELEASE, WINDOW, LOOP):
        server.link.call("SCRIPT", "LOAD", script)
    rounds = max(requests // pipeline // row.calls, 10)
    payload = encode_commands([row.words] * pipeline)
    with Connection(HOST, server.port, CALL_TIMEOUT_MS) as connection:
        server.settle()
        before = cpu_time(server.primaries)
        for _ in range(rounds):
            replies = connection.exchange(payload, pipeline)
            assert not isinstance(replies[0], Exception), replies[0]
        return cpu_time(server.primaries).since(before).total_ns / (rounds * pipeline) / 1e3


def measure_scripts(site: Site, scale: Scale, repeats: Repeats) -> Section:
    section = Section("scripts", "Scripts", NOTES)
    tests = [
        (Figure(f"{row.what}, -P {pipeline}", "µs", ratio_max=ratio_max), row, pipeline)
        for row in ROWS
        for pipeline, ratio_max in PIPELINES.items()
    ]
    section.figures = [figure for figure, *_ in tests]
    measures = [(figure, partial(measure_row, row, pipeline, scale.requests)) for figure, row, pipeline in tests]
    measure_in_turn(site, repeats, measures)
    return section
