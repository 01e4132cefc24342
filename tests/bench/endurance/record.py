"""Send mixed traffic to a primary and its replica at a fixed rate, and write samples to a file as JSON lines."""

import argparse
import json
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import quantiles

from pyredis_cluster.local.ports import PortClaims

from ..servers import HOST, Server, form_shard, run_server
from .traffic import INDEXES, Traffic

Sample = dict[str, float]

_NODE = sys.executable, "-m", "pyredis_cluster.node"
_DIRECTIVES = {
    "cluster-enabled": "yes",
    "appendonly": "yes",
    "auto-aof-rewrite-min-size": "16mb",
    "repl-backlog-size": "1mb",
    "repl-diskless-sync-delay": "0",
    "maxmemory": "32mb",  # The search libraries take almost half.
    "maxmemory-policy": "allkeys-lru",
}
_INFO_FIELDS = "used_memory", "evicted_keys", "expired_keys", "connected_clients", "aof_rewrites", "sync_full"
_BURST = 20
"""Operations that are sent one after the other. Waking the processes for each would cost more than running it."""


def record(samples: int, sample_s: float, per_s: float) -> Iterator[Sample]:
    """Start the nodes, and yield a sample every `sample_s` seconds while sending `per_s` operations a second."""
    with ExitStack() as stack:
        (gateway_port,) = stack.enter_context(PortClaims(HOST)).choose(1)
        primary = stack.enter_context(run_server(_NODE, _DIRECTIVES))
        # The replica's gateway has to forward commands, which the primary's would not.
        replica = stack.enter_context(run_server(_NODE, {**_DIRECTIVES, "gateway-port": str(gateway_port)}))
        form_shard(primary, replica)
        for index in INDEXES:
            primary.link.call(*index.split())
        traffic = stack.enter_context(closing(Traffic(primary.port, gateway_port)))
        nodes = {"primary": primary, "replica": replica}
        operations = round(sample_s * per_s)
        start_s = time.monotonic()
        for first in range(0, samples * operations, operations):
            before_s = {name: _read_cpu_s(node) for name, node in nodes.items()}
            latencies_ms = []
            for number in range(first, first + operations):
                if number % _BURST == 0:
                    time.sleep(max(0, start_s + number / per_s - time.monotonic()))
                latencies_ms.append(traffic.run_operation(number))
            sample = {
                "elapsed_s": time.monotonic() - start_s,
                "operations": first + operations,
                "errors": traffic.errors,
                "client.p99_ms": quantiles(latencies_ms, n=100)[-1],
            }
            for name, node in nodes.items():
                sample[f"{name}.cpu_us"] = (_read_cpu_s(node) - before_s[name]) * 1e6 / operations
                sample |= {f"{name}.{field}": value for field, value in _read_resources(node).items()}
            yield sample


def _read_cpu_s(node: Server) -> float:
    """Return the CPU time including that of finished threads, which `Server.cpu_ns` omits."""
    times = node.process.cpu_times()
    return times.user + times.system


def _read_resources(node: Server) -> Sample:
    info, memory = node.info(), node.process.memory_info()
    return {
        "rss": memory.rss - memory.shared,  # The kernel may drop the pages of files, which would hide a leak.
        "vms": memory.vms,
        "descriptors": node.process.num_fds(),
        "threads": node.process.num_threads(),
        "keys": node.link.call("DBSIZE"),
        **{field: int(info[field]) for field in _INFO_FIELDS},
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("output", type=Path)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--rate", type=float, default=60, help="operations a second, of a few commands each")
    parser.add_argument("--samples", type=int, default=240)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the nodes, too.
    options.output.parent.mkdir(parents=True, exist_ok=True)
    with options.output.open("w") as output:
        for sample in record(options.samples, options.minutes * 60 / options.samples, options.rate):
            print(json.dumps(sample), file=output, flush=True)


if __name__ == "__main__":
    main()
