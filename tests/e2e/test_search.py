"""Search in a cluster, compared with a scan of the documents and with a single node."""

import random
import struct
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis
from pyredis_cluster.testing import LocalCluster, LocalNode

from tests.support.processes import wait_until

pytestmark = pytest.mark.system

SCHEMA = "PREFIX 1 doc: SCHEMA body TEXT color TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
WORDS = ["ant", "antler", "bee", "cat", "dog", "elk", "fox"]
COLORS = ["red", "green", "blue"]
KEYS = [f"doc:{number}" for number in range(200)]


class Document(NamedTuple):
    words: list[str]
    color: str
    n: int


def call(url: str, *args: Any) -> Any:
    """Run a command in database 0, and return its raw reply."""
    with redis.Redis.from_url(
        url.removesuffix("/1"), protocol=2, decode_responses=True, retry=None, socket_timeout=60
    ) as client:
        client.response_callbacks.clear()
        return client.execute_command(*args)


class Workload:
    """Applies the same writes to a cluster, a single node and a dictionary, and compares their answers."""

    def __init__(self, cluster: LocalCluster, single: LocalNode, seed: int) -> None:
        self.rng = random.Random(seed)
        self.single, self.gateway = single.url, cluster.gateway_url
        self.urls = [self.gateway, *(node.url for node in cluster.nodes)]
        self.documents: dict[str, Document] = {}
        self.write("FT.CREATE", "idx", *SCHEMA.split())
        for key in KEYS:
            self.store(key)

    def retry(self, urls: list[str], *args: Any) -> Any:
        """Repeat a command until it is answered. Failing visibly during a fault is allowed."""
        may_have_run = False

        def attempt() -> list[Any]:
            nonlocal may_have_run
            try:
                return [call(self.rng.choice(urls), *args)]
            except redis.ConnectionError, redis.TimeoutError:
                may_have_run = True
            except redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError:
                pass
            except redis.ResponseError as error:
                if not (may_have_run and "Index already exists" in str(error)):
                    raise
                return ["OK"]
            return []

        return wait_until(attempt, f"an answer to {args[0]}", 60)[0]

    def write(self, *args: Any) -> None:
        self.retry([self.gateway], *args)
        call(self.single, *args)

    def store(self, key: str) -> None:
        rng = self.rng
        words, color, n = self.documents[key] = Document(
            rng.choices(WORDS, k=rng.randint(1, 6)), rng.choice(COLORS), rng.randrange(100)
        )
        self.write("HSET", key, "body", " ".join(words), "color", color, "n", n, "v", struct.pack("<f", n))

    def change(self) -> None:
        key = self.rng.choice(KEYS)
        if self.rng.random() < 0.7:
            self.store(key)
            return
        fields = ("FIELDS", 4, "body", "color", "n", "v")
        self.write(*self.rng.choice([("DEL", key), ("PEXPIRE", key, 1), ("HPEXPIRE", key, 1, *fields)]))
        time.sleep(0.003)
        self.documents.pop(key, None)

    def draw_query(self, depth: int = 2) -> tuple[str, Callable[[Document], bool]]:
        word, color, low = self.rng.choice(WORDS), self.rng.choice(COLORS), self.rng.randrange(80)
        choices: list[tuple[str, Callable[[Document], bool]]] = [
            (word, lambda each: word in each.words),
            (f"{word}*", lambda each: any(other.startswith(word) for other in each.words)),
            (f"@color:{{{color}}}", lambda each: each.color == color),
            (f"@n:[{low} {low + 30}]", lambda each: low <= each.n <= low + 30),
        ]
        if depth:
            (left, first), (right, second) = self.draw_query(depth - 1), self.draw_query(depth - 1)
            choices += [
                (f"({left} {right})", lambda each: first(each) and second(each)),
                (f"({left} | {right})", lambda each: first(each) or second(each)),
                (f"(-{left})", lambda each: not first(each)),
            ]
        return self.rng.choice(choices)

    def check(self) -> None:
        query, matches = self.draw_query()
        expected = {key: each for key, each in self.documents.items() if matches(each)}

        search = ("FT.SEARCH", "idx", query, "NOCONTENT", "WITHSCORES", "LIMIT", 0, len(KEYS), "DIALECT", 2)
        count, *rows = reply = self.retry(self.urls, *search)
        assert (count, sorted(rows[::2])) == (len(expected), sorted(expected)), query
        assert reply == call(self.single, *search), query

        knn = (f"({query})=>[KNN 5 @v $q AS d]", "PARAMS", 2, "q", struct.pack("<f", 50), "SORTBY", "d", "NOCONTENT")
        nearest = sorted(expected, key=lambda key: (abs(expected[key].n - 50), key))[:5]
        assert self.retry(self.urls, "FT.SEARCH", "idx", *knn, "DIALECT", 2)[1:] == nearest, query

        grouping = ("GROUPBY", 1, "@color", "REDUCE", "COUNT", 0, "DIALECT", 2)
        groups = self.retry(self.urls, "FT.AGGREGATE", "idx", query, *grouping)[1:]
        assert {row[1]: int(row[3]) for row in groups} == Counter(each.color for each in expected.values()), query


