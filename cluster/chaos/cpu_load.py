"""Background CPU load: one redis-benchmark process per shard.

A process exits when its node dies. `refresh` restarts it against the new primary.
"""

import shutil
import subprocess

from ..admin.topology import Topology
from ..errors import OperatorError
from .workloads import find_tags

PROGRAM = "redis-benchmark"
CLIENTS = 16
PIPELINE = 64
KEYS = 10_000
REQUESTS = 2_000_000_000
STOP_TIMEOUT_S = 10.0


class CpuLoad:
    """A context manager for the processes. None runs before the first `refresh`."""

    def __init__(self) -> None:
        found = shutil.which(PROGRAM)
        if found is None:
            raise OperatorError(f"{PROGRAM} is not installed")
        self._program = found
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> CpuLoad:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.stop()

    def refresh(self, topology: Topology) -> None:
        """Keep exactly one redis-benchmark running for each primary with slots."""
        wanted = {str(member.address): member for member in topology.primaries if member.myself.slot_count}
        for address, process in list(self._running.items()):
            if address not in wanted or process.poll() is not None:
                self._end(process)
                del self._running[address]
        for address, member in wanted.items():
            if address in self._running:
                continue
            (tag,) = find_tags({address: member.myself.slots}, 1)[address]
            command = [self._program, "-h", member.address.host, "-p", str(member.address.port), "-q"]
            access = member.connection.access
            if access.password is not None:
                command += ["--user", access.username, "-a", access.password]
            if access.tls is not None:
                command += access.tls.arguments
            command += ["-c", str(CLIENTS), "-P", str(PIPELINE), "-n", str(REQUESTS), "-r", str(KEYS)]
            command += ["SET", f"cpu:{{{tag}}}:__rand_int__", "value", "EX", "600"]
            self._running[address] = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def stop(self) -> None:
        """Kill all processes."""
        for process in self._running.values():
            self._end(process)
        self._running.clear()

    @staticmethod
    def _end(process: subprocess.Popen[bytes]) -> None:
        if process.poll() is None:
            process.kill()
        process.wait(STOP_TIMEOUT_S)
