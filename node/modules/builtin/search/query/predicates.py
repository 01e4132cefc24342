"""The clauses that apply to one field: tags, ranges and nearest neighbors."""

import glob
import math
import re
from collections.abc import Sequence
from typing import Final

from lark import Token
from pyredis_cluster.node.modules.api import METERS_PER_UNIT, CommandError, decode_text, encode_text, parse_float

from ..analysis import unescape
from ..arguments import Arguments, unsupported
from ..deadline import Deadline
from ..geo import check_coordinates
from ..schema import EF_MAX, GEO, NUMERIC, TAG, VECTOR, Field, Schema
from . import syntax
from .plan import Clause, GeoRadius, Knn, Missing, Not, NumericRange, Pattern, Tags, Union, VectorRange
from .request import Query
from .syntax import QUOTED, error_at

AFFIX_BYTES_MIN: Final = 2
PATTERN_LENGTH_MAX: Final = 1024
SUBSTITUTED_BYTES_MAX: Final = 16 << 20

_TAG: Final = re.compile(rf"[{{|]({syntax.TAG})", re.DOTALL)
_TRIMMED: Final = re.compile(r"(?:\s*+(?:[^\s\\]+|\\.))*", re.DOTALL | re.ASCII)
_QUOTED: Final = re.compile(QUOTED, re.DOTALL)
_RANGE_ARGUMENT: Final = re.compile(r"(?:\(\s*+)?(?:[^\s,(\\]+|\\.)++|\(")
_PARAMETER: Final = re.compile(r"\$\w+")
_COMPARISON: Final = re.compile(r"@((?:[^\\\s=!<>]|\\.)++)\s*([=!<>]+)\s*(.+)", re.DOTALL)


class Predicates:
    """Resolves the fields and parameters of a query, and builds the clauses for single fields."""

    def __init__(self, schema: Schema, query: Query) -> None:
        self._schema = schema
        self._query = query
        self._substituted_bytes = 0
        self.deadline = Deadline(query.timeout_ms)

    def find_field(self, token: Token, name: str, kind: str | None) -> Field:
        field = self._schema.fields.get(encode_text(unescape(name)))
        if field is None:
            raise error_at(token, "Unknown field", name)
        if kind not in (None, field.type):
            raise error_at(token, f"Syntax error: Expected a {kind} field", name)
        return field

    def substitute(self, token: Token, text: str) -> bytes:
        """Return the value of a `$parameter`, or any other text without its escapes."""
        if not _PARAMETER.fullmatch(text):
            return encode_text(unescape(text))
        if self._query.dialect == 1:
            raise error_at(token)
        if (value := self._query.params.get(encode_text(text[1:]))) is None:
            raise CommandError(f"No such parameter `{text[1:]}`")
        self._substituted_bytes += len(value)
        if self._substituted_bytes > SUBSTITUTED_BYTES_MAX:
            raise CommandError(f"The query uses more than {SUBSTITUTED_BYTES_MAX} bytes of parameters")
        return value

    def parse_string(self, token: Token, text: str) -> str:
        """Return the value of a word, a parameter or a string in quotes."""
        return unescape(text[1:-1]) if _QUOTED.fullmatch(text) else decode_text(self.substitute(token, text))

    def parse_affix(self, token: Token, text: str) -> str | None:
        """Return the `fnmatch` pattern for a prefix, suffix or infix, or None if it is too short to match."""
        start, end = text.startswith("*"), _ends_with_star(text)
        literal = self.parse_string(token, text[start : len(text) - end])
        return "*" * start + glob.escape(literal) + "*" * end if len(encode_text(literal)) >= AFFIX_BYTES_MIN else None

    def parse_wildcard(self, token: Token, text: str) -> str:
        """Return the pattern in `w'...'`."""
        body = text[2:-1]
        return decode_text(self.substitute(token, body)) if _PARAMETER.fullmatch(body) else body

    def parse_attributes(self, token: Token) -> Arguments:
        """Return `=>{$name: value; ...}` as alternating names and values."""
        pairs = []
        for item in filter(str.strip, token[token.index("{") + 1 : -1].split(";")):
            name, _, value = map(str.strip, item.partition(":"))
            if not _PARAMETER.fullmatch(name) or not value:
                raise error_at(token)
            pairs += [encode_text(name[1:]), encode_text(self.parse_string(token, value))]
        return Arguments(pairs)

    def build_predicate(self, fields: Token, token: Token) -> Clause:
        """Build `@field:{...}` or `@field:[...]`."""
        name = fields[1:-1].rstrip()
        if self._query.dialect == 1 and encode_text(unescape(name)) not in self._schema.fields:
            return Union(())
        if token.type == "TAGS":
            return self._build_tags(self.find_field(fields, name, TAG), token)
        words = _RANGE_ARGUMENT.findall(token[1:-1])
        if len(words) == 3 and words[0].upper() == "VECTOR_RANGE":
            return self._build_vector_range(self.find_field(fields, name, VECTOR), token, *words[1:])
        if len(words) == 1 and self._query.dialect > 1 and not words[0].startswith("("):
            words *= 2
        if len(words) not in (2, 4):
            raise error_at(token)
        field = self.find_field(fields, name, NUMERIC if len(words) == 2 else GEO)
        return build_range(field, [self._substitute_bound(token, word) for word in words])

    def _substitute_bound(self, token: Token, word: str) -> bytes:
        prefix, dollar, name = word.partition("$")
        bound = encode_text("".join(prefix.split())) + self.substitute(token, dollar + name)
        return bound.replace(b"--", b"").replace(b"+-", b"-").replace(b"-+", b"-") if dollar else bound

    def _build_tags(self, field: Field, token: Token) -> Clause:
        tags: list[str] = []
        patterns: list[Pattern] = []
        for text in self.deadline.watch(map(_trim, _TAG.findall(token))):
            if not text.strip("*"):
                raise error_at(token)
            if text.startswith("w'") and _QUOTED.fullmatch(text, 1):
                patterns.append(create_pattern(field.fold_case(to_glob(self.parse_wildcard(token, text)))))
            elif not text.startswith("*") and not _ends_with_star(text):
                tags.append(field.fold_case(self.parse_string(token, text)))
            elif affix := self.parse_affix(token, text):
                patterns.append(create_pattern(field.fold_case(affix)))
        if "" in tags:
            check_indexes_empty([field])
        return Tags([field.name], tags, patterns)

    def build_comparison(self, token: Token) -> Clause:
        [(name, operator, operand)] = _COMPARISON.findall(token)
        field = self.find_field(token, name, NUMERIC)
        number = parse_float(self._substitute_bound(token, operand), error_at(token).message)
        low, high = -math.inf if "<" in operator else number, math.inf if ">" in operator else number
        node = NumericRange(field.name, low, high, operator == ">", operator == "<")
        return Not([node]) if operator == "!=" else node

    def build_missing(self, token: Token) -> Clause:
        name = token[token.index("@") + 1 : -1].rstrip()
        field = self.find_field(token, name, None)
        if "INDEXMISSING" not in field.flags:
            raise CommandError(f"'ismissing' requires defining the field '{name}' with 'INDEXMISSING'")
        return Missing(field.name)

    def _parse_vector(self, token: Token, text: str) -> bytes:
        if not text.startswith("$"):
            raise error_at(token)
        return self.substitute(token, text)

    def _build_vector_range(self, field: Field, token: Token, radius: str, vector: str) -> Clause:
        distance = Arguments([self.substitute(token, radius)]).take_float("VECTOR_RANGE radius", 0, math.inf)
        return VectorRange(field.name, self._parse_vector(token, vector), distance, field.vector.epsilon)

    def build_knn(self, token: Token, attributes: Token | None = None) -> Knn:
        words = token[token.index("[") + 1 : -1].split()
        if len(words) < 4 or words[0].upper() != "KNN" or not words[2].startswith("@"):
            raise error_at(token)
        field = self.find_field(token, words[2][1:], VECTOR)
        args = Arguments([self.substitute(token, word) for word in (words[1], *words[4:])])
        vector = self._parse_vector(token, words[3])
        knn = Knn(field.name, vector, args.take_integer("KNN"), b"__%b_score" % field.name, field.vector.ef_runtime)
        _parse_knn_options(knn, field, args)
        if attributes:
            _parse_knn_options(knn, field, self.parse_attributes(attributes))
        return knn


