"""The README's main claims, through the installed program. `pytest -m headline` adds the others."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import chdir
from typing import Any

import pytest
from pyredis_cluster import ClusterClient

pytestmark = pytest.mark.headline

TIMEOUT_S = 400
DATA = {f"key:{number}": b"%d" % number for number in range(300)}


def execute(arguments: str) -> subprocess.CompletedProcess[str]:
    command = ["pyredis-cluster", *arguments.split()]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def run(arguments: str) -> str:
    done = execute(arguments)
    assert done.returncode == 0, execute("logs --lines 40").stdout + done.stdout + done.stderr
    return done.stdout


def read_shards() -> list[dict[str, Any]]:
    status = json.loads(run("status --json"))
    assert status["state"] == "ok"
    return status["shards"]


@pytest.fixture(scope="module", params=["async", "sync"], autouse=True)
def durability(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Create a cluster in the working directory. Each test leaves it healthy."""
    with chdir(tmp_path_factory.mktemp(request.param)):
        run(f"create --nodes 6 --replicas 1 --port 0 --durability {request.param}")
        yield request.param
        run("destroy --yes")


def test_create_starts_three_shards_with_one_replica_each() -> None:
    shards = read_shards()
    assert [shard["ranges"] for shard in shards] == [[[0, 5460]], [[5461, 10922]], [[10923, 16383]]]
    assert [len(shard["replicas"]) for shard in shards] == [1, 1, 1]
    run("check")


def test_killed_primary_is_replaced_and_returns_as_a_replica(durability: str) -> None:
    shard = read_shards()[0]
    primary, replica = shard["primary"]["address"], shard["replicas"][0]["address"]
    with ClusterClient.from_url(f"redis://{primary}", retry_timeout_ms=30_000) as client:
        client.mset(DATA)
        if durability == "async":
            assert client.wait(1, 30_000) == 1
        run(f"kill {primary}")
        assert client.mget(DATA) == [*DATA.values()]
        assert client.delete(*DATA) == len(DATA)
    run("start")
    shard = read_shards()[0]
    assert (shard["primary"]["address"], shard["replicas"][0]["address"]) == (replica, primary)


def test_chaos_kills_a_primary_under_load_and_counts_lost_writes(durability: str) -> None:
    before = [shard["primary"]["node_id"] for shard in read_shards()]
    output = " ".join(run("chaos --fault kill-primary --duration 0.1 --seed 7").split())
    summary = re.search(r"(\d+) writes acknowledged, (\d+) lost", output)
    assert summary, output
    acknowledged, lost = map(int, summary.groups())
    assert acknowledged > lost
    assert lost == 0 or durability == "async"
    assert [shard["primary"]["node_id"] for shard in read_shards()] != before
