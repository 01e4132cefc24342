"""MONITOR and SLOWLOG show the same output as redis-server for the same commands."""

import contextlib
import re
import socket
from typing import Any

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import Processes, ServerProcess

SESSION = (
    ("SET", "k", 'a "quoted"\\ line\n\x00\x7f\xff'),
    ("get", "k"),
    ("LPUSH", "k", "wrong type"),
    ("HSET", "h", "f"),
    ("NOSUCH", "command"),
    ("MULTI",),
    ("INCR", "n"),
    ("INCR", "k"),
    ("EXEC",),
    ("MULTI",),
    ("GET",),
    ("EXEC",),
    ("EVAL", "redis.call('set', KEYS[1], ARGV[1]) return redis.pcall('nosuch')", "1", "n", "2"),
    ("SADD", "s", *map(str, range(40))),
    ("SET", "long", "x" * 200),
    ("AUTH", "default", "secret"),
    ("HELLO", "2", "AUTH", "default", "secret"),
    ("CONFIG", "SET", "masterauth", "secret", "hz", "11"),
    ("CLIENT", "SETNAME", "me"),
    ("SELECT", "3"),
    ("RPUSH", "list", "x"),
    ("BLPOP", "list", "0"),
    ("SPOP", "s", "100"),
    ("GETEX", "long", "EX", "10"),
    ("DBSIZE",),
)

CHANGING = re.compile(r"^\+[\d.]+ \[(\d+) (lua|127\.0\.0\.1)[:\d]*\]")
"""Matches the prefix of a MONITOR line, whose timestamp and client port vary between runs."""


def played(server: ServerProcess) -> tuple[list[str], list[tuple[list[bytes], bytes]]]:
    """Run `SESSION` and return the normalized MONITOR lines and the slow log's (command, client name) pairs."""
    server.call("CONFIG", "SET", "slowlog-log-slower-than", "0", "slowlog-max-len", "1000")
    with socket.create_connection(("127.0.0.1", server.port)) as monitor, monitor.makefile("rb") as lines:
        monitor.sendall(b"MONITOR\r\n")
        assert lines.readline() == b"+OK\r\n"
        with Connection("127.0.0.1", server.port) as client:
            client.call("SLOWLOG", "RESET")
            for words in SESSION:
                _call(client, [word.encode("latin-1") for word in words])
            client.call("PING", "the end")
            entries: list[Any] = client.call("SLOWLOG", "GET", "-1")
        shown = []
        while b"the end" not in (line := lines.readline()):
            shown.append(CHANGING.sub(r"[\1 \2]", line.decode().strip()))
    return shown, [(entry[3], entry[5]) for entry in reversed(entries)]


def _call(client: Connection, words: list[bytes]) -> None:
    with contextlib.suppress(ResponseError):
        client.call(*words)


def test_monitor_and_slowlog_match_redis_server(processes: Processes) -> None:
    ours, theirs = played(processes.node()), played(processes.redis_8())
    assert ours[0] == theirs[0]
    assert ours[1] == theirs[1]
