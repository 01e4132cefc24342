"""Bring a backup's manifest to the current format, whose version also covers catalog.json."""

from typing import Any

from pyredis_cluster.node.storage.codecs.versions import check_version

from ..errors import OperatorError

FORMAT = 1
_ADDED_IN_0_3: dict[str, object] = {"sequence": 0, "catalog": None, "catalog_error": ""}
_ADDED_IN_0_4 = {"key_counts": (), "database_key_counts": (), "cluster_id": "", "cluster_name": "", "addresses": ()}


def upgrade_manifest(path: object, fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of manifest.json, with those that earlier releases lacked, or raise OperatorError."""
    check_version(path, fields["format"], FORMAT, OperatorError)
    return {**_ADDED_IN_0_3, **_ADDED_IN_0_4, **fields}
