"""The built-in vector set module: the V* commands of Redis 8.

Only `commands`, `arguments` and `value` are imported at startup. The other files need the `search` extra.
"""

from .commands import module

__all__ = ["module"]
