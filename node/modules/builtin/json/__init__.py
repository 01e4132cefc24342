"""The built-in JSON module: the JSON.* commands of Redis 8."""

from .commands import module

__all__ = ["module"]
