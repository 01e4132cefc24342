"""Real clusters and servers for tests, with nodes that you can kill, freeze, partition or make fail.

```python
with LocalCluster(shards=3, replicas=1) as cluster:
    client = redis.RedisCluster.from_url(cluster.url)
    cluster.primary_for("cart:7").kill()
```

The bundled pytest plugin provides them as fixtures such as `redis_cluster` and `redis_node`.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ..errors import ClusterUnready, LaunchError, NodeRefused, NodeUnreachable, OperatorError
    from .cluster import LocalCluster
    from .node import LocalNode, Node
    from .sentinel import LocalSentinel

__all__ = [
    "ClusterUnready",
    "LaunchError",
    "LocalCluster",
    "LocalNode",
    "LocalSentinel",
    "Node",
    "NodeRefused",
    "NodeUnreachable",
    "OperatorError",
]

# pytest imports this package on every run to load the plugin, so the exports are lazy.
_MODULES = dict.fromkeys(__all__, "..errors") | {
    "LocalCluster": ".cluster",
    "LocalNode": ".node",
    "LocalSentinel": ".sentinel",
    "Node": ".node",
}


# There is no `__dir__`, because freezegun reads every attribute that it lists.
def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name], __name__), name)
