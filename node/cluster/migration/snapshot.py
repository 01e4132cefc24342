"""A point-in-time snapshot of some slots, encoded as the commands that recreate their keys.

Small keys go in batches and large ones in pieces, so the target applies the snapshot in short steps. A small snapshot
is taken at once. A large one is written by a forked child.
"""

import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from pyredis_cluster.client.protocol.resp import encode_command

from ...host.files import write_all
from ...host.system import HOST
from ...networking.reactor import Handler, Reactor
from ...persistence.fork import Child
from ...persistence.rdb.batch import Step, encode_batches
from ...persistence.rdb.reader import Entry
from ...persistence.snapshots import Persistence
from ...storage.journal.optional import unwrap_optional
from ...storage.keyspace.database import Database
from ...storage.types.base import Commands
from ...storage.types.rewrite import rewrite_key

PIPELINE_BYTES = 64 * 1024
"""A pipeline is complete once it has this size. Only a single large element makes it much larger."""

INLINE_MAX_BYTES = 128 * 1024
INLINE_MAX_ARGUMENTS = 2048
"""Up to these limits, encoding a snapshot takes about as long as forking would."""

_FRAME_HEADER = struct.Struct("<QII")
"""Precedes each pipeline in the child's pipe: its bytes, commands and keys."""


@dataclass(slots=True)
class Pipeline:
    """Encoded commands for the target, which sends one reply for each."""

    data: bytearray = field(default_factory=bytearray)
    commands: int = 0
    keys: int = 0

    def add(self, command: bytes, keys: int = 0) -> None:
        self.data += command
        self.commands += 1
        self.keys += keys


def _steps(databases: Sequence[Database], slots: Sequence[int]) -> Iterator[Step]:
    for database in filter(None, databases):
        if any(map(database.keys_in_slot, slots)):
            if database.index:
                yield [b"SELECT", b"%d" % database.index], 0
            yield from encode_batches(_entries(database, slots), _rewrite)


def _entries(database: Database, slots: Sequence[int]) -> Iterator[Entry]:
    mappings = map(database.slots.__getitem__, slots) if database.pinned_slot is None else database.slots
    index, get_expiry_ms = database.index, database.expires.get
    for keys in filter(None, mappings):
        for key, value in keys.items():
            yield index, key, value, get_expiry_ms(key)


def _rewrite(entry: Entry) -> Commands:
    return map(unwrap_optional, rewrite_key(*entry[1:]))


def take_small_snapshot(databases: Sequence[Database], slots: Sequence[int], *, scale: int = 1) -> Pipeline | None:
    """Return the whole snapshot, or None if it exceeds `scale` times the inline limits. Takes bounded time."""
    pipeline, arguments = Pipeline(), 0
    max_arguments, max_bytes = scale * INLINE_MAX_ARGUMENTS, scale * INLINE_MAX_BYTES
    for args, keys in _steps(databases, slots):
        arguments += len(args) + keys
        if arguments > max_arguments or len(pipeline.data) + sum(map(len, args)) > max_bytes:
            return None
        pipeline.add(encode_command(args), keys)
    return pipeline


def _frames(steps: Iterable[Step]) -> Iterator[bytes]:
    def frame(pipeline: Pipeline) -> bytes:
        return _FRAME_HEADER.pack(len(pipeline.data), pipeline.commands, pipeline.keys) + pipeline.data

    pipeline = Pipeline()
    for args, keys in steps:
        pipeline.add(encode_command(args), keys)
        if len(pipeline.data) >= PIPELINE_BYTES:
            yield frame(pipeline)
            pipeline = Pipeline()
    if pipeline.commands:
        yield frame(pipeline)


class ForkedSnapshot(Handler):
    """A snapshot that a forked child writes to a pipe.

    The pipe is read only while no pipeline is waiting to be popped, so a slow target blocks the child.

    Args:
        on_progress: Called when a pipeline is available, or the snapshot has finished or failed.

    Raises:
        OSError: If the child cannot be started.
    """

    def __init__(
        self,
        reactor: Reactor,
        persistence: Persistence,
        databases: Sequence[Database],
        slots: Sequence[int],
        on_progress: Callable[[], None],
    ) -> None:
        self.error: str | None = None
        self._reactor = reactor
        self._on_progress = on_progress
        self._buffer = bytearray()
        self.pipelines: deque[Pipeline] = deque()
        self._is_reading = False
        self._fd, write_fd = HOST.pipe()
        try:
            self._child: Child | None = persistence.fork_concurrently(
                "pyredis-slot-migration",
                lambda _: _frames(_steps(databases, slots)),
                partial(write_all, write_fd),
                self._on_child_exit,
                write_fd,
            )
        except OSError:
            HOST.close(self._fd)
            raise
        finally:
            HOST.close(write_fd)
        HOST.set_blocking(self._fd, False)
        self._set_reading(True)

    @property
    def is_finished(self) -> bool:
        """Whether the child succeeded and every pipeline has been popped."""
        return self._child is None and self._fd < 0 and not self.pipelines and self.error is None

    def pop(self) -> Pipeline | None:
        """Return the next pipeline, or None if there is none at the moment."""
        pipeline = self.pipelines.popleft() if self.pipelines else None
        self._set_reading(self._fd >= 0 and not self.pipelines)
        return pipeline

    def close(self) -> None:
        """Kill the child if it is still running. `on_progress` is not called again."""
        self._on_progress = lambda: None
        if self._child is not None:
            self._child.kill()
        self._close_pipe()

    def on_readable(self) -> None:
        try:
            data = HOST.read(self._fd, PIPELINE_BYTES)
        except BlockingIOError:
            return
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _FRAME_HEADER.size:
            size, commands, keys = _FRAME_HEADER.unpack_from(buffer)
            end = _FRAME_HEADER.size + size
            if len(buffer) < end:
                break
            self.pipelines.append(Pipeline(buffer[_FRAME_HEADER.size : end], commands, keys))
            del buffer[:end]
        if not data:
            self._close_pipe()
        elif self.pipelines:
            self._set_reading(False)
        self._on_progress()

    def on_fault(self) -> None:
        self.error = "internal error, see the log"
        self._close_pipe()
        self._on_progress()

    def _on_child_exit(self, child: Child) -> None:
        self._child = None
        self.error = self.error or child.error
        self._on_progress()

    def _set_reading(self, is_reading: bool) -> None:
        if is_reading and not self._is_reading:
            self._reactor.add(self._fd, self)
        elif self._is_reading and not is_reading:
            self._reactor.remove(self._fd)
        self._is_reading = is_reading

    def _close_pipe(self) -> None:
        if self._fd >= 0:
            self._set_reading(False)
            HOST.close(self._fd)
            self._fd = -1
