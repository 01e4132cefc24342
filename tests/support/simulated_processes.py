"""`Processes` in virtual time, for tests that start nodes one by one and mostly wait for timeouts."""

import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import wraps
from typing import Any

from pyredis_cluster.client.protocol.errors import TransportError

from tests.simulator.nodes.machine.disk import Directory, File
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World

from .processes import ServerHandle, as_in_redis, list_arguments, wait_until
from .simulated import Test, simulated


def in_virtual_time(test: Test) -> Test:
    """Like `simulated`, but the first argument is a `SimulatedProcesses`. `wait_until` and the tools work as usual."""

    @simulated(topology="standalone", shards=0)
    @wraps(test)
    def run(world: World, **arguments: Any) -> None:
        test(SimulatedProcesses(world), **arguments)

    return run


class SimulatedProcesses:
    """Starts nodes, each on its own machine."""

    def __init__(self, world: World) -> None:
        self.world = world
        world.network.buffer_bytes, world.network.reports_refusals = 1 << 16, True  # As on loopback.

    def node(self, **options: str) -> SimulatedServer:
        node = Node(self.world, f"n{len(self.world.nodes)}", *list_arguments(as_in_redis(options)))
        node.is_supervised = False
        node.install()
        server = SimulatedServer(self.world, node)
        server.start()
        return server


class SimulatedServer(ServerHandle):
    """A `ServerProcess` on a simulated machine. The names of files are relative to its data directory."""

    def __init__(self, world: World, node: Node) -> None:
        self.host, self.port = node.address.host, node.address.port
        self.arguments = node.arguments
        self.machine = node.machine
        self._world = world
        self._node = node

    def start(self) -> None:
        self._node.start()
        wait_until(self.is_responding, f"{self._node} answers")

    def is_responding(self) -> bool:
        return self._node.is_ready

    def kill(self, number: int = signal.SIGKILL) -> None:
        """Have the effect of a signal. For SIGTERM, that is the equivalent SHUTDOWN."""
        process = self._node.process
        if number == signal.SIGSTOP:
            process.freeze()
        elif number == signal.SIGCONT:
            process.thaw()
        elif number == signal.SIGTERM:
            with suppress(TransportError):
                self.call("SHUTDOWN", *self._node.data.config.shutdown_on_sigterm)
            wait_until(lambda: not process.is_alive, f"{self._node} has exited")
        else:
            process.terminate(number)

    def log(self) -> str:
        return "\n".join(line for line in self._world.timeline.lines if line.split()[1] == self._node.name)

    def read_files(self, pattern: str = "*") -> dict[str, bytes]:
        files = _list_files(self.machine.disk.find(DATA_DIRECTORY))
        return {name: bytes(file.data) for name, file in files if fnmatchcase(name, pattern)}

    def write_files(self, files: Mapping[str, bytes]) -> None:
        for name, data in files.items():
            self.machine.disk.open(f"{DATA_DIRECTORY}/{name}", os.O_CREAT).data[:] = data
        self.machine.disk.sync_all()

    def remove(self, *names: str) -> None:
        """Delete files or whole directories."""
        for name in names:
            self.machine.disk.remove(f"{DATA_DIRECTORY}/{name}")


def _list_files(directory: Directory, prefix: str = "") -> Iterator[tuple[str, File]]:
    for name, inode in directory.entries.items():
        yield from _list_files(inode, f"{prefix}{name}/") if isinstance(inode, Directory) else [(prefix + name, inode)]
