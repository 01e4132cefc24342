"""Caches and rate limiters for the bundled clients and redis-py's.

With a blocking client, methods return their result. With an asyncio or Trio client, await them. All durations are in
seconds.

```python
limiter = TokenBucket(client, limit=100, period=60)
if not limiter.hit("user:7").allowed:
    ...
```
"""

from pyredis_cluster.client.recipes.cache import Cache, Serializer
from pyredis_cluster.client.recipes.decorator import CachedFunction, cached
from pyredis_cluster.client.recipes.errors import BacklogFullError, OverloadedError, UnavailableError
from pyredis_cluster.client.recipes.limiters import Decision, FixedWindow, RateLimiter, SlidingWindow, TokenBucket
from pyredis_cluster.client.recipes.write_behind import WriteBehindCache

__all__ = [
    "BacklogFullError",
    "Cache",
    "CachedFunction",
    "Decision",
    "FixedWindow",
    "OverloadedError",
    "RateLimiter",
    "Serializer",
    "SlidingWindow",
    "TokenBucket",
    "UnavailableError",
    "WriteBehindCache",
    "cached",
]
