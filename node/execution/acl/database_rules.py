"""The databases that a command uses, and the `db=` ACL rule that restricts them (Valkey 9.1).

SELECT needs access only to its target, because every client starts in database 0.
"""

from collections.abc import Iterator, Sequence

from ...protocol.arguments.numbers import INT_MAX, integer_or_none
from ..command import DATABASE_POSITIONS, Command

ALL_DATABASES = -1
"""Stands for all databases. A user with any `db=` restriction is denied it."""

_USES_ALL = frozenset(
    {"flushall", "cluster|cancelslotmigrations", "cluster|flushslots", "cluster|migrateslots", "cluster|migration"}
)
_USES_SELECTED = frozenset({"cluster|countkeysinslot", "cluster|getkeysinslot"})
_IGNORES_SELECTED = frozenset({"select", "swapdb"})


def parse_databases(rule: bytes) -> frozenset[int]:
    """Parse a rule such as `db=0,2`. Raises ValueError, without a message for a syntax error."""
    numbers = [integer_or_none(word) for word in rule[3:].split(b",")]
    if None in numbers:
        raise ValueError
    if not all(0 <= number <= INT_MAX for number in numbers if number is not None):
        raise ValueError("The provided database ID is out of range")
    return frozenset(number for number in numbers if number is not None)


def names_databases(command: Command) -> bool:
    """Return whether the command can use a database other than the selected one."""
    return command.name in _USES_ALL or command.name in DATABASE_POSITIONS


def databases_used(command: Command, args: Sequence[bytes], selected: int) -> Iterator[tuple[int, int]]:
    """Yield (database, argument position) for each database that the command uses.

    The position is 0 if no argument names the database.
    """
    uses_keys = command.is_write or "readonly" in command.flags or command.has_keys or command.name in _USES_SELECTED
    if not uses_keys and not names_databases(command):
        return
    if command.name in _USES_ALL:
        yield ALL_DATABASES, 0
    if command.name in DATABASE_POSITIONS:
        yield from command.named_databases(args)
    if command.name not in _IGNORES_SELECTED:
        yield selected, 0
