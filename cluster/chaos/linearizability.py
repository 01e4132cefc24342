"""A linearizability checker for the operations on one key, and a reducer for the histories that it rejects.

The search is Wing and Gong's, with Lowe's cache of visited configurations. It has two extensions:

- An *optional* operation either took effect as observed, or is left out altogether. This describes an operation that
  ran on a primary whose unreplicated tail was discarded.
- The operations of one pipeline take effect in the order sent.
"""

from bisect import bisect_left
from collections.abc import Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any

from .history import Operation, Outcome
from .models import READ, Model

CONFIGURATIONS_MAX = 500_000


class Verdict(Enum):
    LINEARIZABLE = "linearizable"
    VIOLATION = "violation"
    UNDECIDED = "undecided"
    """The search reached its limit."""


@dataclass(frozen=True, slots=True)
class KeyHistory:
    """The operations on one key, the state before the first of them, and the IDs of the optional ones."""

    model: Model
    initial: Hashable
    operations: Sequence[Operation]
    optional: Collection[int] = frozenset()


def check_linearizable(history: KeyHistory, configurations_max: int = CONFIGURATIONS_MAX) -> Verdict:
    """Search for an order of the operations that respects real time and explains every result."""
    search = _Search(history)
    start = (0, history.initial)
    visited = {start}
    stack = [iter([start])]
    while stack:
        for configuration in stack[-1]:
            if configuration[0] & search.completed == search.completed:
                return Verdict.LINEARIZABLE
            if len(visited) > configurations_max:
                return Verdict.UNDECIDED
            stack.append(search.unvisited_successors(*configuration, visited))
            break
        else:
            stack.pop()
    return Verdict.VIOLATION


class _Search:
    """The moves between configurations: pairs of a bit set of decided operations and a model state.

    An operation is decided once the search has either applied it or left it out.
    """

    def __init__(self, history: KeyHistory) -> None:
        self._model = history.model
        relevant = [operation for operation in history.operations if _is_relevant(operation)]
        # Completed operations come first, so that unknown ones are tried only when nothing else fits.
        self._operations = sorted(relevant, key=lambda op: (op.outcome is Outcome.UNKNOWN, op.start_s, op.id))
        self._completed_count = sum(operation.outcome is Outcome.OK for operation in relevant)
        self.completed = (1 << self._completed_count) - 1
        self._required = 0
        self._sent_before = [0] * len(relevant)
        pipelines: dict[int, int] = {}
        for index, operation in sorted(enumerate(self._operations), key=lambda pair: pair[1].id):
            if operation.outcome is Outcome.OK and operation.id not in history.optional:
                self._required |= 1 << index
            if operation.pipeline is not None:
                self._sent_before[index] = pipelines.get(operation.pipeline, 0)
                pipelines[operation.pipeline] = self._sent_before[index] | 1 << index

    def unvisited_successors(self, decided: int, state: Any, visited: set[tuple[int, Any]]) -> Iterator[Any]:
        for successor in self._successors(decided, state):
            if successor not in visited:
                visited.add(successor)
                yield successor

    def _successors(self, decided: int, state: Any) -> Iterator[tuple[int, Any]]:
        candidates, first_to_end = self._candidates(decided)
        for index in candidates:
            overtaken = self._sent_before[index] & ~decided
            if overtaken & self._required:
                continue
            operation = self._operations[index]
            if operation.function == READ:
                after, result = state, state
            else:
                after, result = self._model.step(state, operation.function, operation.args)
            if (result == operation.result) if operation.outcome is Outcome.OK else (after != state):
                yield decided | overtaken | 1 << index, after
                if operation.function == READ and not overtaken:
                    return  # It changes nothing, so any order that works also works with this read first.
        if not self._required >> first_to_end & 1:
            yield decided | 1 << first_to_end, state

    def _candidates(self, decided: int) -> tuple[list[int], int]:
        """Return the operations that may take effect next, and the undecided one that ended first."""
        operations = self._operations
        first_undecided = first_to_end = (~decided & (decided + 1)).bit_length() - 1
        candidates = []
        for index in range(first_undecided, self._completed_count):
            if operations[index].start_s > operations[first_to_end].end_s:
                break
            if not decided >> index & 1:
                candidates.append(index)
                if operations[index].end_s < operations[first_to_end].end_s:
                    first_to_end = index
        candidates += [
            index
            for index in range(self._completed_count, len(operations))
            if not decided >> index & 1 and operations[index].start_s <= operations[first_to_end].end_s
        ]
        return candidates, first_to_end


def _is_relevant(operation: Operation) -> bool:
    return operation.outcome is Outcome.OK or (operation.outcome is Outcome.UNKNOWN and operation.function != READ)


def minimize(history: KeyHistory) -> KeyHistory:
    """Reduce a history that is not linearizable to a small one that proves it.

    Every step only removes constraints, so the result cannot show a violation that the original does not have. That
    rules out dropping arbitrary writes: a later read would then seem to invent their values.
    """
    relevant = sorted(filter(_is_relevant, history.operations), key=lambda op: (op.start_s, op.id))
    history = _cut_head(_cut_tail(replace(history, operations=relevant)))
    for operation in history.operations:
        if operation.function == READ:
            smaller = replace(history, operations=[other for other in history.operations if other is not operation])
            if _is_violation(smaller):
                history = smaller
    return history


def _is_violation(history: KeyHistory) -> bool:
    return check_linearizable(history) is Verdict.VIOLATION


def _cut_tail(history: KeyHistory) -> KeyHistory:
    """Return the history as it stood when it first became a violation."""

    def until(time_s: float) -> KeyHistory:
        operations = [
            operation if operation.end_s <= time_s else replace(operation, outcome=Outcome.UNKNOWN, result=None)
            for operation in history.operations
            if operation.start_s <= time_s
        ]
        return replace(history, operations=list(filter(_is_relevant, operations)))

    ends_s = sorted(operation.end_s for operation in history.operations)
    index = bisect_left(ends_s, True, key=lambda time_s: _is_violation(until(time_s)))
    return until(ends_s[index]) if index < len(ends_s) else history


def _cut_head(history: KeyHistory) -> KeyHistory:
    """Start from the result of the latest read that no completed operation overlaps."""
    for read in reversed(history.operations):
        if read.function != READ or read.id in history.optional:
            continue
        rest = [op for op in history.operations if op.outcome is Outcome.UNKNOWN or op.end_s >= read.start_s]
        if all(op is read or op.outcome is Outcome.UNKNOWN or op.start_s > read.end_s for op in rest):
            smaller = replace(history, initial=read.result, operations=rest)
            if _is_violation(smaller):
                return smaller
    return history
