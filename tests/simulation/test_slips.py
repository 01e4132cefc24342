"""One slip by an operator costs no cluster. tests/cluster/apply has the slips with `apply`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.admin.evictions import list_setting_losses
from pyredis_cluster.admin.losses import LossRefused, Risk
from pyredis_cluster.admin.membership import forget_node
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.recovery import choose_successor, describe_outages
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.diagnostics.check import plan_repairs
from pyredis_cluster.errors import NodeRefused, OperatorError
from pyredis_cluster.resharding.fix import fix_slots

from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import GATEWAY_PORT, Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

in_two_shards = simulated(topology="cluster", shards=2, replicas=1)


def start_empty_node(world: World) -> Node:
    (node := world.create_data_node()).start()
    wait_for(world, lambda: node.is_ready)
    return node


@contextmanager
def before_forget(action: Callable[[], None]) -> Iterator[None]:
    """Run `action` whenever a tool has made its checks, and is about to send CLUSTER FORGET."""
    call = AdminConnection.call

    def call_late(connection: AdminConnection, *args: object, **options: object) -> object:
        if args[:2] == ("CLUSTER", "FORGET"):
            action()
        return call(connection, *args, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AdminConnection, "call", call_late)
        yield


def promote(world: World, replica: Node, *, seen_by: Node) -> None:
    replica.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: seen_by.core.nodes[replica.core.myself.id].owned)


@pytest.mark.parametrize("will_stop", [False, True])
@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize("keys", [0, 1])
@pytest.mark.parametrize("noticed_by", ["tool", "member", "replica"])
@in_two_shards
def test_del_node_spares_a_replica_that_has_just_been_promoted(
    world: World, noticed_by: str, keys: int, is_sync: bool, will_stop: bool
) -> None:
    # FORGET goes to the primary with the lowest ID.
    (other, _), (primary, replica) = sorted(world.list_shards(), key=lambda shard: shard[0].core.myself.id)

    def promote_late() -> None:
        if noticed_by != "tool":
            promote(world, replica, seen_by=other)
            other.core.config.allow_data_loss = noticed_by == "replica"  # As if the claim were still on its way.

    if keys:
        primary.call("SET", "b" if primary.core.myself.owned & 1 else "a", "kept")
    with read_topology([other.address], world.access) as topology, before_forget(promote_late):
        if noticed_by == "tool":
            promote(world, replica, seen_by=other)
        with pytest.raises(OperatorError, match=r"slots|only copy"):
            forget_node(topology, replica.core.myself.id, will_stop=will_stop)
    settle(world)
    assert all(node.core.health.ok and len(node.core.nodes) == 4 for node in world.nodes)
    assert primary.call("DBSIZE") == replica.call("DBSIZE") == keys


@simulated(topology="cluster", shards=1, replicas=2)
def test_del_node_keeps_the_majority(world: World) -> None:
    primary, running, stopped = world.nodes
    stopped.machine.cut_power()
    wait_for(world, lambda: primary.core.view.failed)
    with read_topology([primary.address], world.access) as topology:
        with pytest.raises(LossRefused, match=r"1 of the 3 current voters.*--allow-majority-loss"):
            forget_node(topology, running.core.myself.id, allowed={Risk.DATA})
        assert len(primary.core.nodes) == 3
        forget_node(topology, running.core.myself.id, allowed={Risk.MAJORITY})
    assert not primary.core.health.ok  # The stopped node might only be cut off, and have been elected.
    with read_topology([primary.address], world.access) as topology:
        forget_node(topology, next(iter(primary.core.view.failed)), allowed={Risk.DATA})
    wait_for(world, lambda: primary.core.health.ok)


@simulated(topology="cluster", shards=1, replicas=3)
def test_half_that_still_serves_keeps_its_voters(world: World) -> None:
    primary, running, *stopped = world.nodes
    for node in stopped:
        node.machine.cut_power()
    world.scheduler.sleep(3)
    with read_topology([primary.address], world.access) as topology, pytest.raises(LossRefused, match="1 of the 4"):
        forget_node(topology, running.core.myself.id)
    with pytest.raises(NodeRefused, match="--allow-majority-loss"):
        primary.call("CLUSTER", "FORGET", running.core.myself.id, timeout_ms=10_000)
    primary.call("SET", "k", "served")


@simulated(topology="cluster", shards=1, replicas=2)
def test_removal_by_a_member_that_is_cut_off_leaves_the_others_their_majority(world: World) -> None:
    primary, leaving, staying = world.nodes
    primary.call("SET", "k", "kept")
    settle(world)
    with read_topology([primary.address], world.access) as topology, world.partition([primary]):
        with pytest.raises(OperatorError):
            forget_node(topology, leaving.core.myself.id)
        (successor,) = (node for node in (leaving, staying) if node.core.myself.owned)
        assert successor.call("GET", "k") == b"kept"


@pytest.mark.parametrize("is_sync", [False, True])
@in_two_shards
def test_majority_flag_does_not_remove_a_promoted_replica(world: World, is_sync: bool) -> None:
    (other, _), (_, replica) = sorted(world.list_shards(), key=lambda shard: shard[0].core.myself.id)
    with (
        read_topology([other.address], world.access) as topology,
        before_forget(partial(promote, world, replica, seen_by=other)),
        pytest.raises(NodeRefused, match=r"FORGET would remove .* slots|only copy"),
    ):
        forget_node(topology, replica.core.myself.id, allowed={Risk.MAJORITY})


@in_two_shards
def test_node_in_a_minority_forgets_an_owner_only_if_data_loss_is_allowed(world: World) -> None:
    (alone, _), (owner, _) = world.list_shards()
    owner_id = owner.core.myself.id
    for node in world.nodes:
        if node is not alone:
            node.machine.cut_power()
    wait_for(world, lambda: alone.core.health.is_isolated)
    with pytest.raises(NodeRefused, match="owns slots"):
        alone.call("CLUSTER", "FORGET", owner_id)
    alone.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    alone.call("CLUSTER", "FORGET", owner_id)


@pytest.mark.parametrize("delay_s", [0, 3])
@simulated(topology="cluster", shards=3, replicas=1, directives={"cluster-replica-validity-factor": "0"})
def test_half_of_a_split_cluster_does_not_make_itself_the_majority(world: World, delay_s: int) -> None:
    (serving, successor), (near, leaving), (far, _) = world.list_shards()
    with world.partition([serving, far, leaving]):
        world.scheduler.sleep(delay_s)
        near.call("CLUSTER", "FORGET", leaving.core.myself.id)
        world.scheduler.sleep(10)
        assert successor.data.state.is_replica
        near.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
        near.call("CLUSTER", "FORGET", far.core.myself.id)
        wait_for(world, lambda: not successor.data.state.is_replica)


def remove_dead_owner(world: World) -> list[Node]:
    """Leave slot 0 without an owner, and return the remaining nodes."""
    dead, *others = world.nodes
    dead.machine.cut_power()
    wait_for(world, lambda: others[0].core.view.failed)
    others[0].call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    others[0].call("CLUSTER", "FORGET", next(iter(others[0].core.view.failed)))
    wait_for(world, lambda: all(len(node.core.nodes) == len(others) for node in others))
    return others


@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize("command", ["ADDSLOTS 0", "SETSLOT 0 NODE {}"])
@simulated(topology="cluster", shards=4, replicas=0)
def test_unassigned_slot_is_claimed_only_with_a_majority(world: World, command: str, is_sync: bool) -> None:
    first, _, last = remove_dead_owner(world)
    with world.partition([last]):
        with pytest.raises(OperatorError):
            last.call("CLUSTER", *command.format(last.core.myself.id).split(), timeout_ms=10_000)
        first.call("CLUSTER", *command.format(first.core.myself.id).split())
    wait_for(world, lambda: last.core.nodes[first.core.myself.id].owned & 1)


@simulated(topology="cluster", shards=3, replicas=0)
def test_outdated_fix_takes_no_slot_that_has_got_an_owner(world: World) -> None:
    nodes = remove_dead_owner(world)
    with read_topology([nodes[0].address], world.access) as topology:
        repairs = plan_repairs(topology)
        [other] = (node for node in nodes if node.core.myself.id != repairs[0].owner)
        other.call("CLUSTER", "ADDSLOTS", 0)
        world.scheduler.sleep(0.5)
        with pytest.raises(NodeRefused, match="already busy"):
            fix_slots(topology, repairs, lambda _: None)
    assert other.core.myself.owned & 1


@simulated(topology="cluster", shards=1, replicas=4)
def test_two_removals_at_once_keep_the_majority(world: World) -> None:
    primary, _, *running, stopped = world.nodes
    stopped.machine.cut_power()
    wait_for(world, lambda: primary.core.view.failed)
    checked = []

    def await_other_tool() -> None:
        checked.append(True)
        wait_for(world, lambda: len(checked) == 2)

    def remove(node: Node) -> None:
        with read_topology([node.address], world.access) as topology, suppress(NodeRefused):
            forget_node(topology, node.core.myself.id)

    with before_forget(await_other_tool):
        for thread in [world.operator.spawn("del-node", partial(remove, node)) for node in running]:
            thread.join()
    assert primary.core.health.ok and len(primary.core.nodes) == 4
    primary.call("CATALOG", "SET", "hz", 20)
    with read_topology([primary.address], world.access) as topology, pytest.raises(LossRefused):
        forget_node(topology, world.nodes[1].core.myself.id)


@in_two_shards
def test_empty_node_that_forgets_all_peers_removes_no_copy(world: World) -> None:
    primaries, empty = world.list_primaries(), start_empty_node(world)
    primaries[0].call("CLUSTER", "MEET", *empty.client_endpoint)
    wait_for(world, lambda: empty.core.health.ok and len(empty.core.nodes) == 5)
    for node in world.data_nodes:
        with suppress(NodeRefused):
            empty.call("CLUSTER", "FORGET", node.core.myself.id)
    world.scheduler.sleep(2)
    assert all(node.core.health.ok and len(node.core.nodes) == 5 for node in primaries)


@pytest.mark.parametrize("is_invited", [False, True])
@in_two_shards
def test_nodes_that_have_met_each_other_cannot_bring_their_mode_into_a_cluster(world: World, is_invited: bool) -> None:
    member, first, second = world.nodes[0], start_empty_node(world), start_empty_node(world)
    member.call("CATALOG", "CREATE")
    first.call("CLUSTER", "MEET", *second.client_endpoint)
    world.scheduler.sleep(1)
    first.call("CONFIG", "SET", "cluster-durability", "sync")
    inviter, invited = (member, first) if is_invited else (first, member)
    inviter.call("CLUSTER", "MEET", *invited.client_endpoint)
    world.scheduler.sleep(2)
    assert not member.core.durability.is_sync
    assert len(member.core.nodes) == 4


@pytest.mark.parametrize("with_id", ["", "first", "second", "first second"])
@pytest.mark.parametrize("contact", ["is invited", "invites", "newcomer"])
@in_two_shards
def test_member_that_has_moved_to_another_cluster_does_not_connect_the_two(
    world: World, contact: str, with_id: str
) -> None:
    member, moved, other = world.nodes[0], world.nodes[3], start_empty_node(world)
    other.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    assert not member.core.view.find_cluster_id()
    for name in with_id.split():
        (member if name == "first" else other).call("CATALOG", "CREATE")
    moved.call("CLUSTER", "RESET")  # It keeps its ID, and the first cluster has not forgotten it.
    other.call("CLUSTER", "MEET", *moved.client_endpoint)
    world.scheduler.sleep(2)
    meetings = {"is invited": (member, moved), "invites": (moved, member)}
    inviter, invited = meetings.get(contact) or (member, start_empty_node(world))
    inviter.call("CLUSTER", "MEET", *invited.client_endpoint)
    world.scheduler.sleep(5)
    size = 4 + (contact == "newcomer")
    assert (len(member.core.nodes), len(other.core.nodes)) == (size, 2)
    with read_topology([member.address], world.access) as topology:
        assert (len(topology.members), [*topology.unreachable]) == (size - 1, [moved.core.myself.id])


@simulated(topology="cluster", shards=3, replicas=1, persistence="always")
def test_member_that_has_missed_a_failover_does_not_mislead_the_tools(world: World) -> None:
    (primary, promoted), (healthy, cut_off), _ = world.list_shards()
    promoted_id = promoted.core.myself.id
    with world.partition([cut_off]):
        primary.machine.cut_power()
        wait_for(world, lambda: healthy.core.nodes[promoted_id].owned)
        promoted.machine.cut_power()
        primary.start()
        wait_for(world, lambda: healthy.core.nodes[promoted_id].failed and primary.is_ready)
        for seed in (healthy, cut_off):
            with read_topology([seed.address], world.access) as topology:
                assert promoted_id in topology.key_holders
                with pytest.raises(OperatorError, match="still owns slots"):
                    forget_node(topology, promoted_id)


@pytest.mark.parametrize("mode", ["FORCE", "TAKEOVER"])
@simulated(topology="cluster", shards=1, replicas=2)
def test_forced_failover_notices_a_link_that_is_cut_silently(world: World, mode: str) -> None:
    primary, connected, cut_off = world.nodes
    with world.partition([cut_off]):
        primary.call("SET", "k", "later")
        with read_topology([primary.address], world.access) as topology:
            assert topology.members[cut_off.core.myself.id].link_up
            choose_successor(topology, connected.core.myself.id, mode)
            with pytest.raises(LossRefused, match="has later data"):
                choose_successor(topology, cut_off.core.myself.id, mode)


@simulated(topology="cluster", shards=1, replicas=1)
def test_remedy_first_suspects_the_tool_if_a_replica_reaches_the_primary(world: World) -> None:
    primary, replica = world.nodes
    with (
        world.network.block_ports([(world.operator.machine, primary.client_endpoint)]),
        read_topology([replica.address], world.access) as topology,
    ):
        [remedy] = describe_outages(topology)
        assert "first check the tool's network" in remedy.partition("failover")[0]
        assert f"no reachable primary. {primary.address} is unreachable: " in topology.describe_unserved_slots()


@pytest.mark.parametrize("mode", ["FORCE", "TAKEOVER"])
@simulated(topology="cluster", shards=1, replicas=1)
def test_forcing_the_replica_of_an_unreachable_primary_is_a_loss(world: World, mode: str) -> None:
    primary, replica = world.nodes
    with world.partition([replica]):
        primary.call("SET", "k", "v")
        primary.machine.cut_power()
    with read_topology([replica.address], world.access) as topology:
        [remedy] = describe_outages(topology)
        assert "--allow-data-loss" in remedy
        with pytest.raises(LossRefused, match="has 0 keys"):
            choose_successor(topology, replica.core.myself.id, mode)


@pytest.mark.parametrize("path", ["gateway", "relay", "fan-out"])
@simulated(topology="cluster", shards=2, replicas=0, seed=5, directives={"cluster-node-timeout": 5000})
def test_no_request_reaches_another_cluster_at_a_members_address(world: World, path: str) -> None:
    (away, member), (relay,), stranger = world.nodes[:2], world.relays, world.create_data_node()
    through = {
        "gateway": Address(member.address.host, GATEWAY_PORT),
        "relay": Address(relay.address.host, GATEWAY_PORT),
    }

    def call(*command: object) -> object:
        with AdminConnection(through.get(path, member.address), world.access) as connection:
            return connection.call(*command)

    stranger.start()
    wait_for(world, lambda: stranger.is_ready)
    stranger.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_for(world, lambda: stranger.core.health.ok)
    for node in stranger, away:
        node.call("CATALOG", "SET", "slowlog-max-len", 10)  # That gives each cluster an ID.
    settle(world)
    call("PING")
    stranger.call("TS.CREATE", "b", "LABELS", "owner", "stranger")
    stranger.call("SAVE")
    for node in away, stranger:
        node.machine.cut_power()
    stranger.move_to(away.address)
    stranger.start()
    wait_for(world, lambda: stranger.is_ready and stranger.core.health.ok)
    with pytest.raises(OperatorError):
        call(*("TS.QUERYINDEX", "owner=stranger") if path == "fan-out" else ("EXISTS", "b"))


@pytest.mark.parametrize(
    ("before", "change", "is_loss"),
    [
        ({}, {"shutdown-on-sigterm": "NOSAVE"}, True),
        ({}, {"shutdown-on-sigterm": "failover"}, False),
        ({"appendonly": "yes"}, {"shutdown-on-sigterm": "nosave"}, False),
        ({"appendonly": "yes", "shutdown-on-sigterm": "nosave"}, {"appendonly": "no"}, True),
        ({"save": "", "shutdown-on-sigterm": "save"}, {"shutdown-on-sigterm": "default"}, True),
    ],
)
@simulated(topology="cluster", shards=1, replicas=0, persistence="rdb")
def test_skipping_the_last_snapshot_is_a_loss(
    world: World, before: dict[str, str], change: dict[str, str], is_loss: bool
) -> None:
    (node,) = world.nodes
    node.call("SET", "k", "unsaved")
    for name, value in before.items():
        node.call("CONFIG", "SET", name, value)
    with read_topology([node.address], world.access) as topology:
        assert bool([*list_setting_losses(topology, change)]) is is_loss
