"""A node that is a little over its limit evicts few keys, also if their memory is freed late or only reused."""

import random
import struct
from collections.abc import Callable
from contextlib import suppress

import pytest
import redis
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.importer.scan import dump_keys

from tests.support.processes import Processes, wait_until

pytestmark = pytest.mark.system

KEYS = 3000
EXCESS_SHARE = 0.1
INFO_BYTES = 10_000
DIMENSIONS = 128
VECTOR = f"6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2"

Write = Callable[[str, random.Random], list[object]]


def _words(rng: random.Random) -> list[str]:
    return [f"w{rng.getrandbits(30)}" for _ in range(12)]


def _vector(rng: random.Random) -> bytes:
    return struct.pack(f"{DIMENSIONS}f", *(rng.random() for _ in range(DIMENSIONS)))


def _hashes(field: str, draw: Callable[[random.Random], object]) -> tuple[str, Write]:
    return f"FT.CREATE i SCHEMA f {field}", lambda key, rng: ["HSET", key, "f", draw(rng)]


CASES: dict[str, tuple[str, Write]] = {
    "text": _hashes("TEXT", lambda rng: " ".join(_words(rng))),
    "tag": _hashes("TAG SORTABLE", lambda rng: ",".join(_words(rng))),
    "numeric": _hashes("NUMERIC", lambda rng: rng.random()),
    "geo": _hashes("GEO", lambda rng: f"{rng.random():.3f},{rng.random():.3f}"),
    "flat": _hashes(f"VECTOR FLAT {VECTOR}", _vector),
    "hnsw": _hashes(f"VECTOR HNSW {VECTOR}", _vector),
    "labels": ("TS.QUERYINDEX a=b", lambda key, rng: ["TS.CREATE", key, "LABELS", *_words(rng)]),
    "lazy": ("CONFIG SET lazyfree-lazy-eviction yes", lambda key, _: ["SADD", key, *(f"m{n}" for n in range(130))]),
    "events": ("CONFIG SET notify-keyspace-events Ee", lambda key, _: ["SET", key, bytes(300), "EX", 1000]),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("case", sorted(CASES))
def test_evicted_share_is_near_the_excess(processes: Processes, case: str) -> None:
    def is_settled() -> bool:
        info = cache.info()
        return not info.get("module_indexing_tasks") and not 0 < info["maxmemory"] < info["used_memory"] - INFO_BYTES

    def fill(numbers: range) -> int:
        pipeline = cache.pipeline(transaction=False)
        for number in numbers:
            pipeline.execute_command(*write(f"key:{number}", rng))
            if number % 100 == 99:
                pipeline.execute()
        wait_until(is_settled, "the index", 15)
        return int(cache.info()["used_memory"])

    (setup, write), rng = CASES[case], random.Random(0)
    with redis.Redis(port=processes.node(maxmemory_policy="allkeys-lru").port) as cache:
        cache.execute_command(*setup.split())
        empty_bytes, full_bytes = fill(range(100)), fill(range(100, KEYS))
        cache.config_set("maxmemory", full_bytes - int(EXCESS_SHARE * (full_bytes - empty_bytes)))
        wait_until(is_settled, "the eviction", 15)
        # Hash tables and the arrays with a row for each document do not shrink. That matters most for tiny keys.
        assert 1 - cache.dbsize() / KEYS < EXCESS_SHARE * (2.6 if case in ("numeric", "geo") else 1.8)
        for start in range(KEYS, 2 * KEYS, 500):
            fill(range(start, start + 500))
            assert cache.dbsize() > 0.55 * KEYS  # A table of terms doubles once when its entries keep changing.


@pytest.mark.parametrize(
    "command", ["FT.SEARCH none x", "FT.CREATE i SCHEMA f TEXT", "TS.RANGE none - +", "VADD v VALUES 1 1 a"]
)
def test_loading_libraries_evicts_nothing(processes: Processes, command: str) -> None:
    with redis.Redis(port=processes.node(maxmemory_policy="allkeys-lru").port) as cache:
        cache.mset({f"key:{number}": "value" for number in range(KEYS)})
        cache.config_set("maxmemory", cache.info()["used_memory"] + (4 << 20))
        with suppress(redis.ResponseError):
            cache.execute_command(*command.split())
        assert cache.info()["mem_module_libraries"] > 4 << 20
        assert cache.set("key:0", "new")
        assert cache.info()["evicted_keys"] == 0


def test_dumping_large_values_evicts_nothing(processes: Processes) -> None:
    port, keys = processes.node(maxmemory_policy="allkeys-lru").port, [b"a", b"b"]
    with redis.Redis(port=port) as cache, AdminConnection(Address("127.0.0.1", port), Access()) as tool:
        for key in keys:
            cache.set(key, random.randbytes(20 << 20))
        cache.config_set("maxmemory", "45mb")
        assert all(dump_keys(tool, keys))
        assert cache.dbsize() == len(keys)


def test_loading_libraries_does_not_end_a_hold(processes: Processes) -> None:
    port = processes.node(maxmemory_policy="allkeys-lru").port
    with redis.Redis(port=port) as cache:
        cache.mset({f"key:{number}": bytes(3000) for number in range(KEYS)})
        with AdminConnection(Address("127.0.0.1", port), Access()) as tool:
            tool.call("CLIENT", "HOLD-EVICTION", "ON")
            tool.call("CONFIG", "SET", "maxmemory", "5mb")
        wait_until(lambda: cache.info()["connected_clients"] == 1, "the step is over")
        cache.execute_command("FT.CREATE", "i", "SCHEMA", "f", "TEXT")
        cache.set("key:0", "new")
        assert cache.info()["maxmemory_raised"] > 5 << 20


def test_node_reports_no_write_error_after_a_step_that_did_not_fit(processes: Processes) -> None:
    port = processes.node(maxmemory_policy="allkeys-lru").port
    with redis.Redis(port=port) as cache:
        cache.mset({f"key:{number}": bytes(3000) for number in range(KEYS)})
        with AdminConnection(Address("127.0.0.1", port), Access()) as tool:
            tool.call("CLIENT", "HOLD-EVICTION", "ON")
            tool.call("CONFIG", "SET", "maxmemory", "5mb")
            assert cache.info()["write_error"] == "OOM"
        wait_until(lambda: cache.info()["connected_clients"] == 1, "the step is over")
        assert cache.info()["write_error"] == "none"
        assert cache.info()["maxmemory_raised"] > 5 << 20
        assert cache.set("key:0", "new")


@pytest.mark.parametrize("command", ["FT.SEARCH none x", "FT.CREATE i SCHEMA f TEXT", "TS.RANGE none - +"])
def test_loading_the_code_of_a_module_evicts_nothing(processes: Processes, command: str) -> None:
    with redis.Redis(port=processes.node(maxmemory_policy="allkeys-lru").port) as cache:
        cache.mset({f"key:{number}": "value" for number in range(KEYS)})
        cache.config_set("maxmemory", cache.info()["used_memory"] + 200_000)
        with suppress(redis.ResponseError):
            cache.execute_command(*command.split())
        assert cache.set("key:0", "new")
        assert cache.info()["evicted_keys"] == 0
