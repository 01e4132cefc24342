"""Extend nodes with commands, value types, directives and keyspace listeners that are written in Python.

```python
from pyredis_cluster.modules import Context, Module, WritableKey

module = Module("strings")


@module.command("strrev")
def reverse(context: Context, key: WritableKey) -> int:
    value = context.call("GET", key) or b""
    context.call("SET", key, value[::-1], "KEEPTTL")
    return len(value)
```
"""

from pyredis_cluster.node.modules.api import *  # noqa: F403
from pyredis_cluster.node.modules.api import __all__ as __all__
