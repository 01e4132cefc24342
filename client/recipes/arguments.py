"""Checks and conversions of the arguments that several recipes take."""

import re

_DURATION_MAX_S = 10**9


def to_ms(name: str, seconds: float) -> int:
    """Convert a duration to whole milliseconds, which must be at least 1."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"Invalid {name} {seconds!r}: expected a number of seconds")
    if not 0.001 <= seconds <= _DURATION_MAX_S:
        raise ValueError(f"Invalid {name} {seconds!r}: expected 0.001 to {_DURATION_MAX_S:,} seconds")
    return round(seconds * 1000)


def check_count(name: str, count: int, maximum: int = 2**31) -> int:
    """Return `count` if it is an integer from 1 to `maximum`."""
    if isinstance(count, bool) or not isinstance(count, int):
        raise TypeError(f"Invalid {name} {count!r}: expected an integer")
    if not 1 <= count <= maximum:
        raise ValueError(f"Invalid {name} {count!r}: expected 1 to {maximum:,}")
    return count


def check_name(name: str) -> str:
    """Return `name` if it has no colon, brace or other character that could make keys ambiguous."""
    if not isinstance(name, str) or not re.fullmatch(r"[\w.-]+", name):
        raise ValueError(f"Invalid name {name!r}: expected letters, digits, '_', '.' or '-'")
    return name


def check_function(name: str, function: object) -> None:
    """Raise TypeError unless `function` is callable."""
    if not callable(function):
        raise TypeError(f"Invalid {name} {function!r}: expected a function")


def encode_key(key: str) -> bytes:
    """Encode a key as UTF-8, whatever the client's encoding is."""
    if not isinstance(key, str):
        raise TypeError(f"Invalid key type {type(key).__name__!r}: expected str")
    return key.encode()
