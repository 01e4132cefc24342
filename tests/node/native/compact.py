"""A helper to fill a `CompactDict`, whose constructor takes no arguments."""

from collections.abc import Iterable
from typing import Any

from pyredis_cluster.node.storage.table import CompactDict


def build_compact_dict(pairs: Iterable[tuple[bytes, Any]]) -> CompactDict[bytes, Any]:
    result: CompactDict[bytes, Any] = CompactDict()
    for key, value in pairs:
        result[key] = value
    return result
