"""Let the client libraries take turns on a cluster of each server."""

import multiprocessing
import resource
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from itertools import product

from pyredis_cluster import ClusterClient
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.errors import OperatorError

from ..resources import run_pinned
from ..servers import DEFAULT_USER, HOST, TIMEOUT_S, Programs
from .load import KEYS, VALUE, WORKLOADS, Cluster, Sample, Workload, serve

SHARDS = 3
ROUND_S = 0.5
CALLER_S = 0.001
"""Each caller makes a round this much longer, so that starting the callers is a small part of it."""

Results = dict[tuple[str, str], list[Sample]]
"""One sample per round, by library and server."""


def measure_clients(
    programs: Programs, workloads: Collection[str], libraries: Collection[str], *, rounds: int, round_s: float = ROUND_S
) -> dict[str, Results]:
    """Return the results of each workload, for those of the libraries that can run it."""
    # Some clients open a connection for each task and node.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    results: dict[str, Results] = {}
    with _run_clusters(programs) as clusters:
        for label in workloads:
            workload = WORKLOADS[label]
            seconds = round_s + workload.callers * CALLER_S
            with ExitStack() as stack:
                names = [name for name in workload.libraries if name in libraries]
                loads = {name: stack.enter_context(_run_load(name, workload, clusters)) for name in names}
                pairs = list(product(loads, clusters))
                _warm_up, *timed = (
                    {(name, server): loads[name](server, seconds) for name, server in pairs} for _ in range(1 + rounds)
                )
            results[label] = {pair: [samples[pair] for samples in timed] for pair in pairs}
    return results


@contextmanager
def _run_clusters(programs: Programs) -> Iterator[dict[str, Cluster]]:
    shards = {f"{name} {shard}": program for name, program in programs.items() for shard in range(SHARDS)}
    with run_pinned(shards, {"cluster-enabled": "yes"}) as servers:
        clusters = {}
        for name in programs:
            nodes = [servers[f"{name} {shard}"] for shard in range(SHARDS)]
            create_cluster([node.link.address for node in nodes], 0, DEFAULT_USER, lambda step: None)
            with ClusterClient(HOST, nodes[0].port) as client:
                client.mset(dict.fromkeys(KEYS, VALUE))
            clusters[name] = Cluster(nodes[0].port, [node.process.pid for node in nodes])
        yield clusters


@contextmanager
def _run_load(
    library: str, workload: Workload, clusters: Mapping[str, Cluster]
) -> Iterator[Callable[[str, float], Sample]]:
    """Start a process for a library, and yield a function that has the process measure one round."""
    context = multiprocessing.get_context("spawn")
    link, childs_link = context.Pipe()
    process = context.Process(target=serve, args=(childs_link, library, workload, clusters))
    with childs_link:
        process.start()

    def measure(server: str, seconds: float) -> Sample:
        try:
            link.send((server, seconds))
            if not link.poll(TIMEOUT_S):
                raise TimeoutError
            return Sample(*link.recv())
        except (EOFError, OSError) as error:
            raise OperatorError(f"{library} did not finish a round on {server}: {error!r}") from error

    try:
        yield measure
    finally:
        process.kill()
        process.join()
        link.close()
