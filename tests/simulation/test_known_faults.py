"""One history for each entry of tests/simulator/nodes/known_faults.py. A test that passes has to lose its mark."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import wraps

import pytest
from pyredis_cluster.admin.membership import forget_node
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.errors import OperatorError

from tests.simulator.nodes.known_faults import KNOWN_FAULTS
from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.world import World
from tests.support.simulated import Test, simulated

pytestmark = pytest.mark.exhaustive  # The default tier has no place for a test that does not pass.


class ExpectedFailureError(Exception):
    """A script has failed as its known fault explains."""


def known(name: str, symptom: str) -> Callable[[Test], Test]:
    """Expect a `simulated` test to fail with this text. Passing is an error, and so is any other failure."""

    def decorate(test: Test) -> Test:
        @wraps(test)
        def run(**arguments: object) -> None:
            try:
                test(**arguments)
            except pytest.fail.Exception as failure:
                # The message is a traceback, which also quotes the source.
                if any(symptom in line for line in failure.msg.splitlines() if not line.startswith(" ")):
                    raise ExpectedFailureError(symptom) from None
                raise

        run.__wrapped__ = test.__wrapped__  # This is how the other interpreter finds the script.
        reason = f"{name}: {KNOWN_FAULTS[name].summary}"
        return pytest.mark.xfail(reason=reason, raises=ExpectedFailureError, strict=True)(run)

    return decorate


@known("promoted-replica-is-removed", "its slots have no owner")
@simulated(topology="cluster", shards=2, replicas=1)
def test_del_node_spares_a_replica_that_has_just_been_promoted(world: World) -> None:
    (_, replica), (other, _) = world.list_shards()
    with read_topology([other.address], world.access) as topology, suppress(OperatorError):
        replica.call("CLUSTER", "FAILOVER")
        wait_for(world, lambda: not replica.data.state.is_replica)
        forget_node(topology, replica.core.myself.id)
    world.scheduler.sleep(3)
    assert None not in other.core.slot_map.owners, "its slots have no owner"
