"""The linearizability checker against brute force, and the reduction of violations."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations, permutations

from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.chaos.history import Operation, Outcome
from pyredis_cluster.chaos.linearizability import KeyHistory, Verdict, check_linearizable, minimize
from pyredis_cluster.chaos.models import MODELS, READ

from .histories import op

_VALUES = st.integers(1, 3)
_CALLS = {
    "register": st.tuples(st.just(READ))
    | st.tuples(st.just("write"), _VALUES)
    | st.tuples(st.just("cas"), _VALUES, _VALUES),
    "list": st.tuples(st.sampled_from([READ, "pop"])) | st.tuples(st.just("append"), _VALUES),
}


@st.composite
def key_histories(draw: st.DrawFn) -> KeyHistory:
    """Take results from a sequential run, and draw times that may or may not agree with it."""
    name = draw(st.sampled_from(list(_CALLS)))
    model, operations, optional = MODELS[name], [], set()
    state = model.initial
    for index, (function, *args) in enumerate(draw(st.lists(_CALLS[name], min_size=2, max_size=6))):
        after, result = (state, state) if function == READ else model.step(state, function, tuple(args))
        state = draw(st.sampled_from([after, after, after, state]))
        start_s = index + draw(st.integers(-2, 2))
        operation = op(
            name,
            (start_s, start_s + draw(st.integers(0, 3))),
            function,
            *args,
            id=draw(st.integers(0, 2)) * 10 + index,
            result=result,
            outcome=draw(st.sampled_from([Outcome.OK] * 5 + [Outcome.UNKNOWN, Outcome.FAILED])),
            pipeline=draw(st.sampled_from([None, None, 1, 2])),
        )
        operations.append(operation)
        if draw(st.integers(0, 4)) == 4:
            optional.add(operation.id)
    return KeyHistory(model, model.initial, operations, optional)


def is_valid_order(history: KeyHistory, order: Sequence[Operation]) -> bool:
    for first, second in combinations(order, 2):
        if second.outcome is Outcome.OK and second.end_s < first.start_s:
            return False
        if first.pipeline is not None and first.pipeline == second.pipeline and first.id > second.id:
            return False
    state = history.initial
    for each in order:
        state, result = (state, state) if each.function == READ else history.model.step(state, each.function, each.args)
        if each.outcome is Outcome.OK and result != each.result:
            return False
    return True


def brute_force(history: KeyHistory) -> bool:
    possible = [each for each in history.operations if each.outcome is not Outcome.FAILED]
    required = {each.id for each in possible if each.outcome is Outcome.OK and each.id not in history.optional}
    return any(
        is_valid_order(history, order)
        for size in range(len(possible) + 1)
        for subset in combinations(possible, size)
        if required <= {each.id for each in subset}
        for order in permutations(subset)
    )


@settings(max_examples=500, deadline=None, derandomize=True)
@given(key_histories())
def test_checker_and_minimizer_agree_with_brute_force(history: KeyHistory) -> None:
    is_linearizable = brute_force(history)
    assert check_linearizable(history) is (Verdict.LINEARIZABLE if is_linearizable else Verdict.VIOLATION)
    if not is_linearizable:
        assert not brute_force(minimize(history))


def appends(count: int) -> list[Operation]:
    """Return appends at even seconds, each followed by a correct read."""
    return [
        each
        for n in range(count)
        for each in (op("list", 2 * n, "append", n, result=n + 1), op("list", 2 * n + 1, READ, result=(*range(n + 1),)))
    ]


def test_minimize_keeps_only_the_last_good_read_the_lost_write_and_the_bad_read() -> None:
    operations = appends(50)
    operations[61] = replace(operations[61], result=operations[59].result)
    smallest = minimize(KeyHistory(MODELS["list"], (), operations))
    assert smallest.initial == operations[59].result
    assert smallest.operations == operations[60:62]


def test_long_history_needs_no_recursion() -> None:
    writes = [op("register", second, "write", second) for second in range(5_000)]
    assert check_linearizable(KeyHistory(MODELS["register"], None, writes)) is Verdict.LINEARIZABLE


def test_search_gives_up_at_its_limit() -> None:
    unknown = [op("list", 0, "append", value, outcome=Outcome.UNKNOWN) for value in range(12)]
    history = KeyHistory(MODELS["list"], (), [*unknown, op("list", 1, READ, result=(0, 0))])
    assert check_linearizable(history, configurations_max=1_000) is Verdict.UNDECIDED