def _parse_knn_options(knn: Knn, field: Field, args: Arguments) -> None:
    while args:
        match option := args.take_keyword():
            case "AS" | "YIELD_DISTANCE_AS":
                knn.distance_name = args.take(option)
            case "EF_RUNTIME" if field.vector.algorithm == "HNSW":
                knn.ef = args.take_integer(option, 1, EF_MAX)
            case "HYBRID_POLICY":
                knn.is_exact = args.take_choice(option, ("ADHOC_BF", "BATCHES")) == "ADHOC_BF"
            case "BATCH_SIZE":  # A hint. The graph search applies the filter itself, so it needs no batches.
                args.take_integer(option, 1)
            case "SHARD_K_RATIO":
                raise unsupported(option)
            case _:
                raise CommandError(f"Error parsing vector similarity parameters: Invalid option {option}")


def _trim(text: str) -> str:
    """Remove whitespace that is not escaped from both ends."""
    found = _TRIMMED.match(text.lstrip(" \t\r\n"))
    return found[0] if found else ""


def _ends_with_star(text: str) -> bool:
    return text.endswith("*") and (len(text) - len(text[:-1].rstrip("\\"))) % 2 == 1


def to_glob(wildcard: str) -> str:
    """Convert a pattern with `*`, `?` and backslashes to the syntax of `fnmatch`."""
    return re.sub(r"(?s)\\(.)|\[", lambda found: glob.escape(found[1] or "["), wildcard)


def create_pattern(text: str, distance: int = 0) -> Pattern:
    if len(text) > PATTERN_LENGTH_MAX:
        raise CommandError(f"A pattern is longer than {PATTERN_LENGTH_MAX} characters")
    return Pattern(text, distance)


def check_indexes_empty(fields: Sequence[Field]) -> None:
    if not any("INDEXEMPTY" in field.flags for field in fields):
        raise CommandError("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")


def build_range(field: Field, args: Sequence[bytes]) -> Clause:
    """Build a clause from `min max` for a NUMERIC field, or from `longitude latitude radius unit` for a GEO field."""
    if field.type == NUMERIC:
        low, high = (
            parse_float(bound.removeprefix(b"("), f"Bad {name} range: {decode_text(bound[:64])}")
            for name, bound in zip(("lower", "upper"), args, strict=True)
        )
        return NumericRange(field.name, low, high, args[0].startswith(b"("), args[1].startswith(b"("))
    longitude, latitude, radius = (parse_float(each, "Invalid GeoFilter: expected a number") for each in args[:3])
    check_coordinates(longitude, latitude)
    if radius <= 0:
        raise CommandError("Invalid GeoFilter radius")
    if (unit := METERS_PER_UNIT.get(args[3].lower())) is None:
        raise CommandError("Invalid GeoFilter unit")
    return GeoRadius(field.name, longitude, latitude, radius * unit)
