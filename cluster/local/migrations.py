"""Bring the files of a local cluster to their current formats. Each function raises LaunchError for a later one."""

from pathlib import Path
from typing import Any

from pyredis_cluster.gossip.model import nodes_conf
from pyredis_cluster.gossip.model.errors import CorruptedConfig, NewerConfig
from pyredis_cluster.gossip.model.member import WITNESS
from pyredis_cluster.node.storage.codecs.versions import check_version

from ..admin.plan import Address
from ..errors import LaunchError
from .directory import NODES_FILE_NAME

DESCRIPTION_VERSION = 1
SCALE_PLAN_VERSION = 1


def upgrade_description(path: Path, fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of cluster.json, with those that releases up to 0.2.0 lacked."""
    check_version(path, fields["version"], DESCRIPTION_VERSION, LaunchError)
    nodes = [{"gateway_port": None, "sentinel": False, **node} for node in fields["nodes"]]
    return {"id": "", "changed_password": None, **fields, "nodes": nodes}


def upgrade_scale_plan(path: Path, fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of scale.json without the version. Raises OSError or ValueError."""
    fields = {"version": 1, **fields}
    check_version(path, fields.pop("version"), SCALE_PLAN_VERSION, LaunchError)
    if "staying" in fields:
        return fields
    # 0.2.0 listed the joining ports by shard and the leaving nodes by ID. Only nodes.conf has the other members.
    states = {int(each.parent.name): _read_state(each) for each in path.parent.glob(f"[0-9]*/{NODES_FILE_NAME}")}
    joining = [port for shard in fields["joining"] for port in shard]
    leaving = sorted(port for port, state in states.items() if state.my_id in fields["leaving"])
    members = states[min(states.keys() - {*joining, *leaving})].records.values()
    staying = [each for each in members if each.id not in fields["leaving"] and each.port not in joining]
    data_nodes = len(joining) + sum(not each.flags & WITNESS for each in staying)
    return {
        "shards": fields["shards"],
        "replicas": data_nodes // fields["shards"] - 1,
        "staying": [str(Address(each.ip, each.port or each.tls_port)) for each in staying],
        "joining": joining,
        "leaving": leaving,
    }


def _read_state(path: Path) -> nodes_conf.SavedState:
    try:
        return nodes_conf.load(path.read_text(errors="replace"))
    except (CorruptedConfig, NewerConfig) as error:
        raise ValueError(f"{path}: {error}") from None
