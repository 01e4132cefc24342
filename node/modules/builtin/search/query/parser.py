"""Turning a query into a plan."""

import glob
import re
from collections.abc import Sequence
from typing import Any, Final

from lark import Token, Tree
from pyredis_cluster.node.modules.api import CommandError, decode_text, encode_text

from ..analysis import FOLDINGS, STEM_MARK, decode_word, fold_word, split_pattern, split_words, stem, unescape
from ..arguments import unsupported
from ..schema import GEO, NUMERIC, TEXT, Schema
from ..synonyms import Synonyms
from .plan import Clause, Compound, Everything, Intersection, Keys, Not, Optional, Plan, Union, VectorRange, Words
from .predicates import Predicates, build_range, check_indexes_empty, create_pattern, to_glob
from .request import Query
from .syntax import NAME, QUERY_BYTES_MAX, error_at, parse_syntax

DEPTH_MAX: Final = 128
SYNONYMS_MAX: Final = 100_000

_NAME: Final = re.compile(NAME)

_Scope = Sequence[bytes] | None
"""The fields of the enclosing `@field:`, if there is one."""


def parse_query(schema: Schema, query: Query, synonyms: Synonyms) -> Plan:
    """Return the plan of a query, or raise CommandError."""
    parts: list[Any] = parse_syntax(query.text, query.dialect).children
    builder = _Builder(schema, query, synonyms)
    root = (builder.build(parts[0], None, 0) if parts else None) or Union(())
    filters = [_build_filter(schema, *each) for each in query.ranges]
    if query.in_keys is not None:
        filters.append(Keys(query.in_keys))
    knn = builder.predicates.build_knn(*parts[1:]) if len(parts) > 1 else None
    plan = Plan(Intersection([root, *filters]) if filters else root, knn)
    for name in plan.distance_names:
        if name in schema.fields:
            raise CommandError(f"Property `{decode_text(name)}` already exists in schema")
        if plan.distance_names.count(name) > 1:
            raise CommandError(f"Property `{decode_text(name)}` specified more than once")
    return plan


def _build_filter(schema: Schema, name: bytes, *args: bytes) -> Clause:
    kind = NUMERIC if len(args) == 2 else GEO
    if (field := schema.fields.get(name)) is None or field.type != kind:
        raise CommandError(f"Unknown field '{decode_text(name)}': expected a {kind} field")
    return build_range(field, args)


