"""The versions this node tells: its own, and the Redis release whose behaviour it follows."""

from __future__ import annotations

VERSION = "0.2.0.dev0"
"""This package's own. pyproject.toml, INFO and the C extension take it from here."""

REDIS_VERSION = "7.4.0"
"""Clients and tools decide by it what they may use (HELLO, INFO redis_version, RDB's redis-ver): redis-py's cache, for
one, asks for 7.4."""

REDIS_VERSION_NUMBER = int.from_bytes(bytes(map(int, REDIS_VERSION.split("."))))
"""The same as a number, one byte for each part: scripts compare it."""