def cause_fault(cluster: LocalCluster, fault: str, rng: random.Random) -> None:
    key = rng.choice(["", *KEYS[:3]])  # The empty key is in slot 0, whose owner changes the metadata.
    owner = cluster.primary_for(key, 0)
    other = rng.choice([node for node in cluster.nodes if node is not owner and node.call("ROLE")[0] == b"master"])
    match fault:
        case "failover":
            cluster.failover(key, 0)
        case "restart":
            owner.restart()
        case "crash":
            owner.kill()
            owner.restart()
        case "move keys":
            cluster.move_slot(key, other, 0)
        case "move slots":
            slot = owner.call("CLUSTER", "KEYSLOT", key)
            last = next(last for first, last, *_ in owner.call("CLUSTER", "SLOTS") if first <= slot <= last)
            target = other.call("CLUSTER", "MYID")
            owner.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, min(last, slot + 1000), "NODE", target)
            wait_until(lambda: cluster.primary_for(key, 0) is other, "the migration")
    cluster.wait_until_ok()


@pytest.mark.exhaustive
@pytest.mark.system
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 10))])
def test_queries_are_exact_during_writes_expiry_and_faults(seed: int) -> None:
    rng, is_sync = random.Random(seed), seed % 2 == 1
    faults = ["failover", "restart", "move slots", "move slots", "crash" if is_sync else "move keys"]
    settings = {"appendonly": "yes", "min-sync-replicas": 0}
    with LocalCluster(durability="sync" if is_sync else "async", settings=settings) as cluster, LocalNode() as single:
        workload = Workload(cluster, single, seed)
        with ThreadPoolExecutor(1) as pool:
            for fault in rng.sample(faults, len(faults)):
                running, checks_left = pool.submit(cause_fault, cluster, fault, rng), 10
                while checks_left:
                    workload.change()
                    workload.check()
                    checks_left -= running.done()
                running.result()


@pytest.mark.system
def test_indexes_survive_backup_and_restore_but_not_a_reset(tmp_path: Path) -> None:
    def run(cluster: LocalCluster, command: str) -> None:
        arguments = [command, str(tmp_path / "backup"), "--cluster", f"127.0.0.1:{cluster.nodes[0].port}"]
        subprocess.run([sys.executable, "-m", "pyredis_cluster", *arguments], check=True)

    with LocalCluster(replicas=0) as source, LocalCluster(shards=2, replicas=0) as target, LocalNode() as single:
        workload = Workload(source, single, 0)
        workload.write("FT.ALIASADD", "alias", "idx")
        run(source, "backup")
        source.reset()
        assert [node.call("FT._LIST") for node in source.nodes] == [[], [], []]
        run(target, "restore")
        workload.urls = [node.url for node in target.nodes]
        workload.check()
        assert target.nodes[1].call("FT.SEARCH", "alias", "*", "LIMIT", 0, 0) == [len(KEYS)]
