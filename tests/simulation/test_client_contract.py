"""The blocking, asyncio and Trio clients keep the promises of their guide."""

from __future__ import annotations

from typing import Any

import pytest

from tests.simulator.nodes.client import changes, contracts
from tests.simulator.nodes.client.application import DRIVERS
from tests.simulator.nodes.client.history import History, describe_cluster
from tests.simulator.nodes.world import World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive


def describe_seed(seed: int) -> Any:
    directives = describe_cluster("hostname" if seed % 2 else "ip")["directives"]
    return pytest.param(seed, directives, id=str(seed), marks=[pytest.mark.long] * (seed > 3))


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize(("seed", "directives"), [*map(describe_seed, range(2, 20))])
@simulated(**describe_cluster("ip"))
def test_history_breaks_no_promise(world: World, seed: int, directives: object, driver: str) -> None:
    History(world, driver).run(contracts.CONTRACTS, changes.PLANNED + changes.FAULTS)
