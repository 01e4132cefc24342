"""General JSONPath queries: RFC 9535, with Redis's `=~`, its comparisons of several values and its looser syntax.

python-jsonpath parses and type-checks a query, and `_Evaluation` walks its syntax tree. The library's own evaluator
has no limit on its work, links its matches in reference cycles, and uses a backtracking regex engine.
"""

import re
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

import re2
from jsonpath import JSONPath, JSONPathEnvironment, JSONPathError, Lexer, Parser
from jsonpath import filter as expressions
from jsonpath import token as tokens
from jsonpath.segments import JSONPathRecursiveDescentSegment
from jsonpath.selectors import Filter, IndexSelector, NameSelector, SliceSelector
from jsonpath.stream import TokenStream
from pyredis_cluster.node.modules.api import CommandError

from .document import ABSENT, Match
from .limits import PATH_BYTES_MAX, PATH_NESTING_MAX, PATH_OPERATORS_MAX, Budget
from .paths import Search, Steps
from .values import CONTAINERS, NUMBERS, parse

_NESTING: Final = {tokens.TOKEN_LBRACKET: 1, tokens.TOKEN_LPAREN: 1, tokens.TOKEN_RBRACKET: -1, tokens.TOKEN_RPAREN: -1}
_CONDITIONS: Final = expressions.GroupExpression, expressions.InfixExpression, expressions.PrefixExpression
_QUERIES: Final = expressions.RelativeFilterQuery, expressions.RootFilterQuery
_DESCENDANT_NAME: Final = "DESCENDANT_NAME"
_KEYWORD: Final = "KEYWORD"
_KEYWORD_KINDS: Final = {"true": tokens.TOKEN_TRUE, "false": tokens.TOKEN_FALSE, "null": tokens.TOKEN_NIL}
_STRING_ESCAPE: Final = re.compile(r"""\\(['"])|((?:\\u[0-9a-fA-F]{4})+|\\[\\/bfnrt])""")

_REGEX_OPTIONS: Final = re2.Options()
_REGEX_OPTIONS.log_errors = False
_REGEX_OPTIONS.never_capture = True
_REGEX_OPTIONS.max_mem = 256 << 10
_ESCAPE_CLASS_OR_DOT: Final = re.compile(r"\\.|\[\^?\]?(?:\\.|\[:\^?\w+:\]|[^\]])*+|\.")
_STEPS_PER_PATTERN_CHARACTER: Final = 100
_STEPS_PER_REGEX_CALL: Final = 10


class _Lexer(Lexer):
    strict_key_pattern = r"""[^\x00-\x20.,*?!&|<=>()\[\]'"]+"""

    def compile_strict_rules(self) -> re.Pattern[str]:
        rules = super().compile_strict_rules()
        name = rf"(?<=\.\.)(?P<{_DESCENDANT_NAME}>{self.strict_key_pattern})"
        keyword = rf"(?P<{_KEYWORD}>(?i:true|false|null)\b)"
        return re.compile(f"{name}|{keyword}|(?P<{tokens.TOKEN_RE}>=~)|{rules.pattern}", rules.flags)

    def tokenize(self, path: str) -> Iterator[tokens.Token]:
        """Accept `$.[0]`, `$..null`, `$[01]`, `True` and any spaces. Stay far from Python's recursion limit."""
        found: list[tokens.Token] = []
        nesting = operators = 0
        for token in super().tokenize(path):
            if token.kind == tokens.TOKEN_WHITESPACE:
                continue
            nesting += _NESTING.get(token.kind, 0)
            operators += token.kind in Parser.BINARY_OPERATORS or token.kind in Parser.PREFIX_OPERATORS
            if nesting > PATH_NESTING_MAX or operators > PATH_OPERATORS_MAX:
                raise ValueError(f"it has more than {PATH_NESTING_MAX} levels or {PATH_OPERATORS_MAX} operators")
            previous = found[-1].kind if found else None
            if previous == tokens.TOKEN_DOT and token.kind == tokens.TOKEN_LBRACKET:
                found.pop()
            elif token.kind == _DESCENDANT_NAME:
                token.kind = tokens.TOKEN_NAME
            elif token.kind == _KEYWORD:
                token.kind = _KEYWORD_KINDS[token.value.lower()]
            elif token.kind == tokens.TOKEN_INT and previous == tokens.TOKEN_INT:
                raise ValueError(f"unexpected token {token.value!r}")
            elif token.kind == tokens.TOKEN_INT and token.value.removeprefix("-").isdigit():
                token.value = str(int(token.value))
            elif previous == tokens.TOKEN_COMMA and token.kind == tokens.TOKEN_COLON:
                # The parser looks two tokens ahead for a colon, and would take the 0 in `[0,:2]` for a slice's start.
                found.append(tokens.Token(tokens.TOKEN_WHITESPACE, " ", token.index, path))
            found.append(token)
        return iter(found)


class _Condition(expressions.FilterExpression):
    def cacheable_nodes(self) -> bool:
        return False  # The inherited method leaves a reference cycle.


