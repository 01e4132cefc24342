"""Compile the expressions of APPLY and FILTER, and of an index's FILTER, to closures."""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import cache, lru_cache, partial
from typing import Final, NamedTuple

from lark import Lark, Token, Tree, UnexpectedInput
from pyredis_cluster.node.modules.api import CommandError

from .functions import BINARY_OPERATORS, FUNCTIONS, UNARY_OPERATORS, take_terms
from .values import Properties, Value, size_bytes

SOURCE_MAX_BYTES: Final = 16 << 10
DEPTH_MAX: Final = 64
WORK_MAX_BYTES: Final = 64 << 20
MATCHED_TERMS: Final = b"matched_terms()"
"""The hidden property that the function `matched_terms` reads."""

_GRAMMAR: Final = r"""
?any: all ("||" all)*
?all: comparison ("&&" comparison)*
?comparison: sum | comparison COMPARE sum -> binary
?sum: product | sum SIGN product -> binary
?product: power | product MULTIPLY power -> binary
?power: signed | signed POWER power -> binary
?signed: atom | (SIGN | NOT) signed -> unary
?atom: NUMBER | STRING | PROPERTY | PARAMETER | NAME | "(" any ")" | NAME "(" (any ("," any)*)? ")" -> call

COMPARE: /[=!]=|[<>]=?/
SIGN: /[+-]/
MULTIPLY: /[*\/%]/
POWER: "^"
NOT: "!"
NUMBER: /([0-9]+\.?[0-9]*|\.[0-9]+)(e[+-]?[0-9]+)?/i
STRING: /"([^"\\]|\\.)*"|'([^'\\]|\\.)*'/s
PROPERTY: /@([\w\x80-\xff]|\\.)+/
PARAMETER: /\$\w+/
NAME: /[a-z_]\w*/i
%ignore /[ \t\r\n]+/
"""
_CONSTANTS: Final = {"inf": float("inf"), "null": None}
_ESCAPE: Final = re.compile(rb"\\([^A-Za-z0-9])")

_Evaluator = Callable[[Properties], Value]
_Node = Tree[Token] | Token


class Expression(NamedTuple):
    """A compiled expression.

    Attributes:
        evaluate: Computes the value for a row, whose numbers must be floats. The value is true if it is true in Python.
            Raises CommandError if an operand has the wrong type, or a property is missing.
        properties: The names that it reads, without `@`.
    """

    evaluate: _Evaluator
    properties: tuple[bytes, ...]

    def matches(self, row: Properties) -> bool:
        """Return whether the expression is true for a row. It is not if it cannot be evaluated."""
        try:
            return bool(self.evaluate(row))
        except CommandError:
            return False


def compile_expression(source: bytes, parameters: Mapping[bytes, bytes] | None = None) -> Expression:
    """Compile an expression, in which `$name` is a string from `parameters`. Raise CommandError if it is invalid."""
    if len(source) > SOURCE_MAX_BYTES:
        raise CommandError(f"The expression is longer than {SOURCE_MAX_BYTES} bytes")
    try:
        tree = _parse(source)
    except UnexpectedInput as error:
        offset = error.pos_in_stream or 0
        near = source[offset : offset + 20].decode(errors="replace")
        raise CommandError(f"Syntax error at offset {offset} near '{near}'") from None
    compiler = _Compiler(parameters or {})
    return Expression(partial(compiler.meter.evaluate, compiler.compile(tree, 0)), tuple(compiler.properties))


@lru_cache(16)
def _parse(source: bytes) -> _Node:
    return _create_parser().parse(source.decode("latin-1"))


@cache
def _create_parser() -> Lark:
    return Lark(_GRAMMAR, start="any", parser="lalr", lexer="basic")


class _Meter:
    """Bounds the time and memory of one evaluation, by the size of the strings and lists that it handles."""

    _used_bytes = 0

    def evaluate(self, evaluator: _Evaluator, row: Properties) -> Value:
        self._used_bytes = 0
        return evaluator(row)

    def count(self, value: Value) -> Value:
        if not isinstance(value, float):
            self._used_bytes += size_bytes(value)
            if self._used_bytes > WORK_MAX_BYTES:
                raise CommandError(f"The expression handles more than {WORK_MAX_BYTES >> 20} MB for one row")
        return value


