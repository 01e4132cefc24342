"""The FILTER expressions of VSIM. They are compiled to postfix order, so nothing here is recursive."""

import functools
import json
import math
import operator
import re
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

import lark
import numpy as np
from pyredis_cluster.node.modules.api import CommandError, decode_text

LENGTH_MAX_BYTES: Final = 1 << 16
STEPS_MAX: Final = 1024
_CACHED_LENGTH_MAX_BYTES: Final = 512

_GRAMMAR: Final = r"""
?start: conjunction | start OR conjunction -> binary
?conjunction: comparison | conjunction AND comparison -> binary
?comparison: sum | comparison COMPARE sum -> binary
?sum: product | sum ADD product -> binary
?product: power | product MULTIPLY power -> binary
?power: operand | operand POWER power -> binary
?operand: "(" start ")"
    | _NOT operand -> negation
    | SELECTOR -> selector
    | literal -> constant
    | "[" (literal ",")* literal? "]" -> array
literal: NUMBER | STRING | KEYWORD

OR: /or(?![a-z])|\|\|/
AND: /and(?![a-z])|&&/
_NOT: /not(?![a-z])|!/
COMPARE: /[<>=!]=|[<>]|in(?![a-z])/
ADD: /[+-]/
MULTIPLY: /\*(?!\*)|[\/%]/
POWER: "**"
SELECTOR: /\.[\w-]*/
NUMBER: /-?[0-9]+(\.[0-9]*)?([eE][+-]?[0-9]+)?/
STRING: /"([^"\\]|\\.)*"|'([^'\\]|\\.)*'/s
KEYWORD: /(true|false|null)(?![a-z])/
%ignore /\s+/
"""
_KEYWORDS: Final = {"true": 1.0, "false": 0.0, "null": None}
_ESCAPE: Final = re.compile(r"""\\([\\"'])""")
_NUMERIC: Final = re.compile(r"\s*+[+-]?(\d++\.?\d*+|\.\d++)(e[+-]?\d++)?", re.ASCII | re.IGNORECASE)
_JSON: Final = json.JSONDecoder(parse_int=float, strict=False)


def _to_number(value: object) -> float:
    if isinstance(value, float | bool) or (isinstance(value, str) and _NUMERIC.fullmatch(value)):
        return float(value)
    return 0.0


def _is_equal(left: object, right: object) -> bool:
    if left is None or right is None or (isinstance(left, str) and isinstance(right, str)):
        return left == right
    return _to_number(left) == _to_number(right)


class _Array:
    """Finds an item by the rules of `_is_equal` in constant time. Even an empty array is true."""

    def __init__(self, items: Iterable[object]) -> None:
        self._items = {each if each is None or isinstance(each, str) else _to_number(each) for each in items}
        self._numbers = {_to_number(each) for each in self._items if each is not None}

    def __contains__(self, value: object) -> bool:
        if isinstance(value, str):
            return value in self._items or _to_number(value) in self._items
        return None in self._items if value is None else _to_number(value) in self._numbers


def _is_in(left: object, right: object) -> bool:
    if isinstance(right, _Array):
        return left in right
    return isinstance(left, str) and isinstance(right, str) and left in right


def _on_numbers(function: Callable[[float, float], object]) -> Callable[[object, object], object]:
    return lambda left, right: function(_to_number(left), _to_number(right))


def _without_errors(
    function: Callable[[float, float], float], fallback: np.ufunc
) -> Callable[[object, object], object]:
    """Return an operator that gives infinity or NaN where Python raises an exception."""

    def apply(left: float, right: float) -> float:
        try:
            return function(left, right)
        except ArithmeticError, ValueError:
            with np.errstate(all="ignore"):
                return float(fallback(left, right))

    return _on_numbers(apply)


