"""Form a cluster from running nodes for `create`, which unlike `apply` leaves a formed one alone."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.connections import Access, AdminConnection, in_parallel
from ..admin.durability import MODE, Durability
from ..admin.plan import Address, ShardLayout, choose_replicas, plan_layout
from ..admin.settings import read_settings
from ..admin.topology import Member, Topology, read_member
from ..admin.waiting import describe_unjoined, describe_unready, wait_until_members
from ..errors import NodeRefused, OperatorError, PlanError
from .runner import Runner
from .spec import ClusterSpec

AGREEMENT_TIMEOUT_S = 2.0


@dataclass(frozen=True, slots=True)
class CreateResult:
    """The result of `create_cluster`.

    Attributes:
        shards: The layout, or None if the nodes already formed a cluster.
    """

    shards: list[ShardLayout] | None
    members: Sequence[Member]


def create_cluster(
    addresses: Sequence[Address],
    replicas: int | None,
    access: Access,
    report: Callable[[str], None],
    answer_timeout_s: float = 0.0,
    durability: Durability | None = None,
) -> CreateResult:
    """Form a cluster or finish forming it, and wait until it is ready. A complete one is left unchanged.

    Witnesses join without being part of a shard. `report` is called before each step. Nodes have `answer_timeout_s` to
    start responding. Without `durability`, the nodes' own configuration decides the mode.

    Raises:
        OperatorError: If a node is unreachable, holds data or belongs to another cluster, or if a step keeps failing.
    """
    plan_layout(addresses, replicas or 0)  # Reject bad arguments before contacting any node.
    connections = [AdminConnection(address, access) for address in addresses]
    with ExitStack() as stack:
        for connection in connections:
            stack.enter_context(connection)
        if answer_timeout_s:
            members = wait_until_members(connections, lambda _: None, answer_timeout_s)
        else:
            members = in_parallel(read_member, connections)
        data_nodes = [each for each in members if not each.myself.is_witness]
        replicas = choose_replicas(replicas, len(data_nodes))
        shards = len(plan_layout([each.address for each in data_nodes], replicas))
        spec = ClusterSpec(shards, replicas, tuple(addresses), durability, keeps_spares=False)
        if foreign := [each for each in members if not each.is_pyredis]:
            if durability == "sync":
                raise OperatorError(f"{foreign[0].address} does not support --durability sync. Nothing was changed.")
            spec = replace(spec, durability=None)
        if _is_formed(members, spec):
            return CreateResult(None, wait_until_members(connections, describe_unready))
        if replicas:
            _require_node_login(data_nodes[0])  # Its catalog may configure the others.
        runner = Runner(spec, access, report, may_create=True)
        runner.preview(AGREEMENT_TIMEOUT_S)
        runner.converge()
        members = in_parallel(read_member, connections)
    topology = Topology({each.node_id: each for each in members})
    layout = [
        ShardLayout(
            each.address, tuple(one.address for one in topology.replicas_of(each.node_id)), *each.myself.ranges[0]
        )
        for each in topology.primaries
    ]
    return CreateResult(layout, members)


def _is_formed(members: Sequence[Member], spec: ClusterSpec) -> bool:
    """Return whether the nodes are one cluster that serves all slots. Raise OperatorError if only some of them are."""
    serving = [each for each in members if sum(view.slot_count for view in each.views.values()) == SLOT_COUNT]
    if not serving:
        return False
    if spec.durability and serving[0].is_sync != (spec.durability == "sync"):
        kind = "a synchronous" if serving[0].is_sync else "an asynchronous"
        first = "" if serving[0].is_sync else "`config set appendonly yes appendfsync always` and "
        raise OperatorError(
            f"the nodes already form {kind} cluster. Nothing was changed. "
            f"To switch it, run {first}`config set {MODE} {spec.durability}`."
        )
    # The last slots are assigned last, unless the first node takes all of them.
    has_one_shard = spec.shards == len(serving[0].slot_map) == 1
    is_all_listed = serving[0].views.keys() <= {each.node_id for each in members}
    if has_one_shard and is_all_listed and sum(each.myself.role == "primary" for each in members) > 1:
        return False
    if describe_unjoined(members):
        raise OperatorError(
            f"{serving[0].address} belongs to a cluster that lacks some of these nodes. Nothing was changed. "
            "Use `apply` or `add-node` to add them, or to replace a member that has lost its nodes.conf."
        )
    return True


def _require_node_login(node: Member) -> None:
    """Raise PlanError if a node has a password, but none with which it could follow another."""
    with suppress(NodeRefused):  # CONFIG may be forbidden.
        values = read_settings(node.connection, ["requirepass", "masterauth", "tls-auth-clients-user"])
        if values["requirepass"] and not values["masterauth"] and values.get("tls-auth-clients-user", "off") == "off":
            raise PlanError(f"{node.address} has `requirepass`, so it needs `masterauth`. Nothing was changed.")