class _Compiler:
    def __init__(self, parameters: Mapping[bytes, bytes]) -> None:
        self._parameters = parameters
        self.properties: dict[bytes, None] = {}
        self.meter = _Meter()

    def compile(self, node: _Node, depth: int) -> _Evaluator:
        if depth > DEPTH_MAX:
            raise CommandError(f"The expression is nested more than {DEPTH_MAX} levels deep")
        if isinstance(node, Token):
            return self._compile_token(node)
        children = node.children
        if node.data == "call":
            call, count = self._compile_call(str(children[0]).lower(), children[1:], depth + 1), self.meter.count
            return lambda row: count(call(row))
        if node.data == "unary":
            return _bind(UNARY_OPERATORS[str(children[0])], [self.compile(children[1], depth + 1)])
        if node.data == "binary":
            return _bind(BINARY_OPERATORS[str(children[1])], [self.compile(each, depth + 1) for each in children[::2]])
        combine, operands = any if node.data == "any" else all, [self.compile(each, depth + 1) for each in children]
        return lambda row: float(combine(operand(row) for operand in operands))

    def _compile_token(self, token: Token) -> _Evaluator:
        count = self.meter.count
        if token.type == "PROPERTY":
            name = self._use_property(token)
            return lambda row: count(_read_property(row, name))
        value = self._parse_literal(token)
        return lambda row: count(value)

    def _use_property(self, token: Token) -> bytes:
        name = _unescape(token[1:])
        self.properties[name] = None
        return name

    def _parse_literal(self, token: Token) -> Value:
        if token.type == "NUMBER":
            return float(token)
        if token.type == "STRING":
            return _unescape(token[1:-1])
        if token.type == "PARAMETER":
            if (value := self._parameters.get(_unescape(token[1:]))) is None:
                raise CommandError(f"No such parameter `{token[1:]}`")
            return value
        if token.lower() not in _CONSTANTS:
            raise CommandError(f"Unknown symbol '{token}': write a property as @{token}")
        return _CONSTANTS[token.lower()]

    def _compile_call(self, name: str, nodes: Sequence[_Node], depth: int) -> _Evaluator:
        arguments = [self.compile(node, depth) for node in nodes]
        if name == "exists":
            _check_arity(name, len(nodes), 1, 1)
            if isinstance(nodes[0], Token) and nodes[0].type == "PROPERTY":
                tested = self._use_property(nodes[0])
                return lambda row: float(row.get(tested) is not None)
            return _bind(lambda value: float(value is not None), arguments)
        if name == "case":
            _check_arity(name, len(nodes), 3, 3)
            condition, if_true, if_false = arguments
            return lambda row: if_true(row) if condition(row) else if_false(row)
        if name == "matched_terms":
            _check_arity(name, len(nodes), 0, 1)
            self.properties[MATCHED_TERMS] = None
            return _bind(take_terms, [lambda row: row.get(MATCHED_TERMS), *arguments])
        if (function := FUNCTIONS.get(name)) is None:
            raise CommandError(f"Unknown function name '{name}'")
        _check_arity(name, len(nodes), function.arity_min, function.arity_max)
        return _bind(function.call, arguments)


def _bind(function: Callable[..., Value], arguments: Sequence[_Evaluator]) -> _Evaluator:
    if len(arguments) == 2:
        left, right = arguments
        return lambda row: function(left(row), right(row))
    return lambda row: function(*[argument(row) for argument in arguments])


def _check_arity(name: str, count: int, low: int, high: int) -> None:
    if not low <= count <= high:
        expected = low if low == high else f"between {low} and {high}"
        raise CommandError(f"Function '{name}' expects {expected} arguments, but got {count}")


def _read_property(row: Properties, name: bytes) -> Value:
    if name not in row:
        raise CommandError(
            "Could not find the value for a parameter name, consider using EXISTS if applicable "
            f"for {name.decode(errors='replace')}"
        )
    return row[name]


def _unescape(text: str) -> bytes:
    return _ESCAPE.sub(rb"\1", text.encode("latin-1"))
