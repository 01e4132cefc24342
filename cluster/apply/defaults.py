"""Choose the settings with which running nodes form a cluster, and reject a shape that does not suit its mode."""

from collections.abc import Sequence

from ..admin.durability import MIN_REPLICAS, MODE, SNAPSHOT_SETTINGS, SYNC_SETTINGS, sync_settings
from ..admin.plan import lacks_spare_voter
from ..admin.settings import read_settings
from ..admin.topology import Member
from ..errors import NodeRefused, PlanError
from .spec import ClusterSpec


def choose_defaults(spec: ClusterSpec, nodes: Sequence[Member]) -> dict[str, str]:
    """Return the settings of a new cluster. If the spec names no mode, the first data node's configuration decides.

    Raises:
        PlanError: If sync mode would lack a third voter.
    """
    nodes = [node for node in nodes if node.is_pyredis and not node.myself.is_witness]
    if not nodes:
        return {}
    try:
        own = [read_settings(node.connection, [MODE, *SYNC_SETTINGS]) for node in nodes]
    except NodeRefused:
        if spec.durability:
            raise
        return {}  # CONFIG may be forbidden.
    if (spec.durability or own[0][MODE]) == "async":
        has_default_aof = all(node.info.get("aof_by_default") == "1" for node in nodes)
        defaults = {**SNAPSHOT_SETTINGS} if spec.durability and has_default_aof else {}
    else:
        require_third_voter(spec)
        defaults = sync_settings(spec.replicas)
        if minimum := max(int(each[MIN_REPLICAS]) for each in own):
            defaults[MIN_REPLICAS] = str(minimum)
    # `everysec` is no choice: it is Redis's default, and loses acknowledged writes when all nodes are killed.
    if all(each["appendfsync"] == "no" for each in own):
        defaults.pop("appendfsync", None)
    return defaults


def require_third_voter(spec: ClusterSpec) -> None:
    """Raise PlanError if a spec would leave a primary and its replica without a majority when either fails."""
    if lacks_spare_voter(len(spec.nodes), spec.replicas):
        raise PlanError(
            "in sync mode, two nodes stop serving when either fails: one survivor is not a majority. Nothing was "
            "changed. Add the address of a third node, which may have `cluster-witness yes`, or use async mode."
        )
