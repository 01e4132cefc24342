"""A Redis-Cluster-compatible store in Python.

This package exports the clients and `EmbeddedServer`. `pyredis_cluster.recipes` has caches and rate limiters,
`pyredis_cluster.testing` starts clusters for tests, and `pyredis_cluster.modules` extends the server. All other
modules are internal.

```python
from pyredis_cluster import ClusterClient

with ClusterClient("127.0.0.1", 7000) as client:
    client.set("greeting", "hello")
```
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pyredis_cluster.client.aio._asyncio import AsyncioClusterClient, AsyncioRingClient
    from pyredis_cluster.client.aio._trio import TrioClusterClient, TrioRingClient
    from pyredis_cluster.client.aio.client import AsyncClusterClient, AsyncPipeline, AsyncPubSub
    from pyredis_cluster.client.api.scripts import AsyncScript, Script
    from pyredis_cluster.client.exceptions import UnansweredConnectionError, UnansweredError, UnansweredTimeoutError
    from pyredis_cluster.client.sync.client import ClusterClient, Pipeline, RingClient
    from pyredis_cluster.client.sync.pubsub import PubSub
    from pyredis_cluster.client.transport.options import ClientOptions, ReadFrom

    from .embedded.server import EmbeddedServer
    from .errors import LaunchError

    __version__: str
    """The version of this package."""

__all__ = [
    "AsyncClusterClient",
    "AsyncPipeline",
    "AsyncPubSub",
    "AsyncScript",
    "AsyncioClusterClient",
    "AsyncioRingClient",
    "ClientOptions",
    "ClusterClient",
    "EmbeddedServer",
    "LaunchError",
    "Pipeline",
    "PubSub",
    "ReadFrom",
    "RingClient",
    "Script",
    "TrioClusterClient",
    "TrioRingClient",
    "UnansweredConnectionError",
    "UnansweredError",
    "UnansweredTimeoutError",
    "__version__",
]

# Nodes, the CLI and the pytest plugin import this package too, and must not pay for redis-py or Trio.
_LAZY_EXPORTS = {
    ".client.aio._asyncio": ["AsyncioClusterClient", "AsyncioRingClient"],
    ".client.aio._trio": ["TrioClusterClient", "TrioRingClient"],
    ".client.aio.client": ["AsyncClusterClient", "AsyncPipeline", "AsyncPubSub"],
    ".client.api.scripts": ["AsyncScript", "Script"],
    ".client.exceptions": ["UnansweredConnectionError", "UnansweredError", "UnansweredTimeoutError"],
    ".client.sync.client": ["ClusterClient", "RingClient", "Pipeline"],
    ".client.sync.pubsub": ["PubSub"],
    ".client.transport.options": ["ClientOptions", "ReadFrom"],
    ".embedded.server": ["EmbeddedServer"],
    ".errors": ["LaunchError"],
}


# There is no `__dir__`, because freezegun reads every attribute that it lists.
def __getattr__(name: str) -> Any:
    if name == "__version__":
        return import_module(".node.version", __name__).VERSION
    for module, names in _LAZY_EXPORTS.items():
        if name in names:
            value = globals()[name] = getattr(import_module(module, __name__), name)
            return value
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
