"""Measure an index's build and queries on one node: `python -m tests.bench.search`."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from itertools import accumulate
from random import Random
from statistics import median
from string import ascii_lowercase
from time import perf_counter
from typing import Any

import hiredis
from pyredis_cluster.testing import LocalCluster

DOCUMENTS = 100_000
SCHEMA = ("SCHEMA", "body", "TEXT", "tag", "TAG", "n", "NUMERIC")


class Connection:
    """A minimal client, whose own cost hides little of the node's."""

    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream
        self._reader = hiredis.Reader()

    def call(self, *args: Any) -> Any:
        self._stream.sendall(hiredis.pack_command(args))
        while (reply := self._reader.gets()) is False:
            data = self._stream.recv(1 << 16)
            assert data, "The node closed the connection"
            self._reader.feed(data)
        assert not isinstance(reply, Exception), reply
        return reply

    def measure_ms(self, *args: Any) -> float:
        started = perf_counter()
        self.call(*args)
        return (perf_counter() - started) * 1000

    def read_memory_mb(self) -> float:
        return int(self.call("INFO", "memory").partition(b"used_memory:")[2].split()[0]) / 2**20


def measure_build(connection: Connection) -> None:
    print(f"Loading the libraries: {connection.measure_ms('FT.CREATE', 'empty', 'PREFIX', 1, 'x', *SCHEMA):.0f} ms")
    memory_mb, started = connection.read_memory_mb(), perf_counter()
    pauses_ms = [connection.measure_ms("FT.CREATE", "idx", *SCHEMA)]
    while (info := connection.call("FT.INFO", "idx"))[info.index(b"indexing") + 1]:
        pauses_ms += [connection.measure_ms("PING") for _ in range(200)]
    print(f"Build: {perf_counter() - started:.1f} s, {connection.read_memory_mb() - memory_mb:.0f} MB")
    print(f"PING meanwhile: median {median(pauses_ms):.1f} ms, longest {max(pauses_ms):.1f} ms")


def measure_queries(connection: Connection, words: Sequence[str]) -> None:
    queries: dict[str, Callable[[int], str]] = {
        "A tag of 10 documents": lambda n: f"@tag:{{t{n}}}",
        "A word of about 20 documents": lambda n: words[8000 + n],
        "A range of 10 documents": lambda n: f"@n:[{n} {n + 9}]",
        "One of the 10 commonest words": lambda n: words[n % 10],
        "A phrase of common words": lambda n: f'"{words[10 + n % 20]} {words[30]}"',
        "A prefix of 3 letters": lambda n: words[n][:3] + "*",
        "A fuzzy word": lambda n: f"%{words[8000 + n]}%",
        "All documents": lambda n: "*",
    }
    for name, create in queries.items():
        reads_ms, queries_ms = [], []
        for start in range(0, 300, 30):  # Alternate, because the machine's speed varies.
            numbers = range(start, start + 30)
            reads_ms += [connection.measure_ms("HGETALL", f"doc:{start + n}") for n in range(200)]
            queries_ms += [connection.measure_ms("FT.SEARCH", "idx", create(n), "DIALECT", 2) for n in numbers]
        base_ms, query_ms = median(reads_ms), median(queries_ms)
        print(f"{name}: {query_ms:.2f} ms, {query_ms / base_ms:.1f} HGETALLs of {base_ms:.3f} ms")


def main() -> None:
    rng = Random(0)
    words = ["".join(rng.choices(ascii_lowercase, k=rng.randint(4, 9))) for _ in range(50_000)]
    zipf = [*accumulate(1 / rank for rank in range(1, len(words) + 1))]
    with (
        LocalCluster(shards=1, replicas=0) as cluster,
        socket.create_connection(("127.0.0.1", cluster.nodes[0].port)) as stream,
    ):
        connection = Connection(stream)
        for n in range(DOCUMENTS):
            body = " ".join(rng.choices(words, cum_weights=zipf, k=20))
            connection.call("HSET", f"doc:{n}", "body", body, "tag", f"t{n // 10}", "n", n)
        measure_build(connection)
        measure_queries(connection, words)
        print(f"FT.DROPINDEX: {connection.measure_ms('FT.DROPINDEX', 'idx'):.0f} ms")


if __name__ == "__main__":
    main()
