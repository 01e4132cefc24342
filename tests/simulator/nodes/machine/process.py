"""Machines, and the processes on them. A process is the `Host` of the code that runs in it."""

# The real calls have overloads and options that no node uses.
# mypy: disable-error-code="override, assignment"

import errno
import io
import os
import resource
import signal
import socket
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import count
from math import inf
from pathlib import PurePath
from random import Random
from typing import Any, NoReturn

from pyredis_cluster.node.host.system import Host

from .descriptors import Description, PipeReader, Poll, Poller, os_error
from .disk import Directory, Disk, File, OpenFile
from .event_loop import Stream
from .network import Address, DatagramSocket, Network, Socket, StreamSocket
from .scheduler import Scheduler, Thread, Waitable

UNIX_START_NS = 1_800_000_000 * 10**9
CALL_COST_NS = 2_000
"""The CPU time between two clock readings or system calls."""
QUANTUM_NS = 100_000
"""A process is preempted when its CPU time has taken it this far ahead of the others."""
DESCRIPTORS_MAX = 256
MEMORY_BYTES = 1 << 20

Name = str | PurePath


class Machine:
    """A computer with a disk, two clocks and a network interface. Faults change its public attributes."""

    def __init__(self, network: Network, name: str, ip: str, rng: Random, call_cost_ns: int = CALL_COST_NS) -> None:
        self.network = network
        self.name = name
        self.ip = ip
        self.rng = rng
        self.is_on = True
        self.power_cut_s = -inf
        self.call_cost_ns = call_cost_ns
        self.uptime_ns = rng.randrange(10**10, 10**15)
        self.clock_error_ns = 0
        self.used_memory_bytes = MEMORY_BYTES
        self.delay_s = self.loss_rate = self.lookup_s = 0.0
        self.can_start_threads = self.can_fork = self.can_resolve = True
        self.disk = Disk(Random(rng.random()), lambda: self.unix_ns(network.scheduler.now_ns) / 1e9)
        self.processes: dict[int, Process] = {}
        self.locks: dict[int, tuple[Process, Description]] = {}
        self.after_power_cut: list[Callable[[], None]] = []
        network.machines[ip] = network.machines[name] = self

    @property
    def lacks_memory(self) -> bool:
        return self.used_memory_bytes > MEMORY_BYTES

    def unix_ns(self, now_ns: int) -> int:
        return UNIX_START_NS + self.clock_error_ns + now_ns

    def cut_power(self) -> None:
        """End all processes without a word to their peers, and lose what was not synced."""
        self.is_on, self.power_cut_s = False, self.network.scheduler.now_s
        for process in [*self.processes.values()]:
            process.terminate(signal.SIGKILL)
        self.disk.root.lose_power(self.disk.rng, self.disk.page_bytes)
        for hook in self.after_power_cut:
            hook()


class _Queue(Waitable):
    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__()
        self._scheduler = scheduler
        self._items: deque[object] = deque()

    def put(self, item: object) -> None:
        self._items.append(item)
        self.notify()

    def get(self) -> object:
        self._scheduler.wait(self, lambda: self._items)
        return self._items.popleft()


