"""One thing done on several nodes at once, with what went wrong as a value: the others are to go on."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from rich.text import Text

from ..admin.connections import in_parallel
from ..admin.topology import Member
from ..errors import OperatorError
from .options import Operator

Result = TypeVar("Result")


def on_each(function: Callable[[Member], Result], members: Sequence[Member]) -> list[Result | OperatorError]:
    """on_each(function, members) -> for each its result, or the OperatorError that it raised."""

    def attempt(member: Member) -> Result | OperatorError:
        try:
            return function(member)
        except OperatorError as error:
            return error

    return in_parallel(attempt, members)


def show_failures(operator: Operator, results: Sequence[object]) -> int:
    """show_failures(operator, results) -> how many nodes have failed; each is shown."""
    errors = [result for result in results if isinstance(result, OperatorError)]
    for error in errors:
        operator.console.print(Text(str(error), "red"))
    return len(errors)
