"""Journal entries for commands that Redis 7 does not know.

An unknown command would make an old replica drop the enclosing transaction, and an AOF unreadable. These entries are
therefore wrapped in a script that ignores errors. Our own nodes unwrap them instead of running the script.
"""

from typing import Final

_SCRIPT: Final = b"redis.pcall(unpack(ARGV))"
_HEAD: Final = [b"EVAL", _SCRIPT, b"1"]


def wrap_optional(key: bytes, *args: bytes) -> list[bytes]:
    """Return the journal entry for an optional command on `key`."""
    return [*_HEAD, key, *args]


def unwrap_optional(args: list[bytes]) -> list[bytes]:
    """Return the command inside an optional entry, or `args` itself for any other entry."""
    return args[len(_HEAD) + 1 :] if args[: len(_HEAD)] == _HEAD and len(args) > len(_HEAD) + 1 else args
