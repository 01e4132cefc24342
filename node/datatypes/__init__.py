"""The registry of value types, and the built-in types.

`values` holds the data structures. This package describes how each is saved, loaded, measured, hashed and rewritten.
"""

from . import array, hash, list, module, set, stream, string, zset

__all__ = ["array", "hash", "list", "module", "set", "stream", "string", "zset"]
