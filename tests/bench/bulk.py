"""Time the operations that move a whole data set: restarts, full syncs, slot migration and imports."""

import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot
from pyredis_cluster.resharding.migrate_slots import list_jobs, start_job

from .servers import DEFAULT_USER, HOST, Programs, Server, run_server

TIMEOUT_S = 600.0
_POLL_S = 0.005
_MOVED_SLOTS = range(SLOT_COUNT // 2)
_PIPELINE_COMMANDS = 500
_CAPACITY_PIPELINES = 1000
_SYNC_AT_ONCE = {"repl-diskless-sync-delay": "0"}

_CACHE = """
for n = 1, ARGV[1] do
    local text = redis.sha1hex(n)
    if n % 4 == 0 then redis.call('HSET', 'user:' .. n, 'id', n, 'name', text:sub(30), 'age', n % 90, 'plan', 'free')
    else redis.call('SET', 'key:' .. n, text .. redis.sha1hex(text):sub(21), 'EX', 86400 + n % 3600) end
end"""
_ALL_TYPES = """
for n = 1, ARGV[1] do
    local key, text = 'key:' .. n, redis.sha1hex(n)
    local commands = {
        {'SET', key, text}, {'HSET', key, 'id', n, 'name', text}, {'RPUSH', key, n, text}, {'SADD', key, n, text},
        {'ZADD', key, n, text}, {'XADD', key, '*', 'name', text},
    }
    redis.call(unpack(commands[n % #commands + 1]))
    redis.call('ZADD', '{b}large', n, key) -- Its slot is one of those that move.
end"""


class DataSet(NamedTuple):
    """A script that creates about `keys` keys."""

    script: str
    keys: int


DATA_SETS = {
    "1 million strings with a TTL and hashes": DataSet(_CACHE, 1_000_000),
    "4 million strings with a TTL and hashes": DataSet(_CACHE, 4_000_000),
    "1 million keys of all types, and a sorted set of a million": DataSet(_ALL_TYPES, 1_000_000),
}

_Rows = Iterator[tuple[str, float]]


def measure_bulk(programs: Programs, ours: str, origin: str, data_set: DataSet) -> dict[str, dict[str, float]]:
    """Return each row's result by server. The server named `origin` creates the data, and is the source of `import`."""
    results: dict[str, dict[str, float]] = defaultdict(dict)
    with run_server(programs[origin], _SYNC_AT_ONCE) as source:
        source.link.call("EVAL", data_set.script, 0, data_set.keys, timeout_ms=TIMEOUT_S * 1000)
        source.link.call("SAVE")
        file = Path(source.process.cwd(), "dump.rdb")
        for name, program in programs.items():
            rows = [*_measure_restarts(program, file, source.link.call("DBSIZE")), *_measure_full_sync(program, file)]
            rows += _measure_migration(program, file, under_load=name == ours)
            rows.append(("`reshard` half the slots, with replicas, s", _time_reshard(program, file, {})))
            if name == ours:
                rows.append(("The same in sync mode, s", _time_reshard(program, file, {"cluster-durability": "sync"})))
                with _run_cluster(program, 0, {}) as (target, _):
                    rows.append(("`import` a server, s", _time_command(target, "import", source.link.address)))
            for label, value in rows:
                results[label][name] = value
    return results


def _measure_restarts(program: Sequence[str], file: Path, keys: int) -> _Rows:
    with tempfile.TemporaryDirectory(prefix="pyredis-bench-") as directory:
        directives = {"dir": directory, "cluster-enabled": "yes", "aof-use-rdb-preamble": "no"}
        with run_server(program, directives) as node:
            node.link.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
            node.link.call("CLUSTER", "SAVECONFIG")
        Path(directory, file.name).symlink_to(file)
        started = time.monotonic()
        with run_server(program, directives) as node:
            yield "Restart from the RDB file, s", time.monotonic() - started
            yield "Resident memory, MB", node.rss_bytes() / 1e6
            node.link.call("CONFIG", "SET", "appendonly", "yes")
            _poll(lambda: (info := node.info())["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0")
        started = time.monotonic()
        with run_server(program, directives | {"appendonly": "yes"}) as node:
            yield "Restart from an AOF of commands, s", time.monotonic() - started
            if (loaded := node.link.call("DBSIZE")) != keys:
                raise OperatorError(f"{' '.join(program)} has {loaded} of {keys} keys after its restarts")


def _measure_full_sync(program: Sequence[str], file: Path) -> _Rows:
    with tempfile.TemporaryDirectory(prefix="pyredis-bench-") as directory:
        Path(directory, file.name).symlink_to(file)
        with run_server(program, {"dir": directory, **_SYNC_AT_ONCE}) as primary, run_server(program) as replica:
            replica.link.call("REPLICAOF", HOST, primary.port)
            yield "Full sync, s", sum(_poll(lambda: replica.info()["master_link_status"] == "up"))


def _measure_migration(program: Sequence[str], file: Path, *, under_load: bool) -> _Rows:
    with _run_cluster(program, 0, {}) as (source, target):
        _time_command(source, "import", file)
        intervals_s = _poll(_start_migration(source, target))
        yield "Move half the slots with `CLUSTER MIGRATESLOTS`, s", sum(intervals_s)
        yield "Longest pause on the source meanwhile, ms", (max(intervals_s) - _POLL_S) * 1000
        if under_load:
            yield from _measure_migration_under_load(target, source)


def _measure_migration_under_load(source: Server, target: Server) -> _Rows:
    """Offer half of the pipelined SETs that the source's CPU time allows, until it redirects them."""
    keys = (b"written:%d" % number for number in range(200_000))
    writes = ([b"SET", key, bytes(60)] for key in keys if key_slot(key) in _MOVED_SLOTS)
    pipelines = cycle(map(encode_commands, zip(*[writes] * _PIPELINE_COMMANDS, strict=False)))
    accepted = b"+OK\r\n" * _PIPELINE_COMMANDS
    with socket.create_connection((HOST, source.port), TIMEOUT_S) as sock, sock.makefile("rb") as replies:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def write() -> bool:
            sock.sendall(next(pipelines))
            return replies.read(len(accepted)) == accepted

        before_ns = source.cpu_ns()
        count = sum(write() for _ in range(_CAPACITY_PIPELINES))
        interval_s = 2 * (source.cpu_ns() - before_ns) / 1e9 / count
        sent, started = 0, time.monotonic()
        has_succeeded = _start_migration(source, target)
        while (
            write() and (sent % _CAPACITY_PIPELINES or not has_succeeded()) and time.monotonic() < started + TIMEOUT_S
        ):
            sent += 1
            time.sleep(max(0, started + sent * interval_s - time.monotonic()))
        elapsed_s = time.monotonic() - started
    yield "Move them back under writes at half the node's capacity, s", elapsed_s + sum(_poll(has_succeeded))
    yield "Writes offered to the moving slots, thousands/s", _PIPELINE_COMMANDS / interval_s / 1000
    yield "Writes served until the handoff, thousands/s", sent * _PIPELINE_COMMANDS / elapsed_s / 1000


def _start_migration(source: Server, target: Server) -> Callable[[], bool]:
    """Return a function that says whether the new job has succeeded, and raises OperatorError if it has failed."""
    earlier = {job.name for job in list_jobs(source.link)}

    def has_succeeded() -> bool:
        job = next(job for job in list_jobs(source.link) if job.name not in earlier)
        if job.failed:
            raise OperatorError(f"the migration failed: {job.message}")
        return job.succeeded

    start_job(source.link, _MOVED_SLOTS, target.link.text("CLUSTER", "MYID"))
    return has_succeeded


def _time_reshard(program: Sequence[str], file: Path, directives: dict[str, str]) -> float:
    with _run_cluster(program, 1, directives) as (source, target):
        _time_command(source, "import", file)
        source.link.call("SET", "{b}last", 1)
        _poll(lambda: source.link.call("WAIT", 1, 100) == 1)
        return _reshard(source, target, SLOT_COUNT // 2)


@contextmanager
def _run_cluster(program: Sequence[str], replicas: int, directives: dict[str, str]) -> Iterator[tuple[Server, Server]]:
    """Yield the two primaries of a cluster. The first has all slots but one."""
    directives = {"cluster-enabled": "yes", **_SYNC_AT_ONCE, **directives}
    with ExitStack() as stack:
        nodes = [stack.enter_context(run_server(program, directives)) for _ in range(2 + 2 * replicas)]
        create_cluster([node.link.address for node in nodes], replicas, DEFAULT_USER, lambda _: None)
        _reshard(nodes[1], nodes[0], SLOT_COUNT // 2 - 1)
        yield nodes[0], nodes[1]


def _reshard(source: Server, target: Server, slots: int) -> float:
    return _time_command(source, "reshard", "--from", source.port, "--to", target.port, "--slots", slots, "--yes")


def _time_command(node: Server, *args: object) -> float:
    """Run `pyredis-cluster` on a node's cluster, and return the seconds that it took."""
    command = [sys.executable, "-m", "pyredis_cluster", *map(str, args), "--cluster", str(node.link.address)]
    started = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=node.process.cwd(), timeout=TIMEOUT_S)
    return time.monotonic() - started


def _poll(is_done: Callable[[], bool]) -> list[float]:
    """Wait for a condition, and return the seconds between its checks."""
    intervals_s: list[float] = []
    started = last = time.monotonic()
    while last - started < TIMEOUT_S:
        time.sleep(_POLL_S)
        has_ended = is_done()
        intervals_s.append(time.monotonic() - last)
        last += intervals_s[-1]
        if has_ended:
            return intervals_s
    raise OperatorError(f"a benchmark step took more than {TIMEOUT_S:.0f} s")
