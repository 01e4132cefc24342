"""Redact secret arguments for MONITOR and the command logs. When in doubt, redact too much."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from ...config.kinds import Flags
from ...config.table import by_name
from ..command import Command

REDACTED = b"(redacted)"
_SENSITIVE = frozenset(name.encode() for name, found in by_name().items() if Flags.SENSITIVE in found.flags)

SecretFinder = Callable[[list[bytes]], Iterable[int]]


def _all_from(first: int) -> SecretFinder:
    return lambda args: range(first, len(args))


def _after_login_word(first: int, words: dict[bytes, int]) -> SecretFinder:
    def find(args: list[bytes]) -> Iterable[int]:
        for index in range(first, len(args)):
            yield from range(index + 1, min(index + 1 + words.get(args[index].upper(), 0), len(args)))

    return find


def _sensitive_values(args: list[bytes]) -> Iterable[int]:
    return [index + 1 for index in range(2, len(args) - 1, 2) if args[index].lower() in _SENSITIVE]


_SECRET_FINDERS: dict[str, SecretFinder] = {
    "acl|deluser": _all_from(2),
    "acl|dryrun": _all_from(4),
    "acl|getuser": _all_from(2),
    "acl|setuser": _all_from(2),
    "auth": _all_from(1),
    "catalog|set": lambda args: range(3, len(args), 2),
    "cluster|gateway": _all_from(4),
    "config|set": _sensitive_values,
    "hello": _after_login_word(2, {b"AUTH": 2}),
    "migrate": _after_login_word(6, {b"AUTH": 1, b"AUTH2": 2}),
}


def redacted(command: Command, args: list[bytes]) -> list[bytes]:
    """Return the arguments with secrets replaced by REDACTED. O(arguments)."""
    find = _SECRET_FINDERS.get(command.name)
    if find is None:
        return args
    secret = {*find(args)}
    return [REDACTED if index in secret else arg for index, arg in enumerate(args)]
