"""The data clock of `debug-clock-file`, in one node and across restarts, failovers and migrations."""

import time
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.node.config.config import ConfigFileError
from pyredis_cluster.node.host.controlled_clock import ClockFile, ClockSetting

from tests.support.node import Node, served, wait
from tests.support.processes import wait_until
from tests.support.simulated_processes import SimulatedProcesses, in_virtual_time

PAST_S, FUTURE_S = 1_000_000_000, 4_000_000_000


def stop_at(clock: ClockFile, unix_s: int) -> None:
    clock.write(ClockSetting(unix_s * 1_000_000, is_stopped=True))


def options_for(clock: ClockFile) -> dict[str, str]:
    return {"debug_clock_file": str(clock.path), "enable_debug_command": "yes"}


@pytest.fixture
def clock(tmp_path: Path) -> ClockFile:
    return ClockFile.create(tmp_path / "clock")


@pytest.fixture
def node(clock: ClockFile) -> Node:
    return Node(has_real_clock=True, **options_for(clock))


def test_a_production_node_rejects_the_clock(clock: ClockFile) -> None:
    with pytest.raises(ConfigFileError, match="only for tests"):
        Node(debug_clock_file=str(clock.path))
    node = Node(enable_debug_command="yes")
    assert "immutable" in node.error("CONFIG", "SET", "debug-clock-file", str(clock.path))
    assert "keeps real time" in node.error("DEBUG", "CLOCK-MOVED")


@pytest.mark.parametrize("start_s", [0, PAST_S, FUTURE_S])
def test_data_follows_the_clock_and_the_server_does_not(node: Node, clock: ClockFile, start_s: int) -> None:
    began_s = int(time.time())
    stop_at(clock, start_s)
    node.ask("SET", "key", 1, "EX", 1000)
    assert node.ask("XADD", "stream", "*", "f", 1).startswith(b"%d-" % (start_s * 1000))
    node.ask("XGROUP", "CREATE", "stream", "group", 0)
    node.ask("XREADGROUP", "GROUP", "group", "ada", "STREAMS", "stream", ">")
    stop_at(clock, start_s + 900)
    assert node.ask("TIME") == node.ask("EVAL", "return redis.call('TIME')", 0) == [b"%d" % (start_s + 900), b"0"]
    assert (node.ask("OBJECT", "IDLETIME", "key"), node.ask("PTTL", "key")) == (900, 100_000)
    assert node.ask("XPENDING", "stream", "group", "-", "+", 1)[0][2] == 900_000
    assert node.ask("XINFO", "CONSUMERS", "stream", "group")[0][5::2] == [900_000, 900_000]
    node.ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    node.ask("PING")
    assert began_s <= node.ask("SLOWLOG", "GET")[0][1] <= node.server.clock.instant().unix_ms // 1000 <= time.time()


def test_jumps_either_way_delete_exactly_what_has_expired(node: Node, clock: ClockFile) -> None:
    rng, now_s, ends_s = Random(1), PAST_S, {}
    stop_at(clock, now_s)
    for step in range(30):
        ttl_s = rng.randint(1, 5)
        for name in (f"{step}:{number}" for number in range(1500 if step == 3 else 5)):
            node.ask("SET", name, 1, "EX", ttl_s)
            node.ask("HSETEX", f"hash:{name}", "EX", ttl_s, "FIELDS", 1, "f", 1)
            ends_s[name] = now_s + ttl_s
        stop_at(clock, now_s := now_s + (ttl_s if step == 3 else rng.randint(-3, 4)))
        assert node.ask("DEBUG", "CLOCK-MOVED") == b"OK"
        ends_s = {name: end_s for name, end_s in ends_s.items() if end_s > now_s}
        assert node.ask("DBSIZE") == 2 * len(ends_s)


def test_a_jump_wakes_a_claim_but_ends_no_timeout(node: Node, clock: ClockFile) -> None:
    node.ask("XADD", "stream", "1-1", "f", 1)
    node.ask("XGROUP", "CREATE", "stream", "group", 0)
    node.ask("XREADGROUP", "GROUP", "group", "ada", "STREAMS", "stream", ">")
    claimer = wait(node, "XREADGROUP", "GROUP", "group", "b", "BLOCK", "0", "CLAIM", "999999", "STREAMS", "stream", ">")
    popper = wait(node, "BLPOP", "list", "1000")
    stop_at(clock, FUTURE_S)
    node.ask("DEBUG", "CLOCK-MOVED")
    assert served(claimer)[0][1][0][0] == b"1-1"
    assert popper.blocked.deadline_ms > node.server.clock.monotonic_ms


@pytest.mark.parametrize("appendonly", ["yes", "no"])
@in_virtual_time
def test_nodes_load_and_copy_data_under_the_time_that_was_set_while_they_were_down(
    processes: SimulatedProcesses, appendonly: str, tmp_path: Path
) -> None:
    stop_at(clock := ClockFile.create(tmp_path / "clock"), PAST_S)
    first = processes.node(appendonly=appendonly, appendfsync="always", **options_for(clock))
    first.call("SET", "short", 1, "EX", 900)
    first.call("SET", "long", 1, "EX", 1000)
    first.call("HSETEX", "hash", "EX", 1000, "FIELDS", 1, "f", 1)
    if appendonly == "no":
        first.call("SAVE")
    first.kill()
    stop_at(clock, PAST_S + 900)
    first.start()
    added = processes.node(**options_for(clock))
    added.call("REPLICAOF", first.host, first.port)
    wait_until(lambda: b"link_status:up" in added.call("INFO", "replication"), "the replica is in sync")
    added.call("REPLICAOF", "NO", "ONE")
    for each in (first, added):
        assert (each.call("TTL", "short"), each.call("PTTL", "long")) == (-2, 100_000)
        assert each.call("HPTTL", "hash", "FIELDS", 1, "f") == [100_000]
