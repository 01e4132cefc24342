"""Choose the nodes that `scale` adds or removes. The choice is saved, and progress is read from the cluster."""

import json
from dataclasses import asdict, dataclass
from statistics import median_high

from .._util.files import write_atomically
from ..admin.plan import lacks_spare_voter
from ..admin.topology import Member, Topology
from ..errors import LaunchError, PlanError
from .directory import SCALE_PLAN_NAME
from .launcher import NODES_MAX, LaunchedCluster
from .migrations import SCALE_PLAN_VERSION, upgrade_scale_plan
from .ports import require_free_ports


@dataclass(frozen=True, slots=True)
class ScalePlan:
    """How a cluster gets to a number of shards.

    Attributes:
        staying: The addresses of the members that remain.
        joining: The ports of the local nodes to start.
        leaving: The ports of the local nodes to delete. If there are any, a joining node is a witness.
    """

    shards: int
    replicas: int
    staying: list[str]
    joining: list[int]
    leaving: list[int]

    @classmethod
    def load(cls, cluster: LaunchedCluster) -> ScalePlan | None:
        """Return the cluster's unfinished plan, if any, or raise LaunchError."""
        path = cluster.directory / SCALE_PLAN_NAME
        try:
            return cls(**upgrade_scale_plan(path, json.loads(path.read_text())))
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise LaunchError(f"cannot read {path}: {error}. Use --start-over to discard it.") from error

    def save(self, cluster: LaunchedCluster) -> None:
        path = cluster.directory / SCALE_PLAN_NAME
        try:
            write_atomically(path, json.dumps({"version": SCALE_PLAN_VERSION, **asdict(self)}) + "\n")
        except OSError as error:
            raise LaunchError(f"cannot write {path}: {error.strerror}") from error

    @staticmethod
    def delete(cluster: LaunchedCluster) -> None:
        (cluster.directory / SCALE_PLAN_NAME).unlink(missing_ok=True)


def plan_scale(cluster: LaunchedCluster, topology: Topology, shards: int, first_port: int | None) -> ScalePlan:
    """Remove the newest shards, or add shards of the usual size, starting with any empty primaries.

    Raises:
        OperatorError: If the nodes would be too many, or a port is in use.
    """
    serving = [topology.shard_of(node_id) for node_id, slots in topology.owned.items() if slots]
    order = {node.port: index for index, node in enumerate(cluster.nodes)}

    def age(member: Member) -> int:
        return order.get(member.address.port, -1)

    serving.sort(key=lambda shard: min(map(age, shard)))
    size = median_high(map(len, serving))
    if shards * size > NODES_MAX:
        raise PlanError(f"{shards} shards need {shards * size} nodes, and a local cluster has at most {NODES_MAX}")
    leaving_ids = [member.node_id for shard in serving[shards:] for member in shard]
    staying = sorted((each for each in topology.members.values() if each.node_id not in leaving_ids), key=age)
    data_nodes = len(staying) - len(topology.witnesses)
    joining: list[int] = []
    port = first_port - 1 if first_port else 0
    while shards > len(serving) and data_nodes + len(joining) < shards * size:
        port = port + 1 if first_port else cluster.next_port(above=port)
        require_free_ports(cluster.bind, port)
        joining.append(port)
    replicas = min(size, (data_nodes + len(joining)) // shards) - 1
    leaving = [node.port for node in map(cluster.find_node, leaving_ids) if node]
    if leaving and topology.is_sync and lacks_spare_voter(len(staying), replicas):
        joining.append(first_port or cluster.next_port())
        require_free_ports(cluster.bind, joining[0])
    return ScalePlan(shards, replicas, [str(each.address) for each in staying], joining, leaving)
