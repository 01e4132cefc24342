"""The examples in docs/recipes.md run in order, as one program, and print the documented output."""

from __future__ import annotations

import re

import pytest
from pyredis_cluster.recipes import Cache, RateLimiter, WriteBehindCache
from pyredis_cluster.testing import LocalCluster

from tests.interop.test_testing_page import blocks

from .support import PATIENT_S


def test_examples_print_documented_output(
    redis_cluster: LocalCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for recipe in (Cache, WriteBehindCache, RateLimiter):
        monkeypatch.setitem(recipe.__init__.__kwdefaults__, "timeout", PATIENT_S)
    code = "\n".join(blocks("docs/recipes.md", "python")).replace("redis://127.0.0.1:7000", redis_cluster.url)
    namespace = {"__name__": "example"}
    exec(code, namespace)
    namespace["client"].close()
    assert capsys.readouterr().out.splitlines() == re.findall(r"print\(.*\)  # (.*)", code)
    redis_cluster.reset()
    namespace["test_the_limit_resets_after_a_minute"](redis_cluster)
