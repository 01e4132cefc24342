"""The tokens and grammars of the query dialects. The contents of brackets and braces are left to `parser`."""

import re
from collections.abc import Iterator
from functools import cache, lru_cache
from typing import Any, Final

from lark import Lark, Token, Tree, UnexpectedToken
from lark.lexer import Lexer
from pyredis_cluster.node.modules.api import CommandError, decode_text

from ..analysis import LETTER, WORD, strip_trailing_punctuation

QUERY_BYTES_MAX: Final = 1 << 20
TOKENS_MAX: Final = 16_384
_CACHED_BYTES_MAX: Final = 512

NAME: Final = r"(?:[^\x00-/:-@\[-^`{-\x7f\ud800-\udfff]+|\\[\t-~])++"
"""In a field's name, only ASCII spaces and punctuation need a backslash."""
QUOTED: Final = r"""(?:"(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+')"""
TAG: Final = rf"\s*+(?:[w*]?{QUOTED}\*?\s*+(?=[|}}])|(?:[^{{}}|\\]|\\.)*+)"

_SPACED_PUNCTUATION: Final = r"\u200b\u3001\u3002\uff01\uff0c\uff1a\uff1b\uff1f"
"""The zero-width space, and the full-width marks that stand for a space in scripts without any."""
_TERM_PARTS: Final = (
    rf"""[^-~=\s\0-\x1f{_SPACED_PUNCTUATION}\\()|{{}}\[\]"$*%:;@]++|\\.""",
    r'[-~](?![("$%@])|=(?!>)',  # Otherwise they begin the next clause.
    r":(?=[0-9/])|@(?=[\w-]++(?:\.\w|\.?\*))",  # Times and addresses. `title:word` lacks an `@`, and stays an error.
)
_TERM: Final = rf"{WORD}(?:{'|'.join(_TERM_PARTS)})*+"
"""Words with the punctuation between and after them, such as `well-known`."""
_SIGN: Final = rf"-(?=[0-9]++(?:[.,][0-9]++)?+(?![-.,:/'\u2019]?(?:{LETTER}|\\)|\*))"
"""A minus before a number is its sign. Before any other term, such as `2024-01-15`, it is a negation."""

_TOKENS: Final = {
    "KNN": r"=>\s*+\[[^\]]*+\]",
    "ATTRIBUTES": r"=>\s*+\{[^}]*+\}",
    "COMPARISON": rf"@{NAME}\s*+(?:[=!]=|[<>]=?)\s*+[-+$.\w]++",
    "FIELDS": rf"@{NAME}(?:\|{NAME})*\s*+:",
    "MISSING": rf"(?i:ismissing)\s*+\(\s*+@{NAME}\s*+\)",
    "TAGS": rf"\{{{TAG}(?:\|{TAG})*+\}}",
    "RANGE": r"\[[^\]]*+\]",
    "WILDCARD": rf"""w(?='){QUOTED}(?!{LETTER})|"w(?='){QUOTED}\"""",
    "FUZZY": rf"(?P<marks>%{{1,3}})(?:\${WORD}|{_TERM})(?P=marks)",
    "AFFIX": rf"(?P<star>\*)?(?:\${WORD}|{_TERM}|{QUOTED})(?(star)\*?|\*)",
    "PHRASE": rf"""(?="){QUOTED}|{QUOTED}(?!{LETTER})""",
    "TERM": rf"\${WORD}|(?:{_SIGN})?{_TERM}",
    "STAR": r"\*",
    "_OPEN": r"\(",
    "_CLOSE": r"\)",
    "_OR": r"\|",
    "_NOT": "-",
    "_OPTIONAL": "~",
    "INVALID": r"""["%:;@\[\]{}]|=>""",
}
"""The first that matches wins. Any other character separates tokens."""

