"""Check that the listed nodes are the cluster that a spec means, before anything is changed."""

from ..admin.catalog import NAME
from ..errors import ClusterUnready, PlanError
from .observe import Observation
from .spec import ClusterSpec


def require_identity(spec: ClusterSpec, cluster: Observation, *, may_create: bool) -> None:
    """Raise PlanError for another cluster, for two or for none, or ClusterUnready if a silent node could tell."""
    if (node := cluster.reference) is None:
        raise ClusterUnready(f"no listed node answers: {cluster.state.silent[0]}")
    if cluster.strangers:
        raise PlanError(f"nodes: {cluster.strangers[0]}, unlike {node.address}. Check the addresses.")
    state, name = cluster.state, cluster.state.catalog.get(NAME, node.cluster_name)
    if spec.name and name not in ("", spec.name):
        raise PlanError(f"{node.address} belongs to the cluster '{name}', not to '{spec.name}'. Check the addresses.")
    if not state.owners and not may_create:
        if state.silent:
            raise ClusterUnready(f"no member of the cluster answers: {state.silent[0]}")
        raise PlanError(
            "no listed node belongs to a cluster. To move a cluster to these nodes, list its current nodes too. "
            "To form a new, empty cluster, use --create."
        )
    if not spec.name or not (state.owners or len(node.views) > 1):
        return
    if may_create:  # It may be repeated, because it may have been interrupted.
        if name and not state.catalog:
            raise ClusterUnready(f"{node.address} is not in touch with a majority of its cluster")
        stored = ClusterSpec.find_stored(state.catalog)
        if stored is None or {*stored.nodes} != {*spec.nodes}:
            raise PlanError(f"--create needs empty nodes, but {node.address} belongs to a cluster")
    elif not name and (state.silent or not all(each.is_listed and each.is_member for each in state.nodes)):
        raise ClusterUnready(
            f"{node.address} belongs to a cluster without a name, and the listed nodes are not exactly its running "
            f"members. If it is the right cluster, run `config set {NAME} {spec.name} --cluster {node.address}`."
        )
