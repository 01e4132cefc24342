"""Measure Sentinels: how long a failover takes, and how much CPU they use while nothing happens."""

import random
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from pyredis_cluster.admin.waiting import wait_for
from pyredis_cluster.errors import ClusterUnready
from pyredis_cluster.local.sentinel import REPLICAS, SENTINELS

from .servers import HOST, TIMEOUT_S, Server, run_server, wait_for_replica

DOWN_AFTER_MS = 2000
FAILOVER_TIMEOUT_MS = 10_000
PRIMARIES = 10
IDLE_S = 20.0
_POLL_S = 0.01


def measure_sentinels(program: Sequence[str], server: Sequence[str]) -> tuple[float, list[float]]:
    """Return an idle Sentinel's share of a core, and then the seconds that each primary's failover takes."""
    with ExitStack() as stack:
        primaries = {f"m{number}": stack.enter_context(_run_primary(server)) for number in range(PRIMARIES)}
        sentinels = [stack.enter_context(_run_sentinel(program, primaries)) for _ in range(SENTINELS)]

        def describe_discovery() -> str | None:
            counts = (each.link.text("INFO").count(f"slaves={REPLICAS},sentinels={SENTINELS}") for each in sentinels)
            return None if min(counts) == PRIMARIES else "the Sentinels have not found each other and the replicas"

        wait_for(describe_discovery, TIMEOUT_S)
        before_ns = sum(each.cpu_ns() for each in sentinels)
        time.sleep(IDLE_S)
        share = (sum(each.cpu_ns() for each in sentinels) - before_ns) / 1e9 / IDLE_S / SENTINELS
        return share, [_time_failover(name, primary, sentinels) for name, primary in primaries.items()]


@contextmanager
def _run_primary(program: Sequence[str]) -> Iterator[Server]:
    with ExitStack() as stack:
        primary = stack.enter_context(run_server(program, {"repl-diskless-sync-delay": "0"}))
        for _ in range(REPLICAS):
            replica = stack.enter_context(run_server(program, {"replicaof": f"{HOST} {primary.port}"}))
            wait_for_replica(primary, replica)
        yield primary


@contextmanager
def _run_sentinel(program: Sequence[str], primaries: dict[str, Server]) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="pyredis-bench-") as directory:
        path = Path(directory, "sentinel.conf")
        with path.open("w") as file:
            for name, primary in primaries.items():
                print("sentinel monitor", name, HOST, primary.port, SENTINELS // 2 + 1, file=file)
                print("sentinel down-after-milliseconds", name, DOWN_AFTER_MS, file=file)
                print("sentinel failover-timeout", name, FAILOVER_TIMEOUT_MS, file=file)
        with run_server([*program, str(path), "--sentinel"]) as sentinel:
            yield sentinel


def _time_failover(name: str, primary: Server, sentinels: Sequence[Server]) -> float:
    time.sleep(random.random())  # Otherwise each kill would fall at the same point between two PINGs.
    start_s = time.monotonic()
    primary.process.kill()
    for sentinel in sentinels:
        while int(sentinel.link.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)[1]) == primary.port:
            if time.monotonic() - start_s > TIMEOUT_S:
                raise ClusterUnready(f"the primary on port {primary.port} was not replaced within {TIMEOUT_S:.0f} s")
            time.sleep(_POLL_S)
    return time.monotonic() - start_s
