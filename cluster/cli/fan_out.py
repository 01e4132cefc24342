"""Run a function on several nodes in parallel, collecting errors instead of stopping at the first."""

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
    """Return each member's result, or the OperatorError that it raised."""

    def attempt(member: Member) -> Result | OperatorError:
        try:
            return function(member)
        except OperatorError as error:
            return error

    return in_parallel(attempt, members)


def show_failures(operator: Operator, results: Sequence[object]) -> int:
    """Print the errors among the results and return their number."""
    errors = [result for result in results if isinstance(result, OperatorError)]
    for error in errors:
        operator.console.print(Text(str(error), "red"))
    return len(errors)
