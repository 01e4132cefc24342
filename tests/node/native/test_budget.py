"""A budget for the hot path, in function calls and bytecode instructions per command.

A change that adds work, with or without the C extension, fails here with a list of the functions called.
"""

import json
import os
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from typing import Any

import pytest
from pyredis_cluster.node.native.binding import DISABLED_BY

from tests.bench.inprocess import REQUESTS
from tests.support.requirements import ROOT

COUNTER = [sys.executable, "-m", "tests.node.native.budget"]
TIMEOUT_S = 400.0
COUNTED_ON = (3, 14)
"""Instruction counts differ between CPython versions."""

MODES = ("python", pytest.param("c", marks=pytest.mark.c_extension))

SLACK = 0.1
"""The fraction by which a count may exceed its budget."""

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(
        sys.version_info[:2] != COUNTED_ON or sys.implementation.name != "cpython", reason="needs CPython 3.14"
    ),
]


@dataclass(frozen=True)
class Budget:
    """The budget for one reactor iteration. `calls` includes built-in functions."""

    calls: int
    instructions: int

    def permits(self, calls: int, instructions: int) -> bool:
        return calls <= self.calls * (1 + SLACK) and instructions <= self.instructions * (1 + SLACK)


BUDGETS = {
    ("python", "PING", 1): Budget(64, 1054),
    ("python", "PING", 16): Budget(383, 6919),
    ("python", "GET", 1): Budget(88, 1859),
    ("python", "GET", 16): Budget(767, 19799),
    ("python", "SET", 1): Budget(89, 1921),
    ("python", "SET", 16): Budget(783, 20791),
    ("python", "SET_EX", 1): Budget(116, 2361),
    ("python", "SET_EX", 16): Budget(1215, 27831),
    ("python", "EXPIRE", 1): Budget(109, 2140),
    ("python", "EXPIRE", 16): Budget(1103, 24295),
    ("python", "INCR", 1): Budget(98, 2272),
    ("python", "INCR", 16): Budget(927, 26407),
    ("python", "LPUSH", 1): Budget(108, 1770),
    ("python", "LPUSH", 16): Budget(1087, 18375),
    ("python", "RPUSH", 1): Budget(108, 1768),
    ("python", "RPUSH", 16): Budget(1087, 18343),
    ("python", "LPOP", 1): Budget(106, 1715),
    ("python", "LPOP", 16): Budget(1055, 17495),
    ("python", "RPOP", 1): Budget(106, 1714),
    ("python", "RPOP", 16): Budget(1055, 17479),
    ("python", "SADD", 1): Budget(95, 1625),
    ("python", "SADD", 16): Budget(879, 16055),
    ("python", "SPOP", 1): Budget(100, 1604),
    ("python", "SPOP", 16): Budget(959, 15719),
    ("python", "HSET", 1): Budget(105, 1752),
    ("python", "HSET", 16): Budget(1039, 18087),
    ("python", "ZADD", 1): Budget(115, 1909),
    ("python", "ZADD", 16): Budget(1199, 20599),
    ("python", "ZPOPMIN", 1): Budget(115, 1845),
    ("python", "ZPOPMIN", 16): Budget(1199, 19575),
    ("c", "PING", 1): Budget(9, 64),
    ("c", "PING", 16): Budget(39, 244),
    ("c", "GET", 1): Budget(10, 76),
    ("c", "GET", 16): Budget(55, 436),
    ("c", "SET", 1): Budget(10, 73),
    ("c", "SET", 16): Budget(55, 388),
    ("c", "SET_EX", 1): Budget(16, 209),
    ("c", "SET_EX", 16): Budget(151, 2564),
    ("c", "EXPIRE", 1): Budget(16, 163),
    ("c", "EXPIRE", 16): Budget(151, 1828),
    ("c", "INCR", 1): Budget(14, 115),
    ("c", "INCR", 16): Budget(119, 1060),
    ("c", "LPUSH", 1): Budget(14, 121),
    ("c", "LPUSH", 16): Budget(119, 1156),
    ("c", "RPUSH", 1): Budget(14, 121),
    ("c", "RPUSH", 16): Budget(119, 1156),
    ("c", "LPOP", 1): Budget(14, 109),
    ("c", "LPOP", 16): Budget(119, 964),
    ("c", "RPOP", 1): Budget(14, 109),
    ("c", "RPOP", 16): Budget(119, 964),
    ("c", "SADD", 1): Budget(14, 119),
    ("c", "SADD", 16): Budget(119, 1124),
    ("c", "SPOP", 1): Budget(18, 155),
    ("c", "SPOP", 16): Budget(183, 1700),
    ("c", "HSET", 1): Budget(15, 153),
    ("c", "HSET", 16): Budget(135, 1668),
    ("c", "ZADD", 1): Budget(18, 182),
    ("c", "ZADD", 16): Budget(183, 2132),
    ("c", "ZPOPMIN", 1): Budget(16, 145),
    ("c", "ZPOPMIN", 16): Budget(151, 1540),
}
"""Budgets by (mode, command, pipeline depth). Lower one when the path gets shorter. Raise one only with a `make bench`
measurement that justifies the cost.
"""

_counts: dict[str, Any] = {}


def counts_of(mode: str) -> dict[str, Any]:
    """Run budget.py in the given mode, once, and return its counts."""
    if mode not in _counts:
        environment = os.environ | {DISABLED_BY: "1" if mode == "python" else ""}
        done = subprocess.run(
            COUNTER, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        assert done.returncode == 0, done.stderr
        found = json.loads(done.stdout)
        assert found["mode"] == mode
        _counts[mode] = found["counts"]
    return _counts[mode]  # type: ignore[no-any-return]


def test_budget_allows_only_the_slack() -> None:
    budget = Budget(50, 1000)
    assert budget.permits(55, 1100)
    assert not budget.permits(56, 1000)
    assert not budget.permits(50, 1101)


@pytest.mark.parametrize("depth", [1, 16])
@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("mode", MODES)
def test_command_stays_within_budget(mode: str, name: str, depth: int) -> None:
    counted = counts_of(mode)[f"{name} {depth}"]
    called, instructions = Counter(counted["called"]), counted["instructions"]
    budget = BUDGETS[mode, name, depth]
    listing = "\n".join(f"{times:6} {function}" for function, times in called.most_common())
    assert budget.permits(called.total(), instructions), (
        f"{name} at pipeline depth {depth}, {mode} mode: {called.total()} calls, {instructions} instructions, "
        f"allowed are {budget.calls} and {budget.instructions}:\n{listing}"
    )
