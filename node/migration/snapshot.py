"""A point-in-time snapshot of some slots, encoded as the commands that recreate their keys.

Commands rather than RDB, because the target can apply them in small steps and pass them on to its replicas and AOF
unchanged. A small snapshot is taken at once. A large one is written by a forked child.
"""

from __future__ import annotations

import os
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from pyredis_cluster.client.protocol.resp import encode_command

from ..datatypes.rewrite import rewrite_key
from ..files import write_all
from ..journal.optional import unwrap_optional
from ..keyspace.database import Database
from ..persistence.fork import Child, Report

if TYPE_CHECKING:
    from ..networking.reactor import Reactor
    from ..persistence.snapshots import Persistence

BATCH_BYTES = 64 * 1024
"""A batch is complete once it has this size. Only a single large element makes it much larger."""

MSET_MAX_KEYS = 64
MSET_VALUE_MAX_BYTES = 1024

INLINE_MAX_BYTES = 256 * 1024
INLINE_MAX_ARGUMENTS = 2048
"""Up to these limits, encoding a snapshot takes about as long as forking would."""

_FRAME_HEADER = struct.Struct("<QII")
"""Precedes each batch in the child's pipe: its bytes, commands and keys."""

_Step = tuple[list[bytes], int]
"""A command, and the number of keys that it creates."""


@dataclass(slots=True)
class Batch:
    """Encoded commands for the target, which sends one reply for each."""

    data: bytearray = field(default_factory=bytearray)
    commands: int = 0
    keys: int = 0

    def add(self, command: bytes, keys: int = 0) -> None:
        self.data += command
        self.commands += 1
        self.keys += keys


def _steps(databases: Sequence[Database], slots: Sequence[int]) -> Iterator[_Step]:
    selected = 0
    for database in filter(None, databases):
        for keys in filter(None, map(database.keys_in_slot, slots)):
            if selected != database.index:
                selected = database.index
                yield [b"SELECT", b"%d" % selected], 0
            yield from _slot_steps(database, keys)


def _slot_steps(database: Database, keys: Iterable[bytes]) -> Iterator[_Step]:
    pairs: list[bytes] = []
    for key in keys:
        value, expiry_ms = database.get_raw(key), database.expiry_ms(key)
        if type(value) is bytes and expiry_ms is None and len(value) <= MSET_VALUE_MAX_BYTES:
            pairs += (key, value)
            if len(pairs) == 2 * MSET_MAX_KEYS:
                yield [b"MSET", *pairs], MSET_MAX_KEYS
                pairs = []
        else:
            for index, args in enumerate(rewrite_key(key, value, expiry_ms)):
                yield unwrap_optional(args), int(index == 0)
    if pairs:
        yield [b"MSET", *pairs], len(pairs) // 2


def take_small_snapshot(databases: Sequence[Database], slots: Sequence[int]) -> Batch | None:
    """Return the whole snapshot, or None if it is too large to take without forking. Takes bounded time."""
    batch, arguments = Batch(), 0
    for args, keys in _steps(databases, slots):
        arguments += len(args)
        if arguments > INLINE_MAX_ARGUMENTS or len(batch.data) + sum(map(len, args)) > INLINE_MAX_BYTES:
            return None
        batch.add(encode_command(args), keys)
    return batch


def _frames(steps: Iterable[_Step]) -> Iterator[bytes]:
    def frame(batch: Batch) -> bytes:
        return _FRAME_HEADER.pack(len(batch.data), batch.commands, batch.keys) + batch.data

    batch = Batch()
    for args, keys in steps:
        batch.add(encode_command(args), keys)
        if len(batch.data) >= BATCH_BYTES:
            yield frame(batch)
            batch = Batch()
    if batch.commands:
        yield frame(batch)


class ForkedSnapshot:
    """A snapshot that a forked child writes to a pipe.

    The pipe is read only while no batch is waiting to be popped, so a slow target blocks the child.

    Args:
        on_progress: Called when a batch is available, or the snapshot has finished or failed.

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
        self._batches: deque[Batch] = deque()
        self._is_reading = False
        self._fd, write_fd = os.pipe()

        def write(report: Report) -> None:
            write_all(write_fd, _frames(_steps(databases, slots)))

        try:
            self._child: Child | None = persistence.fork_concurrently(
                "pyredis-slot-migration", write, self._on_child_exit, write_fd
            )
        except OSError:
            os.close(self._fd)
            raise
        finally:
            os.close(write_fd)
        os.set_blocking(self._fd, False)
        self._set_reading(True)

    @property
    def is_finished(self) -> bool:
        """Whether the child succeeded and every batch has been popped."""
        return self._child is None and self._fd < 0 and not self._batches and self.error is None

    def pop(self) -> Batch | None:
        """Return the next batch, or None if there is none at the moment."""
        batch = self._batches.popleft() if self._batches else None
        self._set_reading(self._fd >= 0 and not self._batches)
        return batch

    def close(self) -> None:
        """Kill the child if it is still running. `on_progress` is not called again."""
        self._on_progress = lambda: None
        if self._child is not None:
            self._child.kill()
        self._close_pipe()

    def on_readable(self) -> None:
        try:
            data = os.read(self._fd, BATCH_BYTES)
        except BlockingIOError:
            return
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _FRAME_HEADER.size:
            size, commands, keys = _FRAME_HEADER.unpack_from(buffer)
            end = _FRAME_HEADER.size + size
            if len(buffer) < end:
                break
            self._batches.append(Batch(buffer[_FRAME_HEADER.size : end], commands, keys))
            del buffer[:end]
        if not data:
            self._close_pipe()
        elif self._batches:
            self._set_reading(False)
        self._on_progress()

    def on_writable(self) -> None:
        return None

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
            os.close(self._fd)
            self._fd = -1
