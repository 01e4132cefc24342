"""The steps of a pipeline. They are plain data, so that the coordinator can send them to the shards.

A row step works on each row alone. A merging step needs all rows: each shard summarizes its own, and the coordinator
merges the summaries.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, product
from typing import Any, Final, NamedTuple

from .expressions import compile_expression
from .reducers import Reducer, create_reducer
from .rows import Execution, Row, Select
from .values import Value, order_key


class Apply(NamedTuple):
    expression: bytes
    name: bytes

    def list_inputs(self, parameters: Mapping[bytes, bytes]) -> Iterable[bytes]:
        return compile_expression(self.expression, parameters).properties

    def run(self, rows: list[Row], execution: Execution) -> list[Row]:
        evaluate = compile_expression(self.expression, execution.parameters).evaluate
        for _, properties in rows:
            properties[self.name] = value = evaluate(properties)
            execution.charge(value, self.name)
        return rows


class Filter(NamedTuple):
    expression: bytes

    def list_inputs(self, parameters: Mapping[bytes, bytes]) -> Iterable[bytes]:
        return compile_expression(self.expression, parameters).properties

    def run(self, rows: list[Row], execution: Execution) -> list[Row]:
        evaluate = compile_expression(self.expression, execution.parameters).evaluate
        return [row for row in execution.deadline.watch(rows) if evaluate(row[1])]


_Member = tuple[Sequence[Value], Any]
"""The values that identify a group, and some of its rows or the reducers' summaries."""


class Group(NamedTuple):
    """GROUPBY, whose groups are in ascending order. `reductions` maps names to a function and its arguments."""

    names: Sequence[bytes]
    reductions: dict[bytes, Sequence[bytes]]

    def list_inputs(self, parameters: Mapping[bytes, bytes]) -> Iterable[bytes]:
        return [*self.names, *(name for reducer in self._create_reducers() for name in reducer.inputs)]

    def summarize(self, rows: Iterable[Row], execution: Execution) -> list[_Member]:
        reducers, groups = self._create_reducers(), list[_Member]()
        for values, parts in _collect_groups(self._assign_rows([*rows], execution), execution):
            members, summaries = [*chain.from_iterable(parts)], []
            for reducer in reducers:
                summaries.append(reducer.summarize(members, execution))
                execution.charge(summaries[-1])
            groups.append((values, summaries))
        return groups

    def merge(self, summaries: Sequence[list[_Member]], execution: Execution) -> list[Row]:
        reducers, rows = self._create_reducers(), list[Row]()
        for values, parts in _collect_groups((group for groups in summaries for group in groups), execution):
            properties = dict(zip(self.names, values, strict=True))
            for name, reducer, *each in execution.deadline.watch(zip(self.reductions, reducers, *parts, strict=True)):
                properties[name] = reducer.merge(each, execution)
            execution.charge(properties)
            rows.append((len(rows), properties))
        return rows

    def _create_reducers(self) -> list[Reducer]:
        return [create_reducer(*words) for words in self.reductions.values()]

    def _assign_rows(self, rows: list[Row], execution: Execution) -> Iterable[_Member]:
        """Divide the rows into lists that are each in one group."""
        if not self.names:
            return [((), rows)] if rows else []
        columns = [[properties.get(name) for _, properties in rows] for name in execution.deadline.watch(self.names)]
        parts: defaultdict[tuple[Value, ...], list[Row]] = defaultdict(list)
        try:
            # Clients can choose numbers whose hashes collide, so this loop is not always fast.
            for values, row in zip(zip(*columns, strict=True), execution.deadline.watch(rows), strict=True):
                parts[values].append(row)
        except TypeError:  # A list or a map is not hashable.
            return self._expand_lists(rows, execution)
        return parts.items()

    def _expand_lists(self, rows: Iterable[Row], execution: Execution) -> Iterator[_Member]:
        """Yield each row with its group. A row with a list is in the group of each element."""
        for row in rows:
            values = [*map(row[1].get, self.names)]
            if list not in map(type, values):
                yield values, [row]
                continue
            choices: list[list[Value]] = [(each or [None]) if isinstance(each, list) else [each] for each in values]
            for combination in product(*choices):
                execution.charge((combination, row))
                yield combination, [row]


def _collect_groups(members: Iterable[_Member], execution: Execution) -> list[tuple[Sequence[Value], list[Any]]]:
    groups: dict[tuple[Any, ...], tuple[Sequence[Value], list[Any]]] = {}
    for values, member in execution.deadline.watch(members):
        groups.setdefault(tuple(map(order_key, values)), (values, []))[1].append(member)
    return [groups[key] for key in sorted(groups)]


RowStep = Apply | Filter
Step = Apply | Filter | Select | Group

_STEP_TYPES: Final[dict[str, type[Step]]] = {"Apply": Apply, "Filter": Filter, "Select": Select, "Group": Group}


def pack_step(step: Step) -> list[Any]:
    return [type(step).__name__, *step]


def unpack_step(packed: Sequence[Any]) -> Step:
    return _STEP_TYPES[packed[0]](*packed[1:])


class Result(NamedTuple):
    """Rows, and their number before the limits that follow the last FILTER or GROUPBY."""

    rows: list[Row]
    total: int


def run_steps(steps: Iterable[Step], result: Result, execution: Execution) -> Result:
    """Run steps on the node that has all the rows."""
    rows, total = result
    for step in steps:
        if isinstance(step, RowStep):
            rows = step.run(rows, execution)
        else:
            numbered = enumerate(properties for _, properties in rows)
            rows = step.merge([step.summarize(numbered, execution)], execution)
        if isinstance(step, Filter | Group):
            total = len(rows)
    return Result(rows, total)