class _Builder:
    """Builds the nodes for a syntax tree. A clause of only stop words has none."""

    def __init__(self, schema: Schema, query: Query, synonyms: Synonyms) -> None:
        self.predicates = Predicates(schema, query)
        self._schema = schema
        self._query = query
        self._synonyms = synonyms
        self._synonym_count = 0
        self._stop_words = frozenset() if query.keeps_stop_words else schema.stop_words
        self._language = query.language or schema.language
        self._foldings = [self._language, *(FOLDINGS if schema.language_field else [schema.language])]
        self._fields: Sequence[bytes] = schema.text_fields
        if query.in_fields is not None:
            self._fields = [name for name in schema.text_fields if name in query.in_fields]

    def build(self, tree: Tree[Token] | Token, scope: _Scope, depth: int) -> Clause | None:
        self.predicates.deadline.check()
        if isinstance(tree, Token):
            return self._build_token(tree, self._fields if scope is None else scope)
        if depth == DEPTH_MAX:
            raise CommandError(f"The query is nested more than {DEPTH_MAX} levels deep")
        parts: list[Any] = tree.children
        rule = str(tree.data)
        if rule in ("predicate", "scope") and scope is not None and self._query.dialect > 1:
            raise error_at(parts[0])
        if rule == "predicate":
            return self.predicates.build_predicate(*parts)
        if rule == "scope":
            return self.build(parts[1], self._parse_scope(parts[0]), depth + 1)
        if rule == "attributed":
            node = self.build(parts[0], scope, depth + 1)
            self._apply_attributes(node or Clause(), parts[1])
            return node
        return self._combine(rule, [child for part in parts if (child := self.build(part, scope, depth + 1))])

    def _combine(self, rule: str, children: list[Clause]) -> Clause | None:
        if not children:
            return None
        if rule in ("negation", "optional"):
            return Not(children) if rule == "negation" else Optional(children)
        if len(children) == 1:
            return children[0]
        return Union(children) if rule == "union" else Intersection(children, self._query.slop, self._query.is_ordered)

    def _parse_scope(self, token: Token) -> list[bytes]:
        if self._query.dialect == 1:
            names = {encode_text(unescape(name)) for name in _NAME.findall(token)}
        else:
            names = {self.predicates.find_field(token, name, TEXT).name for name in _NAME.findall(token)}
        return [name for name in self._fields if name in names]

    def _build_token(self, token: Token, fields: Sequence[bytes]) -> Clause | None:
        predicates = self.predicates
        match token.type:
            case "TERM":
                return self._build_term(token, fields)
            case "PHRASE":
                return self._build_phrase(token[1:-1], fields)
            case "AFFIX":
                return self._build_affix(token, fields)
            case "WILDCARD":
                return self._build_wildcard(predicates.parse_wildcard(token, token.strip('"')), fields)
            case "FUZZY":
                return self._build_fuzzy(token, fields)
            case "COMPARISON":
                return predicates.build_comparison(token)
            case "MISSING":
                return predicates.build_missing(token)
        return Everything()

    def _fold(self, word: str) -> list[str]:
        """Return a word's form in the query's language, and any others that it has in the documents' languages."""
        return [*dict.fromkeys([fold_word(word, language) for language in self._foldings])]

    def _build_pattern(self, text: str, fields: Sequence[bytes], distance: int = 0) -> Clause:
        self.predicates.deadline.check()
        return Words(fields, (), [create_pattern(each, distance) for each in self._fold(text)])

    def _build_affix(self, token: Token, fields: Sequence[bytes]) -> Clause:
        if (affix := self.predicates.parse_affix(token, token)) is None:
            return Union(())
        whole = self._build_pattern(affix, fields)
        starts, ends = affix.startswith("*"), affix.endswith("*")
        body = token[starts : len(token) - ends]
        word, parts = self._split_term(token, body[1:-1] if body.startswith(("'", '"')) else body)
        if parts in ([word], []):
            return whole
        patterns = [*map(glob.escape, parts)]
        patterns[0] = "*" * (starts and word.startswith(parts[0])) + patterns[0]
        patterns[-1] += "*" * (ends and word.endswith(parts[-1]))
        kept = [pattern for pattern, part in zip(patterns, parts, strict=True) if not self._is_stop_word(part)]
        return self._build_compound(whole, [self._build_pattern(pattern, fields) for pattern in kept])

    def _build_wildcard(self, pattern: str, fields: Sequence[bytes]) -> Clause:
        whole = self._build_pattern(to_glob(pattern), fields)
        if (parts := split_pattern(pattern)) == [pattern]:
            return whole
        parts = [part for part in parts if (word := part.strip("*")) and not self._is_stop_word(word)]
        return self._build_compound(whole, [self._build_pattern(to_glob(part), fields) for part in parts])

    def _build_fuzzy(self, token: Token, fields: Sequence[bytes]) -> Clause:
        distance = len(token) - len(token.lstrip("%"))
        word, parts = self._split_term(token, token[distance:-distance])
        whole = self._build_pattern(word, fields, distance)
        if parts == [word]:
            return whole
        patterns = [self._build_pattern(part, fields, distance) for part in parts if not self._is_stop_word(part)]
        return self._build_compound(whole, patterns)

    def _build_term(self, token: Token, fields: Sequence[bytes]) -> Clause | None:
        word, parts = self._split_term(token, token)
        is_verbatim = self._query.is_verbatim
        if parts in ([word], []):
            return self._build_word(word, fields, is_verbatim=is_verbatim)
        # The stem of `baker's` would match without the other part.
        whole = self._build_word(word, fields, is_verbatim=is_verbatim, has_stem=False)
        words = self._build_words(parts, fields, is_verbatim=is_verbatim)
        return self._build_compound(whole, words) if whole and (words or token.startswith("$")) else None

    def _split_term(self, token: Token, text: str) -> tuple[str, list[str]]:
        """Return a term or a parameter as one word, and the words that it would be in a document."""
        if len(data := self.predicates.substitute(token, text)) > QUERY_BYTES_MAX:
            raise CommandError(f"The text of `{token}` is longer than {QUERY_BYTES_MAX} bytes")
        word = decode_word(data)
        return word, split_words(word if text.startswith("$") else text)

    def _build_compound(self, whole: Clause, parts: list[Clause]) -> Clause:
        """Match the parts of a term in sequence, or the whole term in a document that escapes its punctuation."""
        if not parts:
            return whole
        has_positions = "NOOFFSETS" not in self._schema.flags
        return Compound([whole, Intersection(parts, 0, True) if has_positions else Intersection(parts)])

    def _is_stop_word(self, word: str) -> bool:
        return not self._stop_words.isdisjoint(self._fold(word))

    def _build_words(self, words: list[str], fields: Sequence[bytes], *, is_verbatim: bool) -> list[Clause]:
        watched = self.predicates.deadline.watch(words)
        return [node for word in watched if (node := self._build_word(word, fields, is_verbatim=is_verbatim))]

    def _build_word(
        self, word: str, fields: Sequence[bytes], *, is_verbatim: bool, has_stem: bool = True
    ) -> Clause | None:
        if not word:
            check_indexes_empty([self._schema.fields[name] for name in fields])
            return Words(fields, [""])
        terms = self._fold(word)
        if not self._stop_words.isdisjoint(terms):
            return None
        if not is_verbatim:
            if has_stem and any("NOSTEM" not in self._schema.fields[name].flags for name in fields):
                root = stem(terms[0], self._language)
                terms += [STEM_MARK + root, root]
            synonyms = self._synonyms.find(fold_word(word, self._schema.language))
            self._synonym_count += len(synonyms)
            if self._synonym_count > SYNONYMS_MAX:
                raise CommandError(f"The words of the query have more than {SYNONYMS_MAX} synonyms")
            terms += synonyms
        return Words(fields, [*dict.fromkeys(terms)])

    def _build_phrase(self, text: str, fields: Sequence[bytes]) -> Clause | None:
        words = self._build_words(split_words(text) if text else [""], fields, is_verbatim=True)
        return Intersection(words, 0, True) if len(words) > 1 else next(iter(words), None)

    def _apply_attributes(self, node: Clause, token: Token) -> None:
        args = self.predicates.parse_attributes(token)
        # The distance between words is no constraint on a single clause.
        sequence = node if isinstance(node, Intersection) else Intersection(())
        while args:
            match name := args.take_keyword():
                case "WEIGHT":
                    node.weight = args.take_float("$weight")
                case "SLOP":
                    sequence.slop = args.take_integer("$slop", -1)
                case "INORDER":
                    sequence.is_ordered = args.take_choice("$inorder", ("TRUE", "FALSE", "1", "0")) in ("TRUE", "1")
                case "YIELD_DISTANCE_AS" if isinstance(node, VectorRange):
                    node.distance_name = args.take(name)
                case "EPSILON" if isinstance(node, VectorRange):
                    node.epsilon = args.take_float("$epsilon")
                case "PHONETIC":
                    raise unsupported("$phonetic")
                case _:
                    raise CommandError(f"Invalid attribute {name.lower()}")
