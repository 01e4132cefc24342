"""Each request sees the current time, which stands still in a transaction or script.

These tests use the real clock, because the C dispatcher does. A slow machine cannot make them fail.
"""

import time
from typing import Any

import hiredis
import pytest

from tests.support.node import Node, served, wait

SLOW_MS = 20
SLEEP = ["DEBUG", "SLEEP", SLOW_MS / 1000]
SPIN = f"local start = os.clock() while (os.clock() - start) * 1000 < {2 * SLOW_MS} do end"
SLOW_REQUESTS = {"command": [SLEEP], "transaction": [["MULTI"], SLEEP, ["EXEC"]], "script": [["EVAL", SPIN, 0]]}


@pytest.fixture(params=["0", "1"], ids=["never busy", "busy"])
def node(request: pytest.FixtureRequest) -> Node:
    return Node(has_real_clock=True, enable_debug_command="yes", busy_reply_threshold=request.param)


def pipeline(node: Node, *commands: list[Any]) -> list[Any]:
    client, reader = node.connect(), hiredis.Reader()
    node.server.dispatcher.run(client, [[str(arg).encode() for arg in args] for args in commands])
    reader.feed(client.out)
    return [reader.gets() for _ in commands]


@pytest.mark.parametrize("slow", SLOW_REQUESTS)
def test_ttl_starts_after_the_preceding_request(node: Node, slow: str) -> None:
    pipeline(node, ["SET", "a", 1, "EX", 1000], *SLOW_REQUESTS[slow], ["SET", "b", 1, "EX", 1000])
    assert node.ask("PEXPIRETIME", "b") - node.ask("PEXPIRETIME", "a") >= SLOW_MS


@pytest.mark.parametrize("slow", SLOW_REQUESTS)
def test_key_expires_during_the_preceding_request(node: Node, slow: str) -> None:
    assert pipeline(node, ["SET", "k", 1, "PX", 5], *SLOW_REQUESTS[slow], ["GET", "k"])[-1] is None


def test_ttl_starts_after_other_work_in_the_same_iteration(node: Node) -> None:
    time.sleep(SLOW_MS / 1000)
    sent_ms = time.time_ns() // 1_000_000
    node.ask("SET", "k", 1, "PX", 1_000_000)
    assert node.ask("PEXPIRETIME", "k") >= sent_ms + 1_000_000


def test_time_stands_still_in_a_transaction_and_a_script(node: Node) -> None:
    assert pipeline(node, ["MULTI"], ["SET", "k", 1, "PX", 5], SLEEP, ["PTTL", "k"], ["EXEC"])[-1][-1] == 5
    assert node.ask("EVAL", f"redis.call('SET', 'k', 1, 'PX', 5) {SPIN} return redis.call('PTTL', 'k')", 0) == 5


def test_unblocked_command_sees_the_time_after_the_transaction_that_woke_it(node: Node) -> None:
    blocked = wait(node, "BLMOVE", "from", "to", "LEFT", "LEFT", "0")
    pipeline(node, ["MULTI"], ["RPUSH", "to", "old"], ["PEXPIRE", "to", 5], ["RPUSH", "from", "new"], SLEEP, ["EXEC"])
    assert served(blocked) == b"new"
    assert node.ask("LRANGE", "to", 0, -1) == [b"new"]
