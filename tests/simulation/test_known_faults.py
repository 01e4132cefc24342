"""One history for each entry of tests/simulator/nodes/known_faults.py. A test that passes has to lose its mark."""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps

import pytest
from pyredis_cluster.admin.membership import forget_node
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.errors import OperatorError

from tests.simulator.nodes.catalog import CatalogChanges, has_accepted_change, read_version
from tests.simulator.nodes.faults.membership import add
from tests.simulator.nodes.faults.state_files import CATALOG_FILE, put_file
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


slow_cluster = simulated(topology="cluster", shards=2, replicas=1, slow_s=1.0)


@known("catalog-needs-fast-disks", "NOQUORUM")
@slow_cluster
def test_catalog_changes_on_slow_machines(world: World) -> None:
    for version, node in enumerate(world.data_nodes, start=1):
        assert node.call("CATALOG", "SET", "slowlog-max-len", version, timeout_ms=60_000) == version


@known("sentinel-needs-fast-replies", "+sdown")
@simulated(topology="sentinel", replicas=1, slow_s=0.15)
def test_sentinel_waits_for_replies_that_come_within_its_timeout(world: World) -> None:
    world.scheduler.sleep(20)  # Sentinel never drops a new link.
    [primary], first_line = world.list_primaries(), len(world.timeline.lines)
    primary.machine.delay_s = 0.4 * world.settings.sentinel.down_after_ms / 1000
    world.scheduler.sleep(300)
    assert not [line for line in world.timeline.lines[first_line:] if "+sdown" in line]


three_nodes = simulated(topology="cluster", shards=3, replicas=0, directives={"cluster-require-full-coverage": "no"})


def kill(node: Node) -> None:
    node.process.terminate(signal.SIGKILL)


def try_to_set(node: Node, name: str, value: int) -> None:
    with suppress(OperatorError):
        node.call("CATALOG", "SET", name, value, timeout_ms=10_000)


@known("joiner-erases-its-promise", "forked-catalog: version 1")
@simulated(topology="cluster", shards=1, replicas=2)
def test_first_version_of_the_catalog_has_one_content(world: World) -> None:
    CatalogChanges(world)
    first, second, _ = world.data_nodes  # The replicas have joined as empty nodes.
    first.data.catalog._agreement._highest_ballot = 1 << 40  # Otherwise chance decides whose ballot is higher.
    first.interrupt_when(partial(has_accepted_change, first), first.process.freeze)
    second.interrupt_when(partial(read_version, second), second.process.freeze)
    for node, name in ((first, "slowlog-max-len"), (second, "acllog-max-len")):
        world.operator.spawn("catalog", partial(try_to_set, node, name, 1000))
        world.scheduler.sleep(0.1)
    first.process.thaw()
    world.scheduler.sleep(0.1)
    second.process.thaw()
    settle(world)


@known("catalog-votes-are-lost-with-its-file", "the user is back")
@three_nodes
def test_deleted_catalog_does_not_bring_a_revoked_user_back(world: World) -> None:
    first, second, absent = world.data_nodes
    first.call("CATALOG", "SET", "users", "user app on >app ~* +@all")
    settle(world)
    kill(absent)
    first.call("CATALOG", "SET", "users", "", timeout_ms=5000)
    kill(first)
    kill(second)
    put_file(second.machine.disk, CATALOG_FILE, None)
    second.may_exit = True
    second.start()
    absent.start()
    world.scheduler.sleep(3)
    assert not absent.core.health.ok or b"app" not in absent.call("ACL", "USERS"), "the user is back"


@known("joiners-outvote-a-chosen-change", "forked-catalog: version 2")
@three_nodes
def test_version_has_one_content_although_nodes_join_before_it_is_announced(world: World) -> None:
    CatalogChanges(world)
    proposer, voter, absent = world.data_nodes
    proposer.call("CATALOG", "CREATE")
    settle(world)
    kill(absent)
    proposer.interrupt_when(lambda: read_version(proposer) > 1, partial(kill, proposer))
    try_to_set(proposer, "slowlog-max-len", 1000)
    absent.start()
    for node in (world.create_data_node(), world.create_data_node()):
        node.start()
        add(world, node, [voter, absent])
    kill(voter)
    try_to_set(absent, "acllog-max-len", 1000)
    proposer.start()
    voter.start()
    settle(world)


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
