"""Glob matching for KEYS, SCAN, CONFIG GET and others (Redis: stringmatchlen in util.c).

Matching is O(pattern * string) in the worst case. Every atom between two stars consumes exactly one byte, so the
leftmost match of such a segment is always correct, and an atomic group can prevent backtracking into it.

A pattern of only literals and stars needs no compilation. Any other becomes a regular expression, which takes about
ten microseconds per byte, so a client may send only short ones.
"""

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from operator import methodcaller

from ..errors import CommandError

COMPILED_MAX_BYTES = 1024
COMPILED_PER_COMMAND_MAX_BYTES = 16 << 10
"""The limits on a client's patterns with `?`, `[` or a backslash: for each, and for all in one command."""

CACHED_PATTERNS_MAX = 256
CACHED_LONG_PATTERNS_MAX = 16

Matcher = Callable[[bytes], object]
"""Returns a true value if its argument matches."""

_TOKEN = re.compile(rb"[^*?\[\\]+|[*?]+|\[|\\.?", re.DOTALL)
_SPECIAL = re.compile(rb"[*?\[\\]")
_NEEDS_COMPILATION = re.compile(rb"[?\[\\]")
_WILDCARDS = re.compile(rb"[*?]+")
_UPPERCASE_MASK = ((1 << 26) - 1) << ord("A")


def matcher(pattern: bytes, nocase: bool = False) -> Matcher:
    r"""Compile a client's glob pattern. Recent patterns are cached.

    The syntax is `*`, `?`, `[a-z]`, `[^a-z]` and `\x` for a literal x. As in Redis, the empty string matches only the
    empty pattern (not even `*`), an unclosed class ends with the pattern, and bytes above 127 are negative in ranges.
    `nocase` ignores the case of ASCII letters.

    Raises:
        CommandError: If the pattern is too long.
    """
    if len(pattern) <= COMPILED_MAX_BYTES:
        return _cached(pattern, nocase)
    check_patterns([pattern])
    return _compile(pattern, nocase)


def check_patterns(patterns: Iterable[bytes]) -> None:
    """Raise CommandError if the patterns of one command would take too long to compile."""
    total_bytes = 0
    for pattern in filter(_NEEDS_COMPILATION.search, patterns):
        size_bytes = len(pattern if b"[" in pattern or b"\\" in pattern else _WILDCARDS.sub(b"*", pattern))
        if size_bytes > COMPILED_MAX_BYTES:
            raise CommandError(f"pattern is too long: with ?, [ or \\ it may have at most {COMPILED_MAX_BYTES} bytes")
        if (total_bytes := total_bytes + size_bytes) > COMPILED_PER_COMMAND_MAX_BYTES:
            raise CommandError(
                f"patterns with ?, [ or \\ exceed {COMPILED_PER_COMMAND_MAX_BYTES} bytes: send fewer at a time"
            )


def matches(pattern: bytes, string: bytes, nocase: bool = False) -> bool:
    """Return whether `string` matches an administrator's glob pattern, which may have any length."""
    return bool((_cached if len(pattern) <= COMPILED_MAX_BYTES else _cached_long)(pattern, nocase)(string))


def matches_all_with_prefix(pattern: bytes, prefix: bytes) -> bool:
    """Return whether a pattern matches `prefix` and ends with a wildcard, so that anything may follow."""
    # A final star may be escaped, or inside an unclosed class. Only a wildcard is translated to `.{n,}`.
    return matches(pattern, prefix) and _translate(pattern, nocase=False).endswith(b",}")


def literal_prefix(pattern: bytes) -> bytes:
    """Return a string with which every case-sensitive match of the pattern starts."""
    special = _SPECIAL.search(pattern)
    return pattern if special is None else pattern[: special.start()]