class Process(Host, Waitable):
    """A process with its threads and descriptors.

    Attributes:
        wait_status: How it ended, as `waitpid` reports that, or None while it runs.
        children: Those that it has not reaped.
        before_output: If set, called before each send and each change to the disk. It may kill the process.
    """

    def __init__(self, machine: Machine) -> None:
        super().__init__()
        self.machine = machine
        self.scheduler = machine.network.scheduler
        self.pid = 100 + len(machine.processes)
        self.wait_status: int | None = None
        self.descriptors: dict[int, Description] = {}
        self.threads: list[Thread] = []
        self.children: dict[int, Process] = {}
        self.before_output: Callable[[], None] | None = None
        self._disk = machine.disk
        self._directory = "/"
        self._now_ns = 0
        self._frozen_threads: list[Thread] | None = None
        machine.processes[self.pid] = self

    # Scheduling

    @property
    def is_alive(self) -> bool:
        return self.wait_status is None

    def spawn(self, name: str, work: Callable[[], object]) -> Thread:
        self.threads.append(thread := Thread(self.scheduler, self, name, work))
        return thread

    def admit(self, thread: Thread) -> bool:
        if self._frozen_threads is not None:
            self._frozen_threads.append(thread)
            return False
        self.make_current()
        return self.wait_status is None

    def freeze(self) -> None:
        self._frozen_threads = self._frozen_threads or []

    def thaw(self) -> None:
        threads, self._frozen_threads = self._frozen_threads, None
        for thread in threads or ():
            thread.on_change(self)

    def terminate(self, wait_status: int) -> None:
        """End the process wherever its threads are. Its children live on."""
        if self.is_alive:
            self.wait_status = wait_status
            for fd in [*self.descriptors]:
                self.close(fd)
            self.notify()

    def spend_cpu(self) -> int:
        """Account for the work since the last call, and return this process's time."""
        now_ns = self.scheduler.now_ns
        own_ns = self._now_ns = (self._now_ns if self._now_ns > now_ns else now_ns) + self.machine.call_cost_ns
        if own_ns - now_ns > QUANTUM_NS:
            self.scheduler.sleep((own_ns - now_ns) / 1e9)
        return own_ns

    def begin_output(self) -> None:
        if self.before_output is not None:
            self.before_output()
            if not self.is_alive:
                self.scheduler.sleep(inf)
        self.spend_cpu()

    # Time and randomness

    def monotonic_ns(self) -> int:
        return self.machine.uptime_ns + self.spend_cpu()

    def unix_ns(self) -> int:
        return self.machine.unix_ns(max(self._now_ns, self.scheduler.now_ns))

    def sleep(self, seconds: float) -> None:
        self.scheduler.sleep(seconds)

    def random_bytes(self, size: int) -> bytes:
        return self.machine.rng.randbytes(size)

    # Descriptors

    def install(self, description: Description) -> int:
        """Return the lowest free descriptor, so that a stale one soon refers to something else."""
        fd = next(each for each in count(3) if each not in self.descriptors)
        if fd >= DESCRIPTORS_MAX:
            raise os_error(errno.EMFILE)
        self.descriptors[fd] = description
        description.references += 1
        return fd

    def describe(self, fd: int) -> Description:
        assert fd in self.descriptors, f"descriptor {fd} is not open"
        return self.descriptors[fd]

    def exhaust_descriptors(self, spare: int) -> list[int]:
        """Take all free descriptors but `spare`, and return them."""
        return [self.install(Description()) for _ in range(DESCRIPTORS_MAX - 3 - len(self.descriptors) - spare)]

    def _require_two_descriptors(self) -> None:
        if 3 + len(self.descriptors) + 2 > DESCRIPTORS_MAX:
            raise os_error(errno.EMFILE)

    def _wait_until_ready(self, fd: int) -> Description:
        description = self.describe(fd)
        if not self.scheduler.wait(description, description.events, inf if description.is_blocking else 0):
            raise os_error(errno.EAGAIN)
        return description

    def read(self, fd: int, size: int) -> bytes:
        return self._wait_until_ready(fd).read(size)

    def write(self, fd: int, data: bytes) -> int:
        self.begin_output()
        return self._wait_until_ready(fd).write(data)

    def close(self, fd: int) -> None:
        description = self.describe(fd)
        del self.descriptors[fd]
        description.references -= 1
        if not description.references:
            description.release()

    def dup(self, fd: int) -> int:
        return self.install(self.describe(fd))

    def pipe(self) -> tuple[int, int]:
        self._require_two_descriptors()
        reader = PipeReader(self.machine.network.buffer_bytes)
        return self.install(reader), self.install(reader.writer)

    def set_blocking(self, fd: int, is_blocking: bool) -> None:
        self.describe(fd).is_blocking = is_blocking

    def create_poller(self) -> Poller:
        return Poller(self)

    def create_poll(self) -> Poll:
        return Poll(self)

    # Sockets and names

    def create_socket(self, family: int, kind: int, protocol: int = 0) -> Socket:
        if family != socket.AF_INET:
            raise os_error(errno.EAFNOSUPPORT)
        return (StreamSocket if kind == socket.SOCK_STREAM else DatagramSocket)(self).install()

    def socketpair(self) -> tuple[StreamSocket, StreamSocket]:
        self._require_two_descriptors()
        first, second = StreamSocket(self).install(), StreamSocket(self).install()
        first.peer, second.peer = second, first
        return first, second

    def getaddrinfo(self, name: str, port: int, type: int, flags: int = 0) -> list[Any]:
        machine, found = self.machine, self.machine.network.machines.get(name)
        if found is None or found.name == name:
            if not flags & socket.AI_NUMERICHOST:
                self.sleep(machine.network.latency_s + machine.lookup_s)
            if found is None or flags & socket.AI_NUMERICHOST or not machine.can_resolve:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            name = found.ip
        return [(socket.AF_INET, type, 0, "", (name, port))]

    def read_refusals(self, sock: DatagramSocket, errors_max: int, quote_bytes: int) -> list[tuple[bytes, Address]]:
        found, sock.refusals = sock.refusals[:errors_max], sock.refusals[errors_max:]
        return [(quote[:quote_bytes], address) for quote, address in found]

    def read_backlog_limit(self) -> None:
        return None

    def wrap_stream(self, sock: StreamSocket) -> Stream:
        return Stream(sock)

    async def open_stream(self, address: Address) -> Stream:
        return await Stream(StreamSocket(self).install()).connect(address)

    # Files

    def _resolve(self, path: Name) -> str:
        return os.path.normpath(os.path.join(self._directory, path))

    def _find(self, file: Name | int) -> File | Directory:
        if not isinstance(file, int):
            return self._disk.find(self._resolve(file))
        description = self.describe(file)
        assert isinstance(description, OpenFile), f"descriptor {file} is not a file"
        return description.inode

    def _use_disk(self) -> Disk:
        self.begin_output()
        self._disk.maybe_fail()
        return self._disk

    def chdir(self, path: Name) -> None:
        self._find(path)
        self._directory = self._resolve(path)

    def getcwd(self) -> str:
        return self._directory

    def open(self, path: Name, flags: int, mode: int = 0) -> int:
        fd = self.install(file := OpenFile(self._use_disk(), self._resolve(path)))
        try:
            file.inode = self._disk.open(file.path, flags)
        except OSError:
            self.close(fd)
            raise
        return fd

    def open_reader(self, path: Name) -> io.BytesIO:
        file = self._find(fd := self.open(path, os.O_RDONLY))
        self.close(fd)
        assert isinstance(file, File)
        return io.BytesIO(file.data)

    def stat(self, file: Name | int) -> os.stat_result:
        return self._find(file).stat()

    def access(self, path: Name, mode: int) -> bool:
        return self.exists(path)

    def chmod(self, path: Name, mode: int) -> None:
        self._find(path)

    def truncate(self, file: Name | int, size: int) -> None:
        self._use_disk().truncate(self._find(file), size)

    def rename(self, source: Name, target: Name) -> None:
        self._use_disk().rename(self._resolve(source), self._resolve(target))

    def unlink(self, path: Name) -> None:
        self._use_disk().remove(self._resolve(path))

    def mkdir(self, path: Name, mode: int = 0) -> None:
        self._use_disk().mkdir(self._resolve(path))

    def rmtree(self, path: Name, ignore_errors: bool) -> None:
        with suppress(OSError if ignore_errors else FileNotFoundError):
            self.unlink(path)

    def glob(self, pattern: str, *, include_hidden: bool = True) -> list[str]:
        directory, base = self._disk.split(self._resolve(pattern))
        return [pattern.removesuffix(base) + name for name in directory.entries if fnmatchcase(name, base)]

    def flock(self, fd: int, operation: int) -> None:
        """Lock a file until this process ends or closes it. No child inherits the lock."""
        own, number = (self, self.describe(fd)), self._find(fd).number
        holder, description = self.machine.locks.get(number, own)
        if holder is not self and holder.is_alive and description in holder.descriptors.values():
            raise os_error(errno.EAGAIN)
        self.machine.locks[number] = own

    lockf = flock

    def pwrite(self, fd: int, data: bytes, position: int) -> int:
        self.begin_output()
        file = self.describe(fd)
        assert isinstance(file, OpenFile)
        return file.write_at(data, position)

    def sync_file(self, fd: int) -> None:
        self.begin_output()
        finish = self._find(fd).prepare_sync()
        self.sleep(self._disk.sync_s * self._disk.rng.random())
        self._disk.maybe_fail()
        finish()

    sync_data = sync_file

    # Threads and processes

    def getpid(self) -> int:
        return self.pid

    def kill(self, pid: int, number: int) -> None:
        self.children[pid].terminate(number)

    def waitpid(self, pid: int, options: int) -> tuple[int, int | None]:
        child = self.children.pop(pid)
        self.scheduler.wait(child, lambda: not child.is_alive)
        return pid, child.wait_status

    def exit(self, status: int) -> NoReturn:
        self.terminate(status << 8)
        while True:
            self.sleep(inf)

    def create_queue(self) -> _Queue:
        return _Queue(self.scheduler)

    def start_thread(self, name: str, work: Callable[[], object]) -> Thread:
        if not self.machine.can_start_threads:
            raise RuntimeError("can't start new thread")
        return self.spawn(name, work)

    def fork(self, content: Iterable[bytes], main: Callable[[Iterable[bytes]], int], keep: set[int]) -> int:
        """Encode the content at once, in place of copying the memory. The child then takes its time to write it."""
        if not self.machine.can_fork:
            raise os_error(errno.ENOMEM)
        chunks, duration_s = [*content], self.machine.rng.choice([0.002, 0.02, 0.2])
        child = Process(self.machine)
        child._directory, self.children[child.pid] = self._directory, child
        child.descriptors = {fd: each for fd, each in self.descriptors.items() if fd in keep}
        for description in child.descriptors.values():
            description.references += 1

        def produce() -> Iterable[bytes]:
            for chunk in chunks:
                child.sleep(duration_s / len(chunks))
                yield chunk

        child.spawn("main", lambda: child.exit(main(produce())))
        return child.pid

    # Resource usage

    def getrusage(self, who: int = 0) -> resource.struct_rusage:
        return resource.struct_rusage((0,) * 16)

    read_thread_usage = getrusage

    def resident_bytes(self) -> int:
        return self.machine.used_memory_bytes

    private_bytes = private_dirty_bytes = resident_bytes
