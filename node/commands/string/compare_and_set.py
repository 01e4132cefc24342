"""Commands that compare a string's value: DIGEST, DELEX, DELIFEQ and SET's conditions (Redis 8.4: t_string.c, db.c).

Only the effect is propagated, never the condition.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from xxhash import xxh3_64_hexdigest

from ...arguments.options import Options, option
from ...dispatch.client import Client
from ...dispatch.command import KeySpec, command, key
from ...errors import CommandError, WrongTypeError
from ...resp.reply import ONE, ZERO, bulk
from .basic import read_string

DIGEST_CHARS = 16


class Comparison(Options):
    """The IFEQ, IFNE, IFDEQ and IFDNE conditions on a value or its digest."""

    ifeq: bytes | None = option("IFEQ", bytes, None, group="condition")
    ifne: bytes | None = option("IFNE", bytes, None, group="condition")
    ifdeq: bytes | None = option("IFDEQ", bytes, None, group="condition")
    ifdne: bytes | None = option("IFDNE", bytes, None, group="condition")

    @property
    def has_comparison(self) -> bool:
        """Whether one of the conditions was given."""
        return not self.ifeq is self.ifne is self.ifdeq is self.ifdne is None

    def is_met_by(self, value: Any | None) -> bool:
        """Return whether a value meets the condition. A missing key (None) is unequal to everything.

        Raises:
            WrongTypeError: If the value is not a string.
            CommandError: If the given digest has the wrong length.
        """
        if value is None:
            return self.ifne is not None or self.ifdne is not None
        if type(value) is not bytes and type(value) is not bytearray:
            raise WrongTypeError
        if self.ifeq is not None:
            return bool(value == self.ifeq)
        if self.ifne is not None:
            return bool(value != self.ifne)
        wanted = self.ifdeq if self.ifdeq is not None else self.ifdne
        assert wanted is not None
        if len(wanted) != DIGEST_CHARS:
            raise CommandError(f"must be exactly {DIGEST_CHARS} hexadecimal characters")
        return (digest_of(value) == wanted.lower()) is (self.ifdeq is not None)


def has_comparison_word(words: Sequence[bytes]) -> bool:
    """Return whether one of the words is the keyword of a `Comparison`."""
    return any(word.upper() in (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE") for word in words)


def digest_of(value: bytes | bytearray) -> bytes:
    """Return the 64-bit XXH3 hash of a value in hexadecimal. O(n)."""
    return xxh3_64_hexdigest(value).encode()


@command("digest", arity=2, flags="readonly fast", keys=key("RO access"), since="8.4.0", group="string")
def digest(client: Client, args: list[bytes]) -> bytes:
    """DIGEST key -> bulk | null

    Returns the XXH3 hash of a string value.
    Complexity: O(N) where N is the length of the string value.
    """
    value = read_string(client, args[1])
    return client.resp.null if value is None else bulk(digest_of(value))


def _delete(client: Client, name: bytes) -> bytes:
    client.db.drop(name)
    client.propagate_as([b"DEL", name])
    return ONE


def _delex_key_flags(args: Sequence[bytes]) -> str:
    return "RW delete" if has_comparison_word(args[2:]) else "RM delete"


@command(
    "delex",
    arity=-2,
    flags="write fast",
    keys=(KeySpec("RW delete variable_flags", flags_of=_delex_key_flags),),
    since="8.4.0",
    group="string",
    event="del",
)
def delex(client: Client, args: list[bytes]) -> bytes:
    """DELEX key [IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest] -> 1 | 0

    Conditionally removes the specified key based on value or digest comparison.
    Complexity: O(N) with a condition, where N is the length of the string value.
    """
    if len(args) not in (2, 4):
        assert client.command is not None
        raise client.command.arity_error()
    if len(args) == 2:
        return ZERO if client.db.lookup_write(args[1]) is None else _delete(client, args[1])
    value = client.db.lookup_read(args[1])
    if value is None:
        return ZERO
    if type(value) is not bytes and type(value) is not bytearray:
        raise CommandError("Key should be of string type if conditions are specified")
    comparison, stopped = Comparison.leading(args, 2)
    if stopped < len(args):
        raise CommandError("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
    return _delete(client, args[1]) if comparison.is_met_by(value) else ZERO


@command("delifeq", arity=3, flags="write fast", keys=key("RM delete"), since="9.0.0", group="string", event="del")
def delifeq(client: Client, args: list[bytes]) -> bytes:
    """DELIFEQ key value -> 1 | 0

    Deletes a key if its value matches a string. This is Valkey's equivalent of DELEX with IFEQ.
    Complexity: O(N) where N is the length of the string value.
    """
    comparison = Comparison()
    comparison.ifeq = args[2]
    return _delete(client, args[1]) if comparison.is_met_by(client.db.lookup_write(args[1])) else ZERO
