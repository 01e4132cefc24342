"""Commands that compare a string's value: DIGEST, DELEX, DELIFEQ and SET's conditions (Redis 8.4: t_string.c, db.c).

Only the effect is propagated, never the condition.
"""

from collections.abc import Sequence

from xxhash import xxh3_64_hexdigest

from ...execution.client import Client
from ...execution.command import KeySpec, command, key
from ...protocol.arguments.options import Options, one_of
from ...protocol.errors import CommandError
from ...protocol.reply import ONE, ZERO, bulk
from ...storage.types.string import operations as strings

DIGEST_CHARS = 16


Comparison = tuple[tuple[bool, bool], bytes]
"""((whether the operand must be equal, whether it is a digest), the operand)."""

_COMPARISONS = {"IFEQ": (True, False), "IFNE": (False, False), "IFDEQ": (True, True), "IFDNE": (False, True)}


class ComparisonOptions(Options):
    comparison: Comparison | None = one_of(_COMPARISONS, group="condition")


def is_met(comparison: Comparison, value: bytes | bytearray | None) -> bool:
    """Return whether a value meets a condition. A missing key (None) is unequal to everything.

    Raises:
        CommandError: If the given digest has the wrong length.
    """
    (wants_equal, is_digest), operand = comparison
    if is_digest and value is not None:
        if len(operand) != DIGEST_CHARS:
            raise CommandError(f"must be exactly {DIGEST_CHARS} hexadecimal characters")
        value, operand = digest_of(value), operand.lower()
    return (value == operand) is wants_equal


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
    value = strings.lookup_read(client.db, args[1])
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
    if type(value) not in strings.CLASSES:
        raise CommandError("Key should be of string type if conditions are specified")
    comparison = ComparisonOptions.leading(args, 2)[0].comparison
    if comparison is None:
        raise CommandError("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
    return _delete(client, args[1]) if is_met(comparison, value) else ZERO


@command("delifeq", arity=3, flags="write fast", keys=key("RM delete"), since="9.0.0", group="string", event="del")
def delifeq(client: Client, args: list[bytes]) -> bytes:
    """DELIFEQ key value -> 1 | 0

    Deletes a key if its value matches a string. This is Valkey's equivalent of DELEX with IFEQ.
    Complexity: O(N) where N is the length of the string value.
    """
    return _delete(client, args[1]) if strings.lookup_write(client.db, args[1]) == args[2] else ZERO
