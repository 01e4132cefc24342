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
COUNTED_ON = (3, 15)
"""Instruction counts differ between CPython versions."""

MODES = ("python", pytest.param("c", marks=pytest.mark.c_extension))

SLACK = 0.1
"""The fraction by which a count may exceed its budget."""

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(
        sys.version_info[:2] != COUNTED_ON or sys.implementation.name != "cpython", reason="needs CPython 3.15"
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
    ("python", "PING", 1): Budget(64, 1083),
    ("python", "PING", 16): Budget(370, 6909),
    ("python", "GET", 1): Budget(83, 1825),
    ("python", "GET", 16): Budget(674, 18781),
    ("python", "SET", 1): Budget(83, 1880),
    ("python", "SET", 16): Budget(674, 19661),
    ("python", "SET_EX", 1): Budget(112, 2311),
    ("python", "SET_EX", 16): Budget(1138, 26557),
    ("python", "EXPIRE", 1): Budget(105, 2090),
    ("python", "EXPIRE", 16): Budget(1026, 23021),
    ("python", "INCR", 1): Budget(89, 2200),
    ("python", "INCR", 16): Budget(770, 24781),
    ("python", "LPUSH", 1): Budget(107, 1782),
    ("python", "LPUSH", 16): Budget(1058, 18093),
    ("python", "RPUSH", 1): Budget(107, 1780),
    ("python", "RPUSH", 16): Budget(1058, 18061),
    ("python", "LPOP", 1): Budget(103, 1701),
    ("python", "LPOP", 16): Budget(994, 16797),
    ("python", "RPOP", 1): Budget(103, 1699),
    ("python", "RPOP", 16): Budget(994, 16765),
    ("python", "SADD", 1): Budget(94, 1641),
    ("python", "SADD", 16): Budget(850, 15837),
    ("python", "SPOP", 1): Budget(95, 1586),
    ("python", "SPOP", 16): Budget(866, 14957),
    ("python", "HSET", 1): Budget(104, 1753),
    ("python", "HSET", 16): Budget(1010, 17629),
    ("python", "ZADD", 1): Budget(114, 1924),
    ("python", "ZADD", 16): Budget(1170, 20365),
    ("python", "ZPOPMIN", 1): Budget(114, 1850),
    ("python", "ZPOPMIN", 16): Budget(1170, 19181),
    ("c", "PING", 1): Budget(9, 67),
    ("c", "PING", 16): Budget(39, 277),
    ("c", "GET", 1): Budget(10, 75),
    ("c", "GET", 16): Budget(55, 405),
    ("c", "SET", 1): Budget(10, 73),
    ("c", "SET", 16): Budget(55, 373),
    ("c", "SET_EX", 1): Budget(16, 211),
    ("c", "SET_EX", 16): Budget(151, 2581),
    ("c", "EXPIRE", 1): Budget(16, 152),
    ("c", "EXPIRE", 16): Budget(151, 1637),
    ("c", "INCR", 1): Budget(14, 111),
    ("c", "INCR", 16): Budget(119, 981),
    ("c", "LPUSH", 1): Budget(14, 111),
    ("c", "LPUSH", 16): Budget(119, 981),
    ("c", "RPUSH", 1): Budget(14, 111),
    ("c", "RPUSH", 16): Budget(119, 981),
    ("c", "LPOP", 1): Budget(14, 103),
    ("c", "LPOP", 16): Budget(119, 853),
    ("c", "RPOP", 1): Budget(14, 103),
    ("c", "RPOP", 16): Budget(119, 853),
    ("c", "SADD", 1): Budget(14, 114),
    ("c", "SADD", 16): Budget(119, 1029),
    ("c", "SPOP", 1): Budget(18, 142),
    ("c", "SPOP", 16): Budget(183, 1477),
    ("c", "HSET", 1): Budget(15, 153),
    ("c", "HSET", 16): Budget(135, 1653),
    ("c", "ZADD", 1): Budget(18, 174),
    ("c", "ZADD", 16): Budget(183, 1989),
    ("c", "ZPOPMIN", 1): Budget(16, 138),
    ("c", "ZPOPMIN", 16): Budget(151, 1413),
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
