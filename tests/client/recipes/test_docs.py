"""The examples in docs/guides/recipes.md run in order, as one program, and print the documented output."""

import re
from typing import Any

import pytest
from pyredis_cluster.recipes import Cache, FixedWindow, RateLimiter, SlidingWindow, TokenBucket, WriteBehindCache
from pyredis_cluster.testing import LocalCluster

from tests.support.docs import Runner, blocks_for, documented_output

from .support import CLUSTER_CLIENTS, PATIENT_S, resolve, run_with_client

pytestmark = pytest.mark.system


def test_examples_print_documented_output(
    redis_cluster: LocalCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for recipe in (Cache, WriteBehindCache, RateLimiter):
        monkeypatch.setitem(recipe.__init__.__kwdefaults__, "timeout", PATIENT_S)
    code = "\n".join(block.code for block in blocks_for(Runner.RECIPES))
    code = code.replace("redis://127.0.0.1:7000", redis_cluster.url)
    namespace = {"__name__": "example"}
    exec(code, namespace)
    namespace["client"].close()
    assert capsys.readouterr().out.splitlines() == documented_output(code)
    for name in re.findall(r"^def (test_\w+)", code, re.MULTILINE):
        redis_cluster.reset()
        namespace[name](redis_cluster)


def test_documented_user_can_use_all_recipes_under_the_documented_keys() -> None:
    (line,) = (block.code for block in blocks_for(Runner.CONFIG) if block.page == "docs/guides/recipes.md")

    async def scenario(client: Any) -> None:
        for limiter in (FixedWindow, SlidingWindow, TokenBucket):
            assert await resolve(limiter(client, limit=100, period=60, timeout=PATIENT_S).hit("k"))
        options = {"ttl": 3600, "loader": str.upper, "writer": lambda *_: None, "timeout": PATIENT_S}
        cache, behind = Cache(client, "users", **options), WriteBehindCache(client, "carts", partitions=1, **options)
        for each in (cache, behind):
            assert await resolve(each.invalidate("k"))
            assert await resolve(each.get("k")) == "K"
            assert await resolve(each.set("k", 1))
        assert (await resolve(behind.flush()), await resolve(behind.backlog())) == (1, 0)

    with LocalCluster(shards=1, replicas=0, users={"app": line.partition(">PASSWORD ")[2].strip()}) as cluster:
        for kind in CLUSTER_CLIENTS:
            run_with_client(kind, cluster.url_for("app"), scenario)
        keys = ("cache:users:k", "write-behind:{carts:0}:entry:k", "fixed-window:default:100:60000:k")
        assert cluster.expire_now(*keys) == len(keys)
