"""pyredis-cluster: a Redis-Cluster-compatible store in Python. What is public is imported when first used."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .client.aio._asyncio import AsyncioClusterClient as AsyncioClusterClient
    from .client.aio._trio import TrioClusterClient as TrioClusterClient
    from .client.exceptions import UnansweredError as UnansweredError
    from .client.sync.client import ClusterClient as ClusterClient
    from .client.transport.options import ReadFrom as ReadFrom

_HOMES = {
    "AsyncioClusterClient": "client.aio._asyncio",
    "ClusterClient": "client.sync.client",
    "ReadFrom": "client.transport.options",
    "TrioClusterClient": "client.aio._trio",
    "UnansweredError": "client.exceptions",
}
__all__ = ["AsyncioClusterClient", "ClusterClient", "ReadFrom", "TrioClusterClient", "UnansweredError"]


def __getattr__(name: str) -> Any:
    home = _HOMES.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(import_module(f".{home}", __name__), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
