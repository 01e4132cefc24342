"""Real clusters and servers for tests, with nodes that you can kill, freeze, partition or make fail.

```python
with LocalCluster(shards=3, replicas=1) as cluster:
    client = redis.RedisCluster.from_url(cluster.url)
    cluster.primary_for("cart:7").kill()
```

The bundled pytest plugin provides them as fixtures such as `redis_cluster` and `redis_node`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ..errors import ClusterUnready, LaunchError, NodeRefused, NodeUnreachable, OperatorError
    from .cluster import LocalCluster
    from .group import Injection
    from .node import LocalNode, Node
    from .sentinel import LocalSentinel
    from .sweep.block import FaultBlock
    from .sweep.function import SweepFailed, sweep_faults
    from .sweep.plan import SweepOptions, SweepResult

__all__ = [
    "ClusterUnready",
    "FaultBlock",
    "Injection",
    "LaunchError",
    "LocalCluster",
    "LocalNode",
    "LocalSentinel",
    "Node",
    "NodeRefused",
    "NodeUnreachable",
    "OperatorError",
    "SweepFailed",
    "SweepOptions",
    "SweepResult",
    "sweep_faults",
]

# pytest imports this package on every run to load the plugin, so the exports are lazy.
_MODULES = dict.fromkeys(__all__, "..errors") | {
    "FaultBlock": ".sweep.block",
    "Injection": ".group",
    "LocalCluster": ".cluster",
    "LocalNode": ".node",
    "LocalSentinel": ".sentinel",
    "Node": ".node",
    "SweepFailed": ".sweep.function",
    "SweepOptions": ".sweep.plan",
    "SweepResult": ".sweep.plan",
    "sweep_faults": ".sweep.function",
}


# There is no `__dir__`, because freezegun reads every attribute that it lists.
def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name], __name__), name)
