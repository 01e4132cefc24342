"""Script flags, declared in a shebang (`#!lua flags=no-writes,allow-stale`) or when a function is registered."""

from collections.abc import Iterable
from enum import Flag, auto
from functools import cached_property


class ScriptFlags(Flag):
    """See https://redis.io/docs/latest/develop/programmability/lua-api/#script_flags."""

    NO_WRITES = auto()
    ALLOW_OOM = auto()
    ALLOW_STALE = auto()
    NO_CLUSTER = auto()
    ALLOW_CROSS_SLOT_KEYS = auto()

    @cached_property
    def names(self) -> list[bytes]:
        """The names of the flags, such as b"no-writes", in Redis's order."""
        return [name for name, flag in BY_NAME.items() if flag in self]


BY_NAME = {(flag.name or "").lower().replace("_", "-").encode(): flag for flag in ScriptFlags}


def parse_flags(names: Iterable[bytes]) -> ScriptFlags:
    """Combine flags by name. Raises KeyError with the first unknown name."""
    flags = ScriptFlags(0)
    for name in names:
        flags |= BY_NAME[name]
    return flags
