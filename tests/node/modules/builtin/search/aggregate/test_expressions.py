"""The expression language."""

import math
from contextlib import suppress
from itertools import product
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.modules import CommandError
from pyredis_cluster.node.modules.builtin.search.aggregate.expressions import compile_expression
from pyredis_cluster.node.modules.builtin.search.aggregate.functions import BINARY_OPERATORS, FUNCTIONS, Function
from pyredis_cluster.node.modules.builtin.search.aggregate.values import to_reply

EXAMPLES = r"""
    2 * 3 ^ 2 % 5 -> 3
    1 / 0 -> nan
    0 ^ -1 -> inf
    -10 ^ 999 -> -inf
    2 / 3 -> 0.666666666667
    2 ^ 62 -> 4611686018427387904
    1 || 0 && 0 -> 1
    '10' > 9 && '10' < '9' && 'a' != 0 && NULL < -inf && !'' -> 1
    exists(@none) && @none -> 0
    case(@a\-b > $limit, 'it\'s', @none) -> it's
    format('%s%% %s %s', 5, NULL, upper('é')) -> 5% (null) É
    format('%s %s %s', substr('hello', -3, -1), contains('banana', 'a'), startswith('ab', 'b')) -> ll 3 0
    to_str(split(' a;b ,,c', ',;')) -> a,b,c
    format('%s %s %s %s', log(0), sqrt(-1), floor(-inf), exp(1000)) -> -inf nan -inf inf
    timefmt(month(@time)) -> 2024-02-01T00:00:00Z
    format('%s %s %s %s', dayofweek(@time), dayofmonth(@time), dayofyear(@time), monthofyear(@time)) -> 4 29 59 1
    parsetime('2024-02-29 13:00:00 +0100', '%F %T %z') == hour(@time) -> 1
    floor(geodistance('13.361389,38.115556', 15.087269, 37.502669)) -> 166274
    'a' + 1 -> Could not convert value to a number
    1 ) -> Syntax error at offset 2 near ')'
    abs() -> Function 'abs' expects 1 arguments, but got 0
    eval(1) -> Unknown function name 'eval'
    $other -> No such parameter `other`
"""


def evaluate(source: str) -> Any:
    try:
        expression = compile_expression(source.encode(), {b"limit": b"9"})
        return to_reply(expression.evaluate({b"a-b": 10.0, b"time": 1709210096.0})).decode()
    except CommandError as error:
        return error.message


@pytest.mark.parametrize("example", EXAMPLES.strip().splitlines())
def test_expression_has_the_expected_value(example: str) -> None:
    source, expected = example.strip().split(" -> ")
    assert evaluate(source) == expected


@given(
    st.recursive(
        st.integers(-9, 9).map(str),
        lambda inner: inner.map("-({})".format) | st.tuples(inner, st.sampled_from("+-*"), inner).map("".join),
        max_leaves=12,
    )
)
def test_arithmetic_agrees_with_python(source: str) -> None:
    assert evaluate(source) == str(eval(source))


def test_any_operands_give_a_value_or_a_command_error() -> None:
    values = [None, 0.0, -1.5, 1e16, 1e308, -math.inf, math.nan, b"", b"1,2", b"%s", b"%d%d", b"%", b"\xff\0", [b"a"]]
    for call, low, high in [*FUNCTIONS.values(), *(Function(each, 2, 2) for each in BINARY_OPERATORS.values())]:
        for count in range(low, min(high, 3) + 1):
            for operands in product(values, repeat=count):
                with suppress(CommandError):
                    assert isinstance(call(*operands), float | bytes | list | None)


def test_depth_and_length_are_limited() -> None:
    assert "nested" in evaluate("!" * 5000 + "1")
    assert "longer" in evaluate("1" * 20_000)
    assert evaluate("0 || " * 1000 + "1") == "1"


def test_work_is_limited_for_each_row() -> None:
    expression = compile_expression(b" && ".join([b"@a"] * 100))
    assert [expression.matches({b"a": bytes(size)}) for size in (1 << 20, 1 << 19, 1 << 19)] == [False, True, True]
