"""Random documents and queries, and their results by brute force. It shares no code with the module."""

import fnmatch
import json
import math
import struct
from collections.abc import Callable
from functools import cache
from itertools import pairwise, product
from random import Random
from typing import Any, NamedTuple

STEMS = {"running": "run", "runs": "run", "cats": "cat", "jumped": "jump", "jumps": "jump"}
WORDS = [*STEMS, "run", "cat", "cart", "dog", "dot", "café", "rung"]
TAGS = ["red", "reed", "dark blue", "a|b"]
WEIGHTS = {"title": 2.5, "body": 1}
FIELDS = {
    "title": "TEXT WEIGHT 2.5 SORTABLE",
    "body": "TEXT INDEXMISSING",
    "tag": "TAG INDEXMISSING",
    "n": "NUMERIC INDEXMISSING",
    "place": "GEO",
    "v": "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
}

Document = dict[str, list[Any]]
"""The words of each TEXT field, and the values of the others."""


def define_index(kind: str) -> list[str]:
    paths = {name: f"$.{name}{'[*]' * (name == 'v')} AS " * (kind == "JSON") for name in FIELDS}
    schema = " ".join(f"{paths[name]}{name} {options}" for name, options in FIELDS.items())
    return f"FT.CREATE idx ON {kind} PREFIX 1 doc: SCHEMA {schema}".split()


def generate_document(rng: Random, kind: str) -> Document:
    values = range(rng.randint(1, 2 if kind == "JSON" else 1))
    document: Document = {
        "title": rng.choices(WORDS, k=rng.randint(1, 3)),
        "body": rng.choices([*rng.sample(WORDS, 3), "the"], k=rng.randint(1, 12)),
        "tag": rng.sample(TAGS, rng.randint(1, 2)),
        "n": [rng.randint(-3, 3) if rng.random() < 0.95 else "invalid" for _ in values],
        "place": [f"{rng.randint(-3, 3)},0" for _ in values],
        "v": [(rng.randint(-2, 2), rng.randint(-2, 2)) for _ in values],
    }
    return {name: value for name, value in document.items() if rng.random() < 0.85}


def write_document(key: str, document: Document, kind: str) -> list[Any]:
    """Return a command that sets the given fields and keeps the others."""
    fields: dict[str, Any] = {"other": 1}
    for name, values in document.items():
        if name in WEIGHTS:
            fields[name] = ", ".join(values).upper()
        elif kind == "JSON":
            fields[name] = values
        else:
            fields[name] = struct.pack("<2f", *values[0]) if name == "v" else " , ".join(map(str, values))
    if kind == "JSON":
        return ["JSON.MERGE", key, "$", json.dumps(fields)]
    return ["HSET", key, *(each for pair in fields.items() for each in pair)]


def list_words(document: Document) -> list[tuple[str, str]]:
    return [(name, word) for name in WEIGHTS for word in document.get(name, ()) if word != "the"]


def is_term_of(term: str, word: str) -> bool:
    return term in (word, "+" + STEMS.get(word, ""))


@cache
def count_edits(left: str, right: str) -> int:
    if not left or not right:
        return len(left + right)
    replaced = count_edits(left[1:], right[1:]) + (left[0] != right[0])
    return min(replaced, count_edits(left[1:], right) + 1, count_edits(left, right[1:]) + 1)


def measure_distance(document: Document) -> float:
    return min(((x - 1) ** 2 + y**2 for x, y in document.get("v", ())), default=math.inf)


class Clause(NamedTuple):
    """`score` returns None for a document that does not match."""

    text: str
    score: Callable[[Document], float | None]
    has_words: bool = False


