"""Errors in reading persisted data. Malformed RDB input always raises `RdbFormatError`, never another exception."""

from __future__ import annotations


class RdbFormatError(Exception):
    """Invalid RDB data, with the `reason` and the `offset` of the invalid element."""

    def __init__(self, reason: str, offset: int = 0) -> None:
        self.reason = reason
        self.offset = offset
        super().__init__(f"{reason} (at offset {offset})")


class LoadError(Exception):
    """The dataset cannot be loaded at start-up. The node logs the message and exits."""
