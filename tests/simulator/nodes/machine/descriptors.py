"""What all descriptors have in common, and pipes and pollers."""

import errno
import os
from math import ceil, inf
from select import POLLERR, POLLHUP, POLLIN, POLLOUT
from typing import TYPE_CHECKING, Any

from pyredis_cluster.node.host.platform import NO_EVENTS

from .scheduler import Waitable

if TYPE_CHECKING:
    from .process import Process


def os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class Description(Waitable):
    """An open file description, to which several descriptors may refer."""

    references = 0
    is_blocking = True

    def events(self) -> int:
        """Return the poll events that are ready."""
        return POLLIN | POLLOUT

    def read(self, size: int) -> bytes:
        raise AssertionError(f"a {type(self).__name__} cannot be read")

    def write(self, data: bytes) -> int:
        raise AssertionError(f"a {type(self).__name__} cannot be written")

    def release(self) -> None:
        """Handle the closing of the last descriptor."""


class PipeReader(Description):
    def __init__(self, capacity_bytes: int) -> None:
        super().__init__()
        self.capacity_bytes = capacity_bytes
        self.buffer = bytearray()
        self.writer = PipeWriter(self)

    def events(self) -> int:
        return (POLLIN if self.buffer else 0) | (0 if self.writer.references else POLLHUP)

    def read(self, size: int) -> bytes:
        data = bytes(self.buffer[:size])
        del self.buffer[:size]
        self.writer.notify()
        return data

    def release(self) -> None:
        self.writer.notify()


class PipeWriter(Description):
    def __init__(self, reader: PipeReader) -> None:
        super().__init__()
        self._reader = reader

    def events(self) -> int:
        reader = self._reader
        return POLLERR if not reader.references else POLLOUT if len(reader.buffer) < reader.capacity_bytes else 0

    def write(self, data: bytes) -> int:
        reader = self._reader
        if not reader.references:
            raise os_error(errno.EPIPE)
        data = data[: reader.capacity_bytes]
        reader.buffer += data
        reader.notify()
        return len(data)

    def release(self) -> None:
        self._reader.notify()


class Poll(Waitable):
    """`select.poll`."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self._process = process
        self._registered: dict[int, tuple[Description, int]] = {}

    def register(self, file: Any, events: int) -> None:
        fd = file if isinstance(file, int) else file.fileno()
        self._registered[fd] = self._process.describe(fd), events | POLLERR | POLLHUP

    modify = register

    def unregister(self, fd: int) -> None:
        del self._registered[fd]

    def on_change(self, source: Description) -> None:
        if self._find_ready():
            self.notify()

    def _find_ready(self) -> list[tuple[int, int]]:
        return [(fd, found) for fd, (each, wanted) in self._registered.items() if (found := each.events() & wanted)]

    def poll(self, timeout_ms: float | None) -> list[tuple[int, int]]:
        self._process.spend_cpu()
        if timeout_ms != 0:
            for description, _ in self._registered.values():
                description.watchers[self] = None
            self._process.scheduler.wait(self, self._find_ready, inf if timeout_ms is None else ceil(timeout_ms) / 1000)
            for description, _ in self._registered.values():
                del description.watchers[self]
        return self._find_ready()


class Poller(Description):
    """`select.epoll`."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self.fd = process.install(self)
        self.closed = False
        self._process = process
        self._registered: dict[Description, tuple[int, int]] = {}
        self._changed: dict[Description, None] = {}

    def fileno(self) -> int:
        return self.fd

    def register(self, fd: int, events: int) -> None:
        description = self._process.describe(fd)
        self._registered[description] = fd, events | POLLERR | POLLHUP
        description.watchers[self] = None
        self.on_change(description)

    modify = register

    def unregister(self, fd: int) -> None:
        description = self._process.describe(fd)
        del self._registered[description], description.watchers[self]
        self._changed.pop(description, None)

    def on_change(self, source: Description) -> None:
        if source.events() & self._registered[source][1]:
            self._changed[source] = None
            self.notify()

    def events(self) -> int:
        for each in [*self._changed]:
            if not each.references or not each.events() & self._registered[each][1]:
                del self._changed[each]
        return POLLIN if self._changed else 0

    def poll(self, timeout_s: float, events_max: int) -> list[tuple[int, int]]:
        process, ready = self._process, []
        process.spend_cpu()
        if process.scheduler.wait(self, self.events, timeout_s):
            for each in [*self._changed][:events_max]:
                fd, wanted = self._registered[each]
                ready.append((fd, each.events() & wanted))
                del self._changed[each]
                if not wanted & NO_EVENTS:  # Level-triggered descriptors take turns.
                    self._changed[each] = None
        return ready

    def close(self) -> None:
        self.closed = True
        self._process.close(self.fd)
