"""Caches and rate limiters for the bundled clients and redis-py's.

With a blocking client, methods return their result. With an asyncio or Trio client, await them. All durations are in
seconds.

```python
limiter = TokenBucket(client, limit=100, period=60)
if not limiter.hit("user:7").allowed:
    ...
```
"""

from .cache import Cache, Serializer
from .decorator import CachedFunction, cached
from .errors import BacklogFullError, OverloadedError, UnavailableError
from .limiters import Decision, FixedWindow, RateLimiter, SlidingWindow, TokenBucket
from .write_behind import WriteBehindCache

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