class Oracle:
    """Generates queries for a fixed set of documents."""

    def __init__(self, rng: Random, stored: dict[str, Document]) -> None:
        self.rng = rng
        self.documents = {
            key: {name: values for name, values in each.items() if "invalid" not in values}
            for key, each in stored.items()
            if key.startswith("doc:")
        }
        self.texts = [*map(list_words, self.documents.values())]
        self.length = sum(WEIGHTS[name] for words in self.texts for name, _ in words)

    def look_up(self, text: str, terms: set[str], fields: list[str]) -> Clause:
        counts = {term: sum(any(is_term_of(term, word) for _, word in each) for each in self.texts) for term in terms}

        def score(document: Document) -> float | None:
            words, total = list_words(document), 0.0
            length = sum(WEIGHTS[name] for name, _ in words) * len(self.texts) / (self.length or 1)
            for term, count in counts.items():
                frequency = sum(WEIGHTS[name] for name, word in words if name in fields and is_term_of(term, word))
                idf = math.log(1 + (len(self.texts) - count + 0.5) / (count + 0.5))
                total += idf * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * length))
            return total or None

        return Clause(f"@{fields[0]}:{text}" if len(fields) == 1 else text, score, True)

    def generate_words(self) -> Clause:
        rng = self.rng
        word, edits = rng.choice(WORDS), rng.randint(1, 3)
        stem, typo = (
            STEMS.get(word, word),
            "".join(rng.choice([each] * 5 + ["", "x", "o" + each]) for each in word) + "s",
        )
        affix, wildcard = rng.choice([f"{word[:2]}*", f"*{word[-2:]}", f"*{word[1:3]}*"]), f"?{word[1]}*{word[-1]}"
        choices = [
            (word, {word, stem, "+" + stem}),
            (f'"{word}"', {word}),
            (affix, set(fnmatch.filter(WORDS, affix))),
            (f"w'{wildcard}'", set(fnmatch.filter(WORDS, wildcard))),
            ("%" * edits + typo + "%" * edits, {each for each in WORDS if count_edits(each, typo) <= edits}),
        ]
        return self.look_up(*rng.choice(choices), rng.sample([*WEIGHTS], rng.randint(1, 2)))

    def generate_phrase(self) -> Clause:
        rng = self.rng
        known = sorted({word for _, word in rng.choice(self.texts or [[]])} | {"cat", "dog"})
        words = rng.sample(known, min(rng.randint(2, 3), len(known)))
        slop, is_ordered = rng.randint(0, 2), rng.random() < 0.6
        both = intersect([self.look_up(f'"{word}"', {word}, [*WEIGHTS]) for word in words])

        def score(document: Document) -> float | None:
            found = [[at for at, (_, each) in enumerate(list_words(document)) if each == word] for word in words]
            spans = [each for each in product(*found) if not is_ordered or all(a < b for a, b in pairwise(each))]
            return both.score(document) if any(max(each) - min(each) < len(words) + slop for each in spans) else None

        if is_ordered and not slop:
            return Clause(f'"{" ".join(words)}"', score, True)
        return Clause(f"{both.text}=>{{$slop: {slop}; $inorder: {is_ordered}}}", score, True)

    def generate_predicate(self) -> Clause:
        rng = self.rng
        tag, number, name = rng.choice(TAGS), rng.randint(-3, 3), rng.choice(["body", "tag", "n"])

        def has(field: str, test: Callable[[Any], bool]) -> Callable[[Document], bool]:
            return lambda document: any(map(test, document.get(field, ())))

        choices = [
            ("(*)", lambda document: True),
            (f'@tag:{{"{tag.upper()}" | reed}}', has("tag", lambda each: each in (tag, "reed"))),
            ("@tag:{re*}", has("tag", lambda each: each.startswith("re"))),
            (f"@n:[({number} {number + 2}]", has("n", lambda each: number < each <= number + 2)),
            (f"@n<{number}", has("n", lambda each: each < number)),
            (f"@place:[{number} 0 112 km]", has("place", lambda each: abs(int(each[:-2]) - number) <= 1)),
            (f"@v:[VECTOR_RANGE {number + 3} $v]", lambda document: measure_distance(document) <= number + 3),
            (f"ismissing(@{name})", lambda document: name not in document),
        ]
        text, test = rng.choice(choices)
        return Clause(text, lambda document: 0.0 if test(document) else None)

    def generate_clause(self, depth: int) -> Clause:
        if not depth or self.rng.random() < 0.25:
            return self.rng.choice([self.generate_words, self.generate_predicate] * 2 + [self.generate_phrase])()
        a, b = self.generate_clause(depth - 1), self.generate_clause(depth - 1)

        def unite(document: Document) -> float | None:
            scores = [score for score in (a.score(document), b.score(document)) if score is not None]
            return sum(scores) if scores else None

        both = intersect([a, b])
        choices = [
            both,
            Clause(f"({a.text} | {b.text})", unite, both.has_words),
            Clause(f"-{a.text}", lambda document: 0.0 if a.score(document) is None else None),
            Clause(f"~{a.text}", lambda document: a.score(document) or 0.0, a.has_words),
            Clause(f"{both.text}=>{{$weight: 3}}", lambda each: (s := both.score(each)) and 3 * s, both.has_words),
        ]
        return self.rng.choice(choices)

    def generate_query(self) -> tuple[list[Any], dict[str, float]]:
        """Return a command, and the score of each key that it must find."""
        clause = self.generate_clause(3)
        text, scores = clause.text, {key: clause.score(each) for key, each in self.documents.items()}
        found = {key: score if clause.has_words else 1.0 for key, score in scores.items() if score is not None}
        if self.rng.random() < 0.25:
            count = self.rng.randint(0, 8)
            text = f"({text})=>[KNN {count} @v $v]"
            ranked = sorted((measure_distance(self.documents[key]), key) for key in found if "v" in self.documents[key])
            found = {key: found[key] for _, key in ranked[:count]}
        return ["FT.SEARCH", "idx", text, "PARAMS", 2, "v", struct.pack("<2f", 1, 0), "DIALECT", 2], found

    def sort(self, keys: list[str], field: str, direction: str) -> list[str]:
        def read(key: str) -> Any:
            values = self.documents[key][field]
            return values[0] if field == "n" else ", ".join(values)

        present = sorted(key for key in keys if field in self.documents[key])
        return sorted(present, key=read, reverse=direction == "DESC") + sorted({*keys} - {*present})


def intersect(clauses: list[Clause]) -> Clause:
    def score(document: Document) -> float | None:
        scores = [clause.score(document) for clause in clauses]
        return None if None in scores else sum(filter(None, scores))

    return Clause(f"({' '.join(each.text for each in clauses)})", score, any(each.has_words for each in clauses))
