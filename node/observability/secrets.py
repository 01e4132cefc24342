"""Which arguments of a command are secret: the one place that MONITOR and the command logs ask.

Law: rather too much is hidden than too little; a command may be shown whole only if it isn't named here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from ..config.kinds import Flags
from ..config.table import by_name

if TYPE_CHECKING:
    from ..dispatch.command import Command

REDACTED = b"(redacted)"
_SENSITIVE = frozenset(name.encode() for name, found in by_name().items() if Flags.SENSITIVE in found.flags)

Places = Callable[[list[bytes]], Iterable[int]]


def _all_from(first: int) -> Places:
    return lambda args: range(first, len(args))


def _after_login_word(first: int, words: dict[bytes, int]) -> Places:
    def find(args: list[bytes]) -> Iterable[int]:
        for at in range(first, len(args)):
            yield from range(at + 1, min(at + 1 + words.get(args[at].upper(), 0), len(args)))

    return find


def _sensitive_values(args: list[bytes]) -> Iterable[int]:
    return [at + 1 for at in range(2, len(args) - 1, 2) if args[at].lower() in _SENSITIVE]


_PLACES: dict[str, Places] = {
    "acl|dryrun": _all_from(4),
    "acl|setuser": _all_from(2),
    "auth": _all_from(1),
    "cluster|gateway": _all_from(4),
    "config|set": _sensitive_values,
    "hello": _after_login_word(2, {b"AUTH": 2}),
    "migrate": _after_login_word(6, {b"AUTH": 1, b"AUTH2": 2}),
}


def redacted(command: Command, args: list[bytes]) -> list[bytes]:
    """redacted(command, args) -> the same arguments with REDACTED in the place of what is secret. O(arguments)."""
    find = _PLACES.get(command.full_name)
    if find is None:
        return args
    secret = {*find(args)}
    return [REDACTED if at in secret else arg for at, arg in enumerate(args)]
