"""Record the observable effects of write commands on a server.

Each command runs against the same small data set. The replication stream is read with PSYNC, as a replica reads it.
"""

import re
import shlex
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

import hiredis
from pyredis_cluster.client.transport.connection import Connection

STREAM_TIMEOUT_S = 60.0
MARK = b"mark"
MARK_EVENT = [b"pmessage", b"__*key*", b"__keyevent@0__:set", MARK]
MARK_OTHER_EVENTS = 3
"""The number of events before `MARK_EVENT` when the mark is overwritten."""
UNIX_MS = re.compile(rb"\d{13}")

DATA = """
SET s 10
SET volatile v PX 10000000
SET expired v PX 1
RPUSH l a b c
HSET h f 1 g x
SADD e a b 1
SADD single a
ZADD z 1 a 2 b
XADD x 1-1 f v
XADD x 2-1 f v
XADD x 3-1 g w
XGROUP CREATE x group 0
XREADGROUP GROUP group alice COUNT 2 STREAMS x >
PFADD p a b
DEBUG SLEEP 0.002
""".strip().splitlines()
"""Commands that create the data set. They never create the key `none`."""

_NO_KEY_SECOND = ("XGROUP", "XREADGROUP", "DEBUG")
KEYS = frozenset(line.split()[1] for line in DATA if not line.startswith(_NO_KEY_SECOND)) | {"none", "other"}


@dataclass(frozen=True)
class Case:
    """A write command and the key that is watched while it runs."""

    command: str
    watched: str

    def __str__(self) -> str:
        return f"{self.command} (WATCH {self.watched})"


@dataclass(frozen=True)
class Effect:
    """The observable effects of one write command.

    Attributes:
        changes: The increase in `rdb_changes_since_last_save`.
        stream: The commands propagated to replicas.
        events: The keyspace notifications, as (channel, message) pairs.
    """

    reply: object
    watch_failed: bool
    changes: int
    stream: tuple[tuple[bytes, ...], ...]
    events: tuple[tuple[bytes, ...], ...]


class Listener:
    """A connection that sends one request and then reads the messages that the server pushes."""

    def __init__(self, port: int, request: bytes) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), STREAM_TIMEOUT_S)
        self._file = self._socket.makefile("rb")
        self._socket.sendall(request)
        self._reader = hiredis.Reader()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()
        self._socket.close()

    def until(self, last: list[bytes]) -> list[list[bytes]]:
        """Read up to and including the message `last`, and return the messages before it."""
        found: list[list[bytes]] = []
        while True:
            while (item := self._reader.gets()) is not False:
                if item == last:
                    return found
                found.append(item)
            data = self._file.read1()
            assert data, "the server closed the connection"
            self._reader.feed(data)


class Replica(Listener):
    """A replication connection that discards the full sync's snapshot and reads the stream after it."""

    def __init__(self, port: int) -> None:
        super().__init__(port, b"PSYNC ? -1\r\n")
        answer = self._file.readline()
        assert answer.startswith(b"+FULLRESYNC"), answer
        while (header := self._file.readline()) == b"\n":
            pass  # The primary sends newlines as keepalives while it creates the snapshot.
        assert header.startswith(b"$"), header
        self._file.read(int(header[1:]))


def words(command: str) -> list[bytes]:
    """Split a command into arguments, applying shell quoting and backslash escapes."""
    return [word.encode("latin-1").decode("unicode_escape").encode("latin-1") for word in shlex.split(command)]


def effects(port: int, cases: Sequence[Case], more_data: Sequence[str] = ()) -> dict[Case, Effect]:
    """Run each case and return its effects. This deletes all data on the server."""
    commands = [[b"CONFIG", b"SET", b"notify-keyspace-events", b"KEAnmocSTIV"], [b"DEBUG", b"SET-ACTIVE-EXPIRE", b"0"]]
    for number, case in enumerate(cases):
        commands += [[b"FLUSHALL"], *map(words, [*DATA, *more_data]), [b"SET", MARK, b"%d" % number]]
        commands += [[b"WATCH", case.watched.encode()], [b"INFO", b"persistence"], words(case.command)]
        commands += [[b"INFO", b"persistence"], [b"MULTI"], [b"EXEC"]]
        commands.append([b"SET", MARK, b"end"])
    size = len(commands) // len(cases)
    found = {}
    subscriber = Listener(port, b"PSUBSCRIBE __*key*\r\n")
    with subscriber, Replica(port) as replica, Connection("127.0.0.1", port) as link:
        subscriber.until([b"psubscribe", b"__*key*", 1])
        replies = link.pipeline(commands, timeout_ms=STREAM_TIMEOUT_S * 1000)
        for number, case in enumerate(cases):
            before, reply, after, _, executed, _ = replies[(number + 1) * size - 4 : (number + 1) * size + 2]
            replica.until([b"SET", MARK, b"%d" % number])
            stream = replica.until([b"SET", MARK, b"end"])
            changes = _changes(after) - _changes(before)
            subscriber.until(MARK_EVENT)
            events = tuple((*words,) for _, _, *words in subscriber.until(MARK_EVENT)[:-MARK_OTHER_EVENTS])
            found[case] = Effect(_plain(reply), executed is None, changes, _plain_stream(stream), events)
    return found


def _changes(info: bytes) -> int:
    return int(info.split(b"rdb_changes_since_last_save:")[1].split(b"\r\n")[0])


def _plain(reply: Any) -> object:
    """Normalize a reply: convert errors to strings, mask timestamps and sort arrays, since sets are unordered."""
    if isinstance(reply, list):
        return tuple(sorted(map(_plain, reply), key=repr))
    if isinstance(reply, bytes):
        return UNIX_MS.sub(b"<time>", reply)
    return str(reply) if isinstance(reply, Exception) else reply


def _plain_stream(stream: list[list[bytes]]) -> tuple[tuple[bytes, ...], ...]:
    """Normalize a replication stream for comparison between servers.

    Mask timestamps, upper-case command names and drop SELECT and PING. Also drop the MULTI/EXEC that may wrap the
    deletion of an expired key together with the command that accessed it.
    """
    named = [(args[0].upper(), *(UNIX_MS.sub(b"<time>", arg) for arg in args[1:])) for args in stream]
    found = tuple(args for args in named if args[0] not in (b"SELECT", b"PING"))
    return found[1:-1] if found[:2] == ((b"MULTI",), (b"DEL", b"expired")) else found
