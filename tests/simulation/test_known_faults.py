"""One history for each entry of tests/simulator/nodes/known_faults.py. A test that passes has to lose its mark."""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import suppress
from functools import wraps

import pytest
from pyredis_cluster.admin.membership import forget_node
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.errors import OperatorError

from tests.simulator.nodes.known_faults import KNOWN_FAULTS
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.truth import Truth
from tests.simulator.nodes.world import Node, World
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


@known("sentinel-needs-fast-replies", "+sdown")
@simulated(topology="sentinel", replicas=1, slow_s=0.15)
def test_sentinel_waits_for_replies_that_come_within_its_timeout(world: World) -> None:
    world.scheduler.sleep(20)  # Sentinel never drops a new link.
    [primary], first_line = world.list_primaries(), len(world.timeline.lines)
    primary.machine.delay_s = 0.4 * world.settings.sentinel.down_after_ms / 1000
    world.scheduler.sleep(300)
    assert not [line for line in world.timeline.lines[first_line:] if "+sdown" in line]


def kill(node: Node) -> None:
    node.process.terminate(signal.SIGKILL)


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


@known("stray-primary-outranks-the-real-one", "lost-write")
@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_clean_restart_loses_nothing_to_a_stray_primary(world: World) -> None:
    truth, (primary, stray, follower) = Truth(world), world.data_nodes
    follower.call("REPLICAOF", stray.address.host, stray.address.port)
    wait_for(world, lambda: follower.data.replication.link_up)
    stray.call("REPLICAOF", "NO", "ONE")
    stray.call("SET", "stray", 1)
    primary.call("SET", "later", 1)
    world.scheduler.sleep(0.3)
    with suppress(OperatorError):
        primary.call("SHUTDOWN")
    wait_for(world, lambda: not primary.is_running)
    primary.start()
    settle(world)
    truth.check()


@known("restarted-primary-leads-without-sentinel", "lost-write")
@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_old_snapshot_does_not_overwrite_a_replica_while_the_sentinels_are_frozen(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    primary.call("SAVE")
    primary.call("SET", "later", 1)
    settle(world)
    replica.call("SAVE")
    kill(primary)
    kill(replica)
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.data.pubsub.channels.count(b"__sentinel__:hello"))
    for sentinel in world.sentinels:
        sentinel.process.freeze()
    world.scheduler.sleep(12)
    replica.start()
    world.scheduler.sleep(1)
    for sentinel in world.sentinels:
        sentinel.process.thaw()
    settle(world)
    truth.check()
