"""The SHA-1 arithmetic of DEBUG DIGEST, which gives the same results as Redis's (debug.c)."""

from collections.abc import Iterable
from functools import reduce
from hashlib import sha1
from operator import xor

DIGEST_BYTES = 20


def hash_bytes(data: bytes | bytearray) -> int:
    return int.from_bytes(sha1(data, usedforsecurity=False).digest())


def mix(digest: int, data: bytes | bytearray) -> int:
    """Add one element to a digest, such that order matters."""
    return hash_bytes((digest ^ hash_bytes(data)).to_bytes(DIGEST_BYTES))


def mix_ordered(digest: int, elements: Iterable[bytes]) -> int:
    return reduce(mix, elements, digest)


def mix_unordered(digest: int, hashes: Iterable[int]) -> int:
    """Add the hashes of some elements to a digest, such that their order does not matter."""
    return reduce(xor, hashes, digest)


def hash_pair(first: bytes, second: bytes, *, has_ttl: bool = False) -> int:
    """Hash a field and its value, or a member and its score, as one element."""
    pair = mix(mix(0, first), second) ^ (hash_bytes(b"!!hexpire!!") if has_ttl else 0)
    return hash_bytes(pair.to_bytes(DIGEST_BYTES))