_OPERATORS: Final[dict[str, Callable[[object, object], object]]] = {
    **dict.fromkeys(("or", "||"), lambda left, right: bool(left or right)),
    **dict.fromkeys(("and", "&&"), lambda left, right: bool(left and right)),
    "==": _is_equal,
    "!=": lambda left, right: not _is_equal(left, right),
    "in": _is_in,
    "<": _on_numbers(operator.lt),
    "<=": _on_numbers(operator.le),
    ">": _on_numbers(operator.gt),
    ">=": _on_numbers(operator.ge),
    "+": _on_numbers(operator.add),
    "-": _on_numbers(operator.sub),
    "*": _on_numbers(operator.mul),
    "/": _without_errors(operator.truediv, np.divide),
    "%": _without_errors(math.fmod, np.fmod),
    "**": _without_errors(math.pow, np.power),
}

_Steps = list[tuple[str, Any]]


class Filter(NamedTuple):
    """A compiled expression, and the names of the fields that it reads."""

    steps: _Steps
    fields: frozenset[str]

    def matches(self, attributes: bytes) -> bool:
        """Return whether the expression is true. It is not if a field is missing or an object."""
        values = _read_fields(attributes, self.fields) if self.fields else {}
        if len(values) < len(self.fields):
            return False
        stack: list[object] = []
        for kind, argument in self.steps:
            if kind == "binary":
                right = stack.pop()
                stack[-1] = argument(stack[-1], right)
            elif kind == "negation":
                stack[-1] = not stack[-1]
            else:
                stack.append(values[argument] if kind == "selector" else argument)
        return bool(stack[0])


def _read_fields(attributes: bytes, fields: frozenset[str]) -> dict[str, object]:
    try:
        document = _JSON.decode(decode_text(attributes))
    except ValueError, RecursionError:
        return {}
    values = {}
    for field in fields if isinstance(document, dict) else ():
        if field in document and not isinstance(value := document[field], dict):
            values[field] = _Array(value) if isinstance(value, list) else value
    return values


@lark.v_args(inline=True)
class _Compiler(lark.Transformer[lark.Token, _Steps]):
    def binary(self, left: _Steps, symbol: lark.Token, right: _Steps) -> _Steps:
        return _check_length([*left, *right, ("binary", _OPERATORS[symbol])])

    def negation(self, operand: _Steps) -> _Steps:
        return _check_length([*operand, ("negation", None)])

    def selector(self, token: lark.Token) -> _Steps:
        return [("selector", token[1:])]

    def constant(self, value: object) -> _Steps:
        return [("constant", value)]

    def array(self, *items: object) -> _Steps:
        return [("constant", _Array(items))]

    def literal(self, token: lark.Token) -> object:
        if token.type == "STRING":
            return _ESCAPE.sub(r"\1", token[1:-1])
        return float(token) if token.type == "NUMBER" else _KEYWORDS[token]


def _check_length(steps: _Steps) -> _Steps:
    if len(steps) > STEPS_MAX:
        raise CommandError(f"the FILTER expression has more than {STEPS_MAX} operators and operands")
    return steps


_PARSER: Final = lark.Lark(_GRAMMAR, parser="lalr", transformer=_Compiler())


def compile_filter(expression: bytes) -> Filter:
    """Compile an expression, or raise CommandError."""
    if len(expression) > LENGTH_MAX_BYTES:
        raise CommandError(f"the FILTER expression is longer than {LENGTH_MAX_BYTES} bytes")
    return (_compile_cached if len(expression) <= _CACHED_LENGTH_MAX_BYTES else _compile)(expression)


def _compile(expression: bytes) -> Filter:
    text = decode_text(expression)
    try:
        steps: Any = _PARSER.parse(text)
    except lark.UnexpectedInput as error:
        raise CommandError(f"syntax error in FILTER expression near: {text[error.pos_in_stream :][:128]}") from None
    return Filter(steps, frozenset(argument for kind, argument in steps if kind == "selector"))


_compile_cached: Final = functools.lru_cache(64)(_compile)
