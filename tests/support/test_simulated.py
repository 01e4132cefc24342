"""Scripted simulations get their settings, and can fail."""

import os

import pytest

from tests.simulator.nodes.script import settle
from tests.simulator.nodes.world import World
from tests.support.simulated import simulated


@pytest.mark.parametrize(("persistence", "expected"), [("always", b"v"), ("none", None)])
@simulated(topology="standalone", replicas=0)
def test_argument_overrides_a_setting(world: World, persistence: str, expected: bytes | None) -> None:
    [node] = world.nodes
    node.call("SET", "k", "v")
    node.machine.cut_power()
    node.start()
    settle(world)
    assert node.call("GET", "k") == expected


@simulated(topology="standalone", replicas=0)
def expect_keys(world: World, count: int) -> None:
    assert world.nodes[0].call("DBSIZE") == count


@simulated(topology="standalone", replicas=0)
def die(world: World) -> None:
    os._exit(1)


def test_failure_shows_the_values_and_the_timeline(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(pytest.fail.Exception, match="assert 0 == 7"):
        expect_keys(count=7)
    assert "Server initialized" in capsys.readouterr().out


@pytest.mark.exhaustive
def test_crash_fails_only_its_own_test() -> None:
    with pytest.raises(EOFError):
        die()
    expect_keys(count=0)