def _compile(pattern: bytes, nocase: bool) -> Matcher:
    if _NEEDS_COMPILATION.search(pattern):
        return re.compile(_translate(pattern, nocase), re.DOTALL).fullmatch
    if nocase:
        is_match = _compile(pattern.lower(), False)
        return lambda string: is_match(string.lower())
    if b"*" not in pattern:
        return lambda string: string == pattern
    prefix, *inner, suffix = pattern.split(b"*")
    inner = [*filter(None, inner)]
    if not inner and not suffix:
        return (lambda string: string.startswith(prefix)) if prefix else bool
    if not inner:
        length_min = len(prefix) + len(suffix)
        return lambda string: string.endswith(suffix) and string.startswith(prefix) and len(string) >= length_min
    if len(inner) == 1 and not prefix and not suffix:
        return methodcaller("count", inner[0])

    def has_parts(string: bytes) -> bool:
        start, stop = len(prefix), len(string) - len(suffix)
        if start > stop or not string.startswith(prefix) or not string.endswith(suffix):
            return False
        for part in inner:
            if (start := string.find(part, start, stop)) < 0:
                return False
            start += len(part)
        return True

    return has_parts


_cached = lru_cache(CACHED_PATTERNS_MAX)(_compile)
_cached_long = lru_cache(CACHED_LONG_PATTERNS_MAX)(_compile)


def _translate(pattern: bytes, nocase: bool) -> bytes:
    """Translate a glob to a regular expression with anchored outer segments and atomic inner ones."""
    segments: list[tuple[int, list[bytes]]] = [(-1, [])]
    """Each segment is (minimum bytes to skip before it or -1 if anchored, atoms)."""
    position = 0
    while position < len(pattern):
        found = _TOKEN.match(pattern, position)
        assert found is not None
        token = found.group()
        position = found.end()
        if token[0] in b"*?":
            skipped = token.count(b"?")
            if b"*" in token:
                segments.append((skipped, []))
            else:
                segments[-1][1].append(b".{%d}" % skipped)
        elif token == b"[":
            atom, position = _character_class(pattern, position, nocase)
            segments[-1][1].append(atom)
        else:
            literal = token[1:] if token[0] == 0x5C and len(token) == 2 else token
            segments[-1][1].append(b"(?i:%b)" % re.escape(literal) if nocase else re.escape(literal))
    parts = [b"(?!\\Z)" if pattern else b"", *segments[0][1]]
    for skipped, atoms in segments[1:-1]:
        parts.append(b"(?>.{%d,}?%b)" % (skipped, b"".join(atoms)))
    if len(segments) > 1:
        skipped, atoms = segments[-1]
        parts.append(b".{%d,}%b" % (skipped, b"".join(atoms)))
    return b"".join(parts)


def _to_lower(byte: int) -> int:
    return byte + 32 if 65 <= byte <= 90 else byte


def _to_signed(byte: int) -> int:
    return byte - 256 if byte > 127 else byte


def _character_class(pattern: bytes, position: int, nocase: bool) -> tuple[bytes, int]:
    """Translate the class whose body starts at `position`. Return the expression and the position after `]`."""
    end = len(pattern)
    negated = pattern[position : position + 1] == b"^"
    position += negated
    members = 0  # A bit for each byte value.
    while position < end:
        byte = pattern[position]
        if byte == 0x5C and end - position >= 2:
            position += 1
            members |= 1 << pattern[position]
        elif byte == 0x5D:
            break
        elif end - position >= 3 and pattern[position + 1] == 0x2D:
            members |= _range_mask(byte, pattern[position + 2], nocase)
            position += 2
        else:
            members |= _range_mask(byte, byte, nocase)
        position += 1
    runs = re.finditer("0+" if negated else "1+", f"{members:0256b}"[::-1])
    ranges = b"".join(b"\\x%02x-\\x%02x" % (run.start(), run.end() - 1) for run in runs)
    return b"[%b]" % ranges if ranges else b"(?!)", position + 1


def _range_mask(first: int, last: int, nocase: bool) -> int:
    """Return a bit for each byte value that a range matches."""
    low, high = sorted((_to_signed(first), _to_signed(last)))
    if nocase:
        low, high = _to_lower(low), _to_lower(high)
    non_negative, negative = divmod(max(0, (2 << high + 128) - (1 << low + 128)), 1 << 128)
    mask = negative << 128 | non_negative
    return (mask & ~_UPPERCASE_MASK) | (mask >> 32 & _UPPERCASE_MASK) if nocase else mask
