"""Regular expressions for ARGREP, which RE2 runs in linear time.

Redis's library, TRE, has POSIX's extended syntax over bytes, with extensions. A pattern is translated token by token,
and rejected if RE2 cannot give it the same meaning.
"""

import re
from enum import IntEnum
from typing import Final

from ..errors import CommandError
from .glob import Matcher

PATTERN_MAX_BYTES: Final = 2048
_REPEAT_MAX: Final = 255
_MEMORY_MAX_BYTES: Final = 256 << 10

_TOKEN: Final = re.compile(
    rb"""
      (?P<open> \( (?:\?:)? )
    | (?P<bar> \| )
    | (?P<assertion> [$^] | \\b )
    | (?P<atom>
          \[ \^?+ (?> []-](?!-) | ) (?>(?:
              \[: (?:alnum|alpha|blank|cntrl|digit|graph|lower|print|punct|space|upper|xdigit) :]
            | (?!\[[:.=]) [^]-] (?:-[^][])?
          )*) -? ]
        | \\ (?: x[0-9a-fA-F]{2} | [afnrtdDsSwW] | [^0-9a-zA-Z<>] )
        | [^[\\*+?{]
      )
      (?: (?P<repeat> [*+?] | \{ (?=,?\d) (?P<low>0|[1-9]\d*)? (?:, (?P<high>0|[1-9]\d*)? )? } ) \?? )?
    | .
    """,
    re.VERBOSE | re.DOTALL,
)
_TRANSLATIONS: Final = {b")": rb"\)", rb"\b": rb"(?:\b|^|$)", rb"\s": b"[[:space:]]", rb"\S": b"[^[:space:]]"}


class _Need(IntEnum):
    """What a part of a pattern needs at least in order to match."""

    NOTHING = 0
    ASSERTION = 1
    BYTE = 2


def compile_regex(pattern: bytes, nocase: bool) -> Matcher:
    """Return a test for a match anywhere in a string. Raise CommandError if the pattern is invalid or unsupported."""
    import re2  # It takes time and memory that most nodes need not spend.

    if not pattern:
        raise CommandError("regular expression is empty")
    options = re2.Options()
    options.encoding = re2.Options.Encoding.LATIN1
    options.dot_nl = options.never_capture = True
    options.log_errors = False
    options.max_mem = _MEMORY_MAX_BYTES
    source = _translate(pattern.removeprefix(b"(?i)"), nocase or pattern.startswith(b"(?i)"))
    try:
        search: Matcher = re2.compile(source, options).search
    except re2.error as error:
        raise _invalid(error.args[0].partition(b":")[0].decode()) from None
    return search


def _translate(pattern: bytes, nocase: bool) -> bytes:
    parts: list[bytes] = []
    groups = [[_Need.NOTHING]]  # The branches of each open group.
    for token in _TOKEN.finditer(pattern):
        text, need = token["atom"] or token[0], _Need.NOTHING
        if token["open"]:
            groups.append([need])
        elif token["bar"]:
            groups[-1].append(need)
        elif token["assertion"]:
            text, need = _TRANSLATIONS.get(text, text), _Need.ASSERTION
        elif text == b")" and len(groups) > 1:
            need = _join_branches(groups.pop())
        elif token["atom"]:
            text, need = _translate_atom(text, nocase), _Need.BYTE
        else:
            raise _invalid(f"wrong or unsupported syntax at {pattern[token.start() :][:16].decode('latin-1')!a}")
        repeat = (token["repeat"] or b"").replace(b"{,", b"{0,")
        if int(token["high"] or token["low"] or 0) > _REPEAT_MAX:
            raise _invalid(f"Maximum repetition in {{}} larger than {_REPEAT_MAX}")
        if repeat.startswith((b"*", b"?", b"{0")) or (repeat and need is _Need.ASSERTION):
            need = _join_branches([need, _Need.NOTHING])
        groups[-1][-1] = max(groups[-1][-1], need)
        parts += text, repeat
    _join_branches(groups[0])
    return b"".join(parts)


def _translate_atom(atom: bytes, nocase: bool) -> bytes:
    """Translate what matches one byte. RE2 would also fold the case of Latin-1's letters, which Redis does not."""
    if atom.startswith(b"["):
        if nocase and not atom.isascii():
            raise _invalid("a case-insensitive [] must be ASCII")
        atom = atom.replace(b"\\", b"\\\\")
    elif atom.startswith(rb"\x"):
        atom = re.escape(bytes.fromhex(atom[2:].decode()))
        if nocase and atom.isalpha():  # Redis folds its case in some patterns only.
            raise _invalid(r"a case-insensitive letter cannot be written with \x")
    atom = _TRANSLATIONS.get(atom, atom)
    return b"(?i:%b)" % atom if nocase and atom.isascii() else atom


def _join_branches(branches: list[_Need]) -> _Need:
    """Return the need of a choice. Of the branches that need no byte, TRE lets only the first match without one."""
    empty = [need for need in branches if need is not _Need.BYTE]
    if len(empty) > 1 and empty[0] is _Need.ASSERTION:
        raise _invalid(r"an optional or repeated ^, $ or \b is not supported")
    return min(branches)


def _invalid(reason: str) -> CommandError:
    return CommandError(f"invalid regular expression: {reason}")