class _Parser(Parser):
    def parse_filter_selector(self, stream: TokenStream, *, keys: bool = False) -> Filter:
        token = stream.next()
        expression = self.parse_filter_expression(stream)
        is_value = isinstance(expression, expressions.FunctionExtension) and expression.name not in ("match", "search")
        if is_value or isinstance(expression, expressions.VALUE_TYPE_EXPRESSIONS):
            raise ValueError("a value in a filter must be compared")
        return Filter(env=self.env, token=token, expression=_Condition(expression))

    def parse_infix_expression(
        self, stream: TokenStream, left: expressions.BaseExpression
    ) -> expressions.BaseExpression:
        parsed = super().parse_infix_expression(stream, left)
        assert isinstance(parsed, expressions.InfixExpression)
        if parsed.operator not in ("&&", "||") and any(isinstance(each, _CONDITIONS) for each in parsed.children()):
            raise ValueError("a condition cannot be compared. To negate a comparison, put it in parentheses")
        return parsed

    def _raise_for_non_comparable_function(self, expr: expressions.BaseExpression, token: tokens.Token) -> None:
        if not isinstance(expr, _QUERIES):
            super()._raise_for_non_comparable_function(expr, token)

    def _decode_string_literal(self, token: tokens.Token) -> str:
        """Keep the backslash of an escape that JSON lacks, such as a regular expression's."""
        return _STRING_ESCAPE.sub(lambda found: found[1] or parse(f'"{found[2]}"'.encode()), token.value)

    def parse_list_literal(self, stream: TokenStream) -> expressions.BaseExpression:
        raise ValueError("array literals are not supported")

    def parse_integer_literal(self, stream: TokenStream) -> expressions.BaseExpression:
        # The inherited method rounds to a float.
        return expressions.IntegerLiteral(value=parse(stream.next().value.encode()))


class _Environment(JSONPathEnvironment):
    lexer_class = _Lexer
    parser_class = _Parser
    max_int_index = 2**63 - 1
    min_int_index = -(2**63)


_ENVIRONMENT: Final = _Environment(strict=True)


def compile_query(text: str) -> tuple[Steps | None, Search]:
    """Return a query's steps if it is static, and a function that runs it. Raise CommandError if it is invalid."""
    try:
        query = _ENVIRONMENT.compile(text)
    except (JSONPathError, ValueError) as error:
        raise CommandError(f"invalid path: {error.args[0]}") from None
    except LookupError:  # The parser's reaction to a missing operator.
        raise CommandError("invalid path: unexpected token") from None
    assert isinstance(query, JSONPath)
    steps = None
    if query.singular_query():
        selectors: list[Any] = [segment.selectors[0] for segment in query.segments]
        steps = tuple(each.name if isinstance(each, NameSelector) else each.index for each in selectors)
    return steps, partial(_search, query)


def _search(query: JSONPath, root: Match, budget: Budget) -> list[Match]:
    return _Evaluation(root, budget).run(query, root)


def _translate_dots(pattern: str) -> str:
    """Make `.` exclude carriage returns as well as line feeds, as RFC 9485 requires of `match` and `search`."""
    return _ESCAPE_CLASS_OR_DOT.sub(lambda found: r"[^\n\r]" if found[0] == "." else found[0], pattern)


