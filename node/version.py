"""This package's version, and the Redis version that the node reports."""

VERSION = "0.4.0"
"""The single source of the package version, used by pyproject.toml, INFO and the C extension."""

REDIS_VERSION = "8.8.0"
"""Reported in HELLO, INFO and RDB files. Clients detect features by it."""

REDIS_VERSION_NUMBER = int.from_bytes(bytes(map(int, REDIS_VERSION.split("."))))
"""REDIS_VERSION as an integer with one byte per component, for scripts."""
