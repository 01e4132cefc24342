"""Keep passwords out of MONITOR, the command logs and ACL LOG.

A mistyped command has its password in an unexpected place, so no rule here looks for a password. Of a command that can
carry one, only what is recognized as harmless is shown. Of any other that can wrap such a command, nothing is shown
after a word that announces a password.
"""

import re
from collections.abc import Iterator, Mapping

from ..config.kinds import Flags
from ..config.table import by_name
from .command import Command

REDACTED = b"(redacted)"

Options = Mapping[bytes, tuple[bool, ...]]
"""Maps each keyword of a command to whether its arguments are shown, one by one."""

_DIRECTIVES = {name.encode(): Flags.SENSITIVE not in found.flags for name, found in by_name().items()}
_KNOWN_OPTIONS: dict[str, Options] = {
    **{name: {} for name in ("acl", "auth", "catalog", "cluster|gateway", "module", "sentinel")},
    **{name: {} for name in ("command|getkeys", "command|getkeysandflags")},
    "config": dict.fromkeys([*_DIRECTIVES, b"*"], ()),
    "config|set": {name: (is_shown,) for name, is_shown in _DIRECTIVES.items()},
    "hello": {b"2": (), b"3": (), b"auth": (False, False), b"setname": (True,)},
    "migrate": {b"copy": (), b"replace": (), b"auth": (False,), b"auth2": (False, False), b"keys": ()},
}
"""The commands that can carry a password. The entry of a container applies to its subcommands."""

_ANNOUNCING_WORDS = frozenset(
    {b"auth", b"auth2", b"migrate", b"setuser", b"auth-pass", b"sentinel-pass"}
    | {name for name, is_shown in _DIRECTIVES.items() if not is_shown}
)
_ANNOUNCING_SOURCE = re.compile(
    rb"""['"\[](?:%b|(?<=call\(.)(?:acl|config|hello))['"\]]""" % b"|".join(sorted(_ANNOUNCING_WORDS))
)
_WORD_MAX_BYTES = 64
_WITH_SOURCE = frozenset({"eval", "eval_ro", "script|load", "function|load"})


def mentions_password(source: bytes) -> bool:
    """Return whether a script may pass a password to a command, so that its source and arguments are secret."""
    return _ANNOUNCING_SOURCE.search(source.lower()) is not None


def redact(command: Command, args: list[bytes], *, calls_secret_script: bool = False) -> list[bytes]:
    """Replace each argument that may be a password with REDACTED. O(size of the arguments).

    Args:
        calls_secret_script: Whether the first argument names a script for which `mentions_password` holds.
    """
    first = 1 if command.parent is None else 2
    options = _KNOWN_OPTIONS.get(command.name, _KNOWN_OPTIONS.get(command.name.partition("|")[0]))
    if options is not None:
        if command.name == "migrate" and len(args) > 5 and all(args[at].lstrip(b"-").isdigit() for at in (2, 4, 5)):
            first = 6  # host port key db timeout
        shown = [*args[:first], *_read_options(iter(args[first:]), options)]
    elif command.is_data_command and command.group != "scripting":
        return args
    elif calls_secret_script:
        shown = args[:2]
    elif command.name in _WITH_SOURCE and any(map(mentions_password, args[1:2] if first == 1 else args[2:])):
        shown = args[:first]
    else:
        announcing = (at for at in range(1, len(args)) if _as_word(args[at]) in _ANNOUNCING_WORDS)
        shown = args[: next(announcing, len(args)) + 1]
    return shown + [REDACTED] * (len(args) - len(shown))


def _read_options(args: Iterator[bytes], options: Options) -> Iterator[bytes]:
    """Yield the arguments as they are shown, up to the first unknown keyword."""
    for keyword in args:
        if (are_shown := options.get(_as_word(keyword))) is None:
            return
        yield keyword
        for is_shown, value in zip(are_shown, args, strict=False):
            yield value if is_shown else REDACTED


def _as_word(arg: bytes) -> bytes:
    return arg[:_WORD_MAX_BYTES].lower()
