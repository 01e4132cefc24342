"""Signed hellos, for servers on which any user with access to the channel can publish one.

A signed hello has a ninth field, so Redis's Sentinel ignores it. It is valid only on the server process for which
it was signed.
"""

import hmac
from collections.abc import Iterable
from functools import lru_cache
from hashlib import pbkdf2_hmac
from typing import Final

from pyredis_cluster.client.protocol.resp import to_bytes

KEY_ITERATIONS: Final = 20_000
"""Slows down a subscriber that guesses passwords. Deriving a key blocks the Sentinel once, for some milliseconds."""
KEYS_MAX: Final = 4096


@lru_cache(KEYS_MAX)
def _derive_key(password: str) -> bytes:
    return pbkdf2_hmac("sha256", to_bytes(password), b"pyredis-sentinel hello", KEY_ITERATIONS)


def _compute_tags(hello: str, run_id: str, passwords: Iterable[str]) -> list[str]:
    message = to_bytes(f"{run_id},{hello}")
    return [hmac.digest(_derive_key(each), message, "sha256").hex() for each in [*filter(None, passwords)] or [""]]


def sign(hello: str, run_id: str, passwords: Iterable[str]) -> str:
    """Append a tag for each password that is set."""
    return f"{hello},{' '.join(_compute_tags(hello, run_id, passwords))}"


def verify(text: str, run_id: str, passwords: Iterable[str]) -> str | None:
    """Return the hello in `text` if it was signed with one of the passwords."""
    hello, _, field = text.rpartition(",")
    expected, given = _compute_tags(hello, run_id, passwords), to_bytes(field).split(b" ", 1)
    return hello if any(hmac.compare_digest(tag.encode(), each) for tag in expected for each in given) else None
