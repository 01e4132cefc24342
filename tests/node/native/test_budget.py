"""What a command may cost on its way through the reactor, counted and not timed: calls and bytecode instructions.

Law: a change that adds work to the hot path, of plain Python or of the compiled module, fails here with the
command's name, and with what was called.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.bench.inprocess import REQUESTS
from pyredis_cluster.node.native.binding import DISABLED_BY

from tests.support.requirements import require

COUNTER = Path(__file__).with_name("budget.py")
TIMEOUT_S = 60.0
COUNTED_ON = (3, 11)
"""Each version of CPython compiles to other instructions."""

PLANES = ("python", "c")

SLACK = 0.1
"""A round may take so much more than it did when it was counted: a detail may change, a new habit may not."""

pytestmark = pytest.mark.skipif(
    sys.version_info[:2] != COUNTED_ON or sys.implementation.name != "cpython", reason="needs CPython 3.11"
)


@dataclass(frozen=True)
class Allowance:
    """For one round of the reactor: calls of functions, Python's and built-in ones, and instructions of bytecode."""

    calls: int
    instructions: int

    def permits(self, calls: int, instructions: int) -> bool:
        """permits(calls, instructions) -> whether neither is over it by more than SLACK."""
        return calls <= self.calls * (1 + SLACK) and instructions <= self.instructions * (1 + SLACK)


ALLOWED = {
    ("python", "PING", 1): Allowance(44, 709),
    ("python", "PING", 16): Allowance(138, 2401),
    ("python", "GET", 1): Allowance(48, 774),
    ("python", "GET", 16): Allowance(233, 3705),
    ("python", "SET", 1): Allowance(50, 828),
    ("python", "SET", 16): Allowance(249, 4505),
    ("python", "SET_EX", 1): Allowance(78, 1165),
    ("python", "SET_EX", 16): Allowance(489, 8409),
    ("python", "EXPIRE", 1): Allowance(67, 1073),
    ("python", "EXPIRE", 16): Allowance(521, 8425),
    ("python", "INCR", 1): Allowance(55, 924),
    ("python", "INCR", 16): Allowance(345, 6105),
    ("python", "LPUSH", 1): Allowance(54, 868),
    ("python", "LPUSH", 16): Allowance(313, 5145),
    ("python", "RPUSH", 1): Allowance(54, 868),
    ("python", "RPUSH", 16): Allowance(313, 5145),
    ("python", "LPOP", 1): Allowance(53, 855),
    ("python", "LPOP", 16): Allowance(314, 5009),
    ("python", "RPOP", 1): Allowance(53, 855),
    ("python", "RPOP", 16): Allowance(314, 5009),
    ("python", "SADD", 1): Allowance(51, 851),
    ("python", "SADD", 16): Allowance(265, 4873),
    ("python", "SPOP", 1): Allowance(61, 919),
    ("python", "SPOP", 16): Allowance(442, 6033),
    ("python", "HSET", 1): Allowance(65, 949),
    ("python", "HSET", 16): Allowance(329, 5273),
    ("python", "ZADD", 1): Allowance(69, 997),
    ("python", "ZADD", 16): Allowance(393, 6041),
    ("python", "ZPOPMIN", 1): Allowance(69, 998),
    ("python", "ZPOPMIN", 16): Allowance(570, 7297),
    ("c", "PING", 1): Allowance(10, 59),
    ("c", "PING", 16): Allowance(45, 275),
    ("c", "GET", 1): Allowance(11, 73),
    ("c", "GET", 16): Allowance(56, 418),
    ("c", "SET", 1): Allowance(11, 71),
    ("c", "SET", 16): Allowance(56, 386),
    ("c", "SET_EX", 1): Allowance(19, 183),
    ("c", "SET_EX", 16): Allowance(168, 2194),
    ("c", "EXPIRE", 1): Allowance(17, 173),
    ("c", "EXPIRE", 16): Allowance(157, 2051),
    ("c", "INCR", 1): Allowance(16, 132),
    ("c", "INCR", 16): Allowance(104, 1234),
    ("c", "LPUSH", 1): Allowance(17, 152),
    ("c", "LPUSH", 16): Allowance(109, 915),
    ("c", "RPUSH", 1): Allowance(17, 152),
    ("c", "RPUSH", 16): Allowance(104, 882),
    ("c", "LPOP", 1): Allowance(16, 135),
    ("c", "LPOP", 16): Allowance(141, 1443),
    ("c", "RPOP", 1): Allowance(16, 135),
    ("c", "RPOP", 16): Allowance(136, 1410),
    ("c", "SADD", 1): Allowance(13, 104),
    ("c", "SADD", 16): Allowance(93, 947),
    ("c", "SPOP", 1): Allowance(14, 106),
    ("c", "SPOP", 16): Allowance(104, 946),
    ("c", "HSET", 1): Allowance(14, 113),
    ("c", "HSET", 16): Allowance(104, 1058),
    ("c", "ZADD", 1): Allowance(15, 120),
    ("c", "ZADD", 16): Allowance(125, 1203),
    ("c", "ZPOPMIN", 1): Allowance(16, 114),
    ("c", "ZPOPMIN", 16): Allowance(136, 1074),
}
"""(data plane, command, pipeline depth) -> what CPython 3.11 needs. Raise a number only with a measurement
(`make bench`) that says what the change costs and why it is worth it; lower it when the path got shorter."""

_counts: dict[str, Any] = {}


def counts_of(plane: str) -> dict[str, Any]:
    """counts_of("c") -> what each command did there, counted in a process of its own."""
    if plane == "c":
        require("c-extension")
    if plane not in _counts:
        environment = os.environ | {DISABLED_BY: "1" if plane == "python" else ""}
        done = subprocess.run(
            [sys.executable, COUNTER], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        assert done.returncode == 0, done.stderr
        found = json.loads(done.stdout)
        assert found["plane"] == plane
        _counts[plane] = found["counts"]
    return _counts[plane]  # type: ignore[no-any-return]


def test_what_is_over_an_allowance_by_more_than_the_slack_fails() -> None:
    allowed = Allowance(50, 1000)
    assert allowed.permits(55, 1100)
    assert not allowed.permits(56, 1000)
    assert not allowed.permits(50, 1101)


@pytest.mark.parametrize("depth", [1, 16])
@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("plane", PLANES)
def test_a_round_keeps_to_its_allowance(plane: str, name: str, depth: int) -> None:
    counted = counts_of(plane)[f"{name} {depth}"]
    called, instructions = Counter(counted["called"]), counted["instructions"]
    allowed = ALLOWED[plane, name, depth]
    listing = "\n".join(f"{times:6} {function}" for function, times in called.most_common())
    assert allowed.permits(called.total(), instructions), (
        f"{name} at pipeline depth {depth}, data plane {plane}: {called.total()} calls, {instructions} instructions, "
        f"allowed are {allowed.calls} and {allowed.instructions}:\n{listing}"
    )
