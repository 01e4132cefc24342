"""A C client whose connections each wait for their reply, and a slow disk. Both are compiled on demand.

A Python client would take more CPU time than the servers, with which it shares the cores.
"""

import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.errors import OperatorError

from ..servers import Server

KEYS = 10_000
VALUE = b"v" * 100
ROUND_MS = 1000
FSYNC_DELAY_MS = 2
_SOURCES = Path(__file__).parent


class Group(NamedTuple):
    """Connections that each keep one pipeline of `depth` commands in flight. No SET has the key of a GET."""

    command: bytes
    connections: int
    depth: int = 1


class Load(NamedTuple):
    """One group's result in one round.

    Attributes:
        p50_ms: Like `p99_ms`, the latency of a whole pipeline.
        cpu_us: The time of all the servers, per command of any group.
    """

    commands_per_s: float
    p50_ms: float
    p99_ms: float
    cpu_us: float


class Client:
    """The compiled programs in a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        library = directory / "slow_disk.so"
        subprocess.run(["gcc", "-O2", "-o", directory / "client", _SOURCES / "client.c"], check=True)
        options = ["-shared", "-fPIC", f"-DDELAY_US={FSYNC_DELAY_MS * 1000}"]
        subprocess.run(["gcc", *options, "-o", library, _SOURCES / "slow_disk.c"], check=True)
        self.slow_disk = ["env", f"LD_PRELOAD={library}"]
        """Precedes a server's command line."""

    def run(self, servers: Sequence[Server], groups: Sequence[Group], *, waits: bool) -> Load:
        """Send a round to the first server, and return the first group's result. With `waits`, WAIT follows writes."""
        command = [self._directory / "client", str(servers[0].port), str(ROUND_MS)]
        for number, group in enumerate(groups):
            requests, reply = _encode(group, waits=waits)
            (requests_path := self._directory / f"requests-{number}").write_bytes(b"".join(requests))
            (reply_path := self._directory / f"reply-{number}").write_bytes(reply)
            command += [str(group.connections), str(len(requests[0])), requests_path, reply_path]
        before_ns = sum(each.cpu_ns() for each in servers)
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        cpu_ns = sum(each.cpu_ns() for each in servers) - before_ns
        if done.returncode:
            raise OperatorError(done.stderr)
        results = [[*map(float, line.split())] for line in done.stdout.splitlines()]
        rates = [result[0] * group.depth for result, group in zip(results, groups, strict=True)]
        return Load(rates[0], *results[0][1:], cpu_ns / (sum(rates) * ROUND_MS))


@contextmanager
def compile_client() -> Iterator[Client]:
    with tempfile.TemporaryDirectory(prefix="pyredis-bench-") as directory:
        yield Client(Path(directory))


def add_read_keys(server: Server) -> None:
    server.link.pipeline([("SET", _key(b"GET", number), VALUE) for number in range(KEYS)])


def _key(command: bytes, number: int) -> bytes:
    return b"%b:%05d" % (command, number)


def _encode(group: Group, *, waits: bool) -> tuple[list[bytes], bytes]:
    """Return pipelines of equal size, and the reply to each."""
    rng, command, is_write = Random(0), group.command, group.command == b"SET"
    arguments, reply = ([VALUE], b"+OK\r\n") if is_write else ([], b"$%d\r\n%b\r\n" % (len(VALUE), VALUE))
    last = [[b"WAIT", b"1", b"0"]] * (waits and is_write)
    pipelines = (
        [[command, _key(command, rng.randrange(KEYS)), *arguments] for _ in range(group.depth)]
        for _ in range(KEYS // group.depth)
    )
    return [encode_commands(each + last) for each in pipelines], reply * group.depth + b":1\r\n" * len(last)