_ANY_TOKEN: Final = "|".join(f"(?P<{name}>{pattern})" for name, pattern in _TOKENS.items())
_TOKEN: Final = re.compile(f"(?!(?<={LETTER})')(?:{_ANY_TOKEN})", re.DOTALL)
"""After a letter, as in `l'huile d'olive`, a `'` is an apostrophe and does not open a quotation."""
_BARE_APOSTROPHE: Final = re.compile(r"(\\.|\{[^{}]*+\}|(?<=\w)'(?=\w))|'")

_DIALECT_1: Final = """
    start: [intersection | STAR]
    ?intersection: union+
    ?union: unary (_OR unary)*
    ?unary: _NOT unary -> negation | _OPTIONAL unary -> optional | FIELDS union -> scope | attributed
    ?attributed: atom ATTRIBUTES?
    ?atom: terms | AFFIX | FUZZY | PHRASE | predicate | _OPEN intersection _CLOSE
    ?terms: TERM+
    predicate: FIELDS (TAGS | RANGE)
"""
_DIALECT_2: Final = """
    start: [union (KNN ATTRIBUTES?)?]
    ?union: intersection (_OR intersection)*
    ?intersection: unary+
    ?unary: _NOT unary -> negation | _OPTIONAL unary -> optional | FIELDS unary -> scope | attributed
    ?attributed: atom ATTRIBUTES?
    ?atom: TERM | AFFIX | FUZZY | PHRASE | WILDCARD | STAR | MISSING | COMPARISON | predicate | _OPEN union _CLOSE
    predicate: FIELDS (TAGS | RANGE)
"""


def error_at(token: Token, problem: str = "Syntax error", near: str | None = None) -> CommandError:
    """Return an error that says where in the query it is."""
    return CommandError(f"{problem} at offset {token.start_pos or 0} near {(near or token)[:64]}")


def _tokenize(text: str, dialect: int) -> list[Token]:
    if dialect == 1 and "'" in text:  # It has no single quotes.
        text = _BARE_APOSTROPHE.sub(lambda found: found[1] or " ", text)
    tokens = []
    for found in _TOKEN.finditer(text):
        kind, value = found.lastgroup or "", found[0]
        tokens.append(Token(kind, strip_trailing_punctuation(value) if kind == "TERM" else value, found.start()))
        if kind == "INVALID":
            raise error_at(tokens[-1])
        if len(tokens) > TOKENS_MAX:
            raise CommandError(f"The query has more than {TOKENS_MAX} tokens")
    return tokens


class _Lexer(Lexer):
    """Passes a list of tokens to the parser."""

    def __init__(self, configuration: object) -> None:
        pass

    def lex(self, tokens: Any, state: Any = None) -> Iterator[Token]:
        yield from tokens


@cache
def _create_parser(rules: str) -> Lark:
    return Lark(f"{rules}\n%declare {' '.join(_TOKENS)}", parser="lalr", lexer=_Lexer, maybe_placeholders=False)


def _parse(data: bytes, dialect: int) -> Tree[Token]:
    if len(data) > QUERY_BYTES_MAX:
        raise CommandError(f"The query is longer than {QUERY_BYTES_MAX} bytes")
    tokens: Any = _tokenize(decode_text(data), dialect)
    match [token.type for token in tokens]:  # The parser would take a large part of the time of these lookups.
        case ["TERM"]:
            return Tree("start", tokens)
        case ["FIELDS", "TAGS"]:
            return Tree("start", [Tree("predicate", tokens)])
    try:
        return _create_parser(_DIALECT_1 if dialect == 1 else _DIALECT_2).parse(tokens)
    except UnexpectedToken as error:
        raise error_at(error.token or tokens[-1]) from None


_parse_cached: Final = lru_cache(256)(_parse)


def parse_syntax(data: bytes, dialect: int) -> Tree[Token]:
    """Return a query's syntax tree, which may be shared. Raise CommandError if it is malformed."""
    return (_parse_cached if len(data) <= _CACHED_BYTES_MAX else _parse)(data, dialect)
