"""Measure what a large catalog costs: the idle bus traffic, and the time until every node has a change."""

import time
from collections.abc import Callable, Iterator
from statistics import median

from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import parse_info
from pyredis_cluster.testing import LocalCluster

from .servers import HOST

USERS = 1000
INDEXES = 100
CHANGES = 15
IDLE_S = 10.0


def measure_catalog() -> Iterator[tuple[str, float]]:
    """Yield labels and results for six nodes."""
    users = "".join(f"user u{n} on >password{n} ~app{n}:* +@read +@write -@dangerous\n" for n in range(USERS))
    changes: dict[str, Callable[[int], tuple[str | int, ...]]] = {
        "Change a setting": lambda n: ("CATALOG", "SET", "slowlog-max-len", n),
        "Create an index": lambda n: ("FT.CREATE", n, "PREFIX", 1, n, "SCHEMA", "title", "TEXT"),
        "Apply an ACL file with one new user": lambda n: ("CATALOG", "SET", "users", f"{users}user {n} on"),
    }
    with LocalCluster(3, 1) as cluster, AdminConnection(Address(HOST, cluster.nodes[0].port), Access()) as link:
        yield "Idle bus traffic with an empty catalog, bytes a second per node", _measure_traffic(link)
        link.call("CATALOG", "SET", "users", users)
        for number in range(INDEXES):
            link.call(*changes["Create an index"](CHANGES + number))
        yield "Idle bus traffic with it", _measure_traffic(link)
        for label, build in changes.items():
            times_ms = []
            for args in map(build, range(CHANGES)):
                start_s = time.monotonic()
                link.call(*args)
                times_ms.append((time.monotonic() - start_s) * 1000)
                assert len({node.call("CATALOG", "STATUS")[0] for node in cluster.nodes}) == 1
            yield f"{label}, median ms", median(times_ms)
            yield f"{label}, worst ms", max(times_ms)


def _measure_traffic(link: AdminConnection) -> float:
    readings = []
    for _ in range(2):
        time.sleep(IDLE_S)
        readings.append(int(parse_info(link.text("CLUSTER", "INFO"))["cluster_stats_bytes_sent"]))
    return (readings[1] - readings[0]) / IDLE_S
