"""Measure the server's CPU time for TLS requests and handshakes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from ...admin.connections import Access, NodeLink, TlsFiles
from ...admin.plan import Address
from ...local.certificates import Authority
from ..measure import Load, Repeats, measure
from ..results import Figure, Section
from ..servers import CALL_TIMEOUT_MS, HOST, OURS, BenchServer, cpu_time, free_port
from ..site import Scale, Site
from ..workloads import WORKLOADS

CLIENTS = 10
"""Fewer than in other sections, because their handshakes are included in the measurement."""
PIPELINED_FACTOR = 5
PIPELINES = (1, 16)
TESTS = ("GET", "SET")
RATIO_MAX = 1.3
HANDSHAKES_DIVISOR = 2_000

NOTES = (
    f"Server CPU time per request with {CLIENTS} clients, and per connection including the handshake. Both servers"
    f" are standalone, with the same P-256 certificate and cipher. The target is {RATIO_MAX} times redis-server's."
)

Measure = Callable[[BenchServer], float]


def _cpu_of_load(load: Load, benchmark: str, server: BenchServer) -> float:
    return measure(server, load, benchmark, one_slot=False).cpu_us


def _cpu_of_connections(count: int, server: BenchServer) -> float:
    server.settle()
    before = cpu_time(server.primaries)
    for _ in range(count):
        link = NodeLink(server.link.address, server.link.access)
        link.call("PING")
        link.close()
    server.settle()
    return cpu_time(server.primaries).since(before).total_ns / count / 1e3


def _tests(site: Site, scale: Scale) -> Iterator[tuple[Figure, Measure]]:
    for name in TESTS:
        for pipeline in PIPELINES:
            requests = scale.requests * (PIPELINED_FACTOR if pipeline > 1 else 1)
            load = Load(WORKLOADS[name], pipeline, requests, scale.keyspace, CLIENTS)
            figure = Figure(f"{name}, -P {pipeline}", "µs", ratio_max=RATIO_MAX)
            yield figure, partial(_cpu_of_load, load, site.programs.benchmark)
    handshakes = max(scale.requests // HANDSHAKES_DIVISOR, 2)
    yield Figure("a connection", "µs"), partial(_cpu_of_connections, handshakes)


@contextmanager
def _servers(site: Site) -> Iterator[list[BenchServer]]:
    """Yield both servers, with links to their TLS ports."""
    with site.directory("certificates") as directory:
        authority = Authority(directory)
        issued = authority.issue("server", [HOST])
        settings: Mapping[str, str] = {
            "tls-cert-file": str(issued.certificate),
            "tls-key-file": str(issued.key),
            "tls-auth-clients": "no",
        }
        access = Access(timeout_ms=CALL_TIMEOUT_MS, tls=TlsFiles(str(authority.certificate_path)))
        with site.pair(clustered=False, settings=settings) as servers:
            found = []
            for server in servers:
                port = free_port()
                server.link.call("CONFIG", "SET", "tls-port", port)
                found.append(replace(server, link=NodeLink(Address(HOST, port), access)))
            yield found
            for server in found:
                server.link.close()


def measure_tls(site: Site, scale: Scale, repeats: Repeats) -> Section:
    section = Section("tls", "TLS", NOTES)
    tests = [*_tests(site, scale)]
    section.figures = [figure for figure, _ in tests]
    with _servers(site) as servers:
        for repeat in range(repeats.count):
            for figure, measured in tests:
                if not repeats.should_repeat(repeat):
                    return section
                for server in servers:
                    site.report(f"{figure.what}: {server.name}")
                    (figure.ours if server.name == OURS else figure.redis).append(measured(server))
    return section