class _Evaluation:
    """One run of a query on a document."""

    def __init__(self, root: Match, budget: Budget) -> None:
        self._root = root
        self._budget = budget
        self._regexes: dict[tuple[str, str], Any] = {}

    def run(self, query: JSONPath, start: Match) -> list[Match]:
        matches = [start]
        for segment in query.segments:
            if isinstance(segment, JSONPathRecursiveDescentSegment):
                matches = self._descend(matches)
            self._budget.spend(1 + len(matches) * len(segment.selectors))
            matches = [
                child for match in matches for selector in segment.selectors for child in self._select(selector, match)
            ]
        return matches

    def _descend(self, matches: list[Match]) -> list[Match]:
        """Return the matches and all objects and arrays in them, in document order."""
        found = []
        pending = matches[::-1]
        while pending:
            found.append(match := pending.pop())
            pending += [child for child in reversed(self._children(match)) if type(child.value) in CONTAINERS]
        return found

    def _children(self, match: Match, keys: Any = None) -> list[Match]:
        parent = match.value
        if type(parent) not in CONTAINERS:
            return []
        if keys is None:
            keys = parent if type(parent) is dict else range(len(parent))
        self._budget.spend(len(keys))
        return [Match(parent, key, parent[key], match.depth + 1) for key in keys]

    def _select(self, selector: Any, match: Match) -> list[Match]:
        kind, value = type(selector), match.value
        keys: Any = None
        if kind is NameSelector:
            keys = [selector.name] if type(value) is dict and selector.name in value else []
        elif kind is IndexSelector:
            is_present = type(value) is list and -len(value) <= selector.index < len(value)
            keys = [selector.index % len(value)] if is_present else []
        elif kind is SliceSelector:
            keys = range(len(value))[selector.slice] if type(value) is list and selector.slice.step != 0 else []
        elif kind is Filter:
            return [child for child in self._children(match) if self._test(selector.expression.expression, child)]
        return self._children(match, keys)

    # Filters

    def _test(self, expression: Any, current: Match) -> bool:
        self._budget.spend(1)
        kind = type(expression)
        if kind is expressions.GroupExpression:
            return self._test(expression.expr, current)
        if kind is expressions.PrefixExpression:
            return not self._test(expression.right, current)
        if kind is not expressions.InfixExpression:
            if kind in _QUERIES:
                return bool(self._find(expression, current))
            return self._evaluate(expression, current) is True
        left, operator, right = expression.left, expression.operator, expression.right
        if operator == "&&":
            return self._test(left, current) and self._test(right, current)
        if operator == "||":
            return self._test(left, current) or self._test(right, current)
        lefts, rights = self._list_operands(left, current), self._list_operands(right, current)
        if len(lefts) == len(rights) == 1:
            return self._compare(lefts[0], operator, rights[0])
        self._budget.spend(len(lefts) * len(rights))
        return any(self._compare(a, operator, b) for a in lefts for b in rights)

    def _list_operands(self, expression: Any, current: Match) -> list[Any]:
        """Return the values of one side of a comparison, which holds if it does for any of them."""
        if type(expression) not in _QUERIES:
            return [self._evaluate(expression, current)]
        self._budget.spend(1)
        values = [match.value for match in self._find(expression, current)]
        return values or ([ABSENT] if expression.path.singular_query() else [])

    def _find(self, expression: Any, current: Match) -> list[Match]:
        return self.run(expression.path, self._root if type(expression) is expressions.RootFilterQuery else current)

    def _evaluate(self, expression: Any, current: Match) -> Any:
        """Return the value of an operand, or ABSENT."""
        self._budget.spend(1)
        kind = type(expression)
        if kind in _QUERIES:
            matches = self._find(expression, current)
            return matches[0].value if len(matches) == 1 else ABSENT
        if kind is expressions.FunctionExtension:
            return self._call(expression.name, expression.args, current)
        if kind in _CONDITIONS:
            return self._test(expression, current)
        return None if kind is expressions.Nil else expression.value

    def _call(self, name: str, args: list[Any], current: Match) -> Any:
        if name == "count":
            return len(self._find(args[0], current))
        value = self._evaluate(args[0], current)
        if name == "value":
            return value
        if name == "length":
            return len(value) if type(value) in (str, *CONTAINERS) else ABSENT
        return self._has_pattern(value, self._evaluate(args[1], current), name)

    def _compare(self, left: Any, operator: str, right: Any) -> bool:
        if operator == "=~":
            return self._has_pattern(left, right, operator)
        if operator == "==":
            return self._is_equal(left, right)
        if operator in ("!=", "<>"):
            return not self._is_equal(left, right)
        if operator in (">", ">="):
            left, right = right, left
        if self._is_equal(left, right):
            return operator in ("<=", ">=")
        is_ordered = type(left) is type(right) is str or (type(left) in NUMBERS and type(right) in NUMBERS)
        return is_ordered and left < right

    def _is_equal(self, left: Any, right: Any) -> bool:
        """Compare as JSON does: `1` equals `1.0` but not `true`."""
        kind = type(left)
        if kind is not type(right):
            return kind in NUMBERS and type(right) in NUMBERS and left == right
        if kind not in CONTAINERS:
            if kind is str:
                self._budget.spend_bytes(min(len(left), len(right)))
            return bool(left == right)
        if len(left) != len(right):
            return False
        self._budget.spend(len(left))
        if kind is list:
            return all(map(self._is_equal, left, right))
        self._budget.spend_bytes(sum(map(len, left)))
        return all(map(self._is_equal, left.values(), [right.get(name, ABSENT) for name in left]))

    def _has_pattern(self, text: Any, pattern: Any, operation: str) -> bool:
        """Apply `=~`, `match` or `search`."""
        if type(text) is not str or type(pattern) is not str:
            return False
        regex = self._regexes.get((pattern, operation)) or self._compile(pattern, operation)
        self._budget.spend(_STEPS_PER_REGEX_CALL)
        data = text.encode()
        self._budget.spend_bytes(len(data) * regex.programsize)
        return (regex.fullmatch(data) if operation == "match" else regex.search(data)) is not None

    def _compile(self, pattern: str, operation: str) -> Any:
        if len(pattern) > PATH_BYTES_MAX:
            raise CommandError(f"invalid regular expression: it is longer than {PATH_BYTES_MAX} characters")
        self._budget.spend(len(pattern) * _STEPS_PER_PATTERN_CHARACTER)
        source = pattern if operation == "=~" else _translate_dots(pattern)
        try:
            regex = self._regexes[pattern, operation] = re2.compile(source.encode(), _REGEX_OPTIONS)
        except re2.error:
            raise CommandError(
                f"invalid regular expression {pattern!r}: it is too large or not in RE2 syntax"
            ) from None
        self._budget.spend(regex.programsize)
        return regex
