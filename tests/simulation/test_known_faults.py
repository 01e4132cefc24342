"""One history for each entry of tests/simulator/nodes/known_faults.py. A test that passes has to lose its mark."""

from __future__ import annotations

import pytest

from tests.simulator.nodes.known_faults import KNOWN_FAULTS
from tests.simulator.nodes.machine.disk import PAGE_BYTES
from tests.simulator.nodes.script import settle
from tests.simulator.nodes.world import World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive  # The default tier has no place for a test that does not pass.


def known(name: str) -> pytest.MarkDecorator:
    return pytest.mark.xfail(reason=f"{name}: {KNOWN_FAULTS[name].summary}", strict=True)


@known("lost-page-counts-as-damage")
@pytest.mark.parametrize("page", [0, 1], ids=["first", "middle"])
@simulated(topology="standalone", replicas=0, persistence="no")
def test_server_starts_after_losing_a_page_of_its_last_write(world: World, page: int) -> None:
    [node] = world.nodes
    node.call("SET", "synced", 1)
    node.call("BGREWRITEAOF")
    world.scheduler.sleep(1)
    node.machine.disk.sync_all()
    node.call("SET", "unsynced", "x" * 3 * PAGE_BYTES)
    [file] = (file for name, file in node.machine.disk.root.walk() if name.endswith("incr.aof"))
    file.lose_page(page * PAGE_BYTES, PAGE_BYTES)
    node.machine.disk.sync_all()
    node.machine.cut_power()
    node.start()
    settle(world)
    assert node.call("MGET", "synced", "unsynced") == [b"1", None]
