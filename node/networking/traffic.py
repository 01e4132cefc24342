"""The size of a request on the wire."""

from __future__ import annotations

from collections.abc import Sequence

_HEADERS_BYTES = len(b"$\r\n\r\n")


def request_bytes(args: Sequence[bytes]) -> int:
    """Return the size of `args` encoded as a RESP array. O(arguments)."""
    sizes = [*map(len, args)]
    digits = sum(map(len, map(str, sizes)))
    return len(b"*%d\r\n" % len(args)) + digits + _HEADERS_BYTES * len(args) + sum(sizes)
