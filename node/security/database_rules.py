"""The databases that a command uses, and the `db=` rule that restricts them (Valkey 9.1).

Law: SELECT needs the database that it goes to, not the one where the client is: everybody begins in database 0.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ..arguments.numbers import INT_MAX, integer_or_none
from ..dispatch.command import Command

EVERY = -1
"""Stands for all databases: who may use some only has no right to it."""

_OF_ALL = frozenset({"flushall", "cluster|cancelslotmigrations", "cluster|flushslots", "cluster|migrateslots"})
_OF_SELECTED = frozenset({"cluster|countkeysinslot", "cluster|getkeysinslot"})
_NUMBERED = {"select": (1,), "swapdb": (1, 2), "move": (2,)}
_NEEDS_NO_PRESENT = frozenset({"select", "swapdb"})


def parse_databases(rule: bytes) -> frozenset[int]:
    """parse_databases(b"db=0,2") -> {0, 2}. ValueError, with a text where it isn't the syntax."""
    numbers = [integer_or_none(word) for word in rule[3:].split(b",")]
    if None in numbers:
        raise ValueError
    if not all(0 <= number <= INT_MAX for number in numbers if number is not None):
        raise ValueError("The provided database ID is out of range")
    return frozenset(number for number in numbers if number is not None)


def names_databases(command: Command) -> bool:
    """names_databases(command) -> whether it may use others than the selected one."""
    return command.full_name in _OF_ALL or command.name in _NUMBERED or command.name == "copy"


def databases_used(command: Command, args: Sequence[bytes], present: int) -> Iterator[tuple[int, int]]:
    """databases_used(command, args, the selected one) -> (database, the argument's position), 0 for the command's name.

    Arguments that are no number are left to the command.
    """
    uses_keys = command.is_write or "readonly" in command.flags or command.has_keys or command.full_name in _OF_SELECTED
    if not uses_keys and not names_databases(command):
        return
    if command.full_name in _OF_ALL:
        yield EVERY, 0
    positions: Sequence[int] = _NUMBERED.get(command.name, ())
    if command.name == "copy":
        positions = [at + 1 for at in range(3, len(args) - 1) if args[at].lower() == b"db"]
    for position in positions:
        number = integer_or_none(args[position])
        if number is not None:
            yield number, position
    if command.name not in _NEEDS_NO_PRESENT:
        yield present, 0
