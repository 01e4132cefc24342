"""Errors in reading persisted data. Malformed RDB input always raises `RdbFormatError`, never another exception."""

from pathlib import PurePath


class RdbFormatError(Exception):
    """Invalid RDB data, with the `reason` and the `offset` of the invalid element."""

    def __init__(self, reason: str, offset: int = 0) -> None:
        self.reason = reason
        self.offset = offset
        super().__init__(f"{reason} (at offset {offset})")


class LoadError(Exception):
    """The dataset cannot be loaded at start-up. The node logs the message and exits."""


class DamageError(LoadError):
    """A file is not what was written. Its bytes before `offset` are valid, as far as they have checksums."""

    def __init__(self, path: PurePath, offset: int, reason: str) -> None:
        self.path = path
        self.offset = offset
        super().__init__(f"{path} is damaged{f' at offset {offset}' if offset else ''}: {reason}")


class WrongDataError(LoadError):
    """The files are intact, but are not the ones that this node has last written. The message includes the remedy."""
