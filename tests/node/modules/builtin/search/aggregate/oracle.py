"""Random documents and pipelines, with the rows that a direct computation gives."""

import math
import statistics
import struct
from collections.abc import Callable
from random import Random
from typing import Any

Rows = list[dict[str, Any]]

SCHEMA = "idx PREFIX 1 d: SCHEMA a NUMERIC b NUMERIC t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
ORIGIN = ("PARAMS", 2, "origin", bytes(4))

REDUCERS: dict[str, Callable[[list[float]], Any]] = {
    "SUM 1 @b": lambda values: math.fsum(values or [math.nan]),
    "AVG 1 @b": lambda values: statistics.mean(values or [math.nan]),
    "STDDEV 1 @b": lambda values: statistics.stdev(values) if len(values) > 1 else 0,
    "MIN 1 @b": lambda values: min(values, default=math.inf),
    "MAX 1 @b": lambda values: max(values, default=-math.inf),
    "QUANTILE 2 @b 0.5": lambda values: statistics.median_low(values or [math.nan]),
    "COUNT_DISTINCT 1 @b": lambda values: len(set(values)),
    "TOLIST 1 @b": lambda values: sorted(set(values)),
}


def generate_documents(random: Random) -> dict[str, dict[str, Any]]:
    """Return hashes with many ties, missing values, and numbers whose rounded sum depends on their order."""
    documents = {}
    for number in range(40):
        text = " ".join(random.choices(["red", "green", "blue"], k=random.randint(1, 4)))
        fields = {"a": random.randrange(5), "t": text, "v": struct.pack("<f", random.randrange(9))}
        if random.random() < 0.8:
            fields["b"] = random.choice([0.1, 0.7, 3, 10, 2**45, -(2**45)])
        documents[f"d:{number}"] = fields
    return documents


def measure_distance(fields: dict[str, Any]) -> float:
    return struct.unpack("<f", fields["v"])[0] ** 2


def generate_case(random: Random, documents: dict[str, dict[str, Any]]) -> tuple[list[Any], list[Any]]:
    """Return a command, and the rows of its RESP2 reply."""
    query = random.choice(["*", "red", "*=>[KNN 17 @v $origin AS d]"])
    rows: Rows = [
        {"__key": key, **{name: fields[name] for name in "ab" if name in fields}}
        for key, fields in sorted(documents.items())
        if query != "red" or "red" in fields["t"]
    ]
    if "KNN" in query:
        rows = sort_rows([{"d": measure_distance(documents[row["__key"]]), **row} for row in rows], "d", "ASC")[:17]
    words = ["LOAD", "3", "@__key", "@a", "@b"]
    for step in random.choices([apply, keep, sort, limit, group], k=random.randrange(5)):
        text, rows = step(random, rows)
        words += text.split()
    return ["FT.AGGREGATE", "idx", query, *words, "LIMIT", 0, 30, *ORIGIN, "DIALECT", 2], encode(rows[:30])


def apply(random: Random, rows: Rows) -> tuple[str, Rows]:
    name = random.choice("ac")
    return f"APPLY (@a+1)%3 AS {name}", [row | {name: (row["a"] + 1) % 3} for row in rows]


def keep(random: Random, rows: Rows) -> tuple[str, Rows]:
    return "FILTER exists(@b)&&@b>@a", [row for row in rows if (row.get("b") or 0) > row["a"]]


def sort_rows(rows: Rows, name: str, order: str) -> Rows:
    sign = 1 if order == "ASC" else -1
    return sorted(rows, key=lambda row: math.inf if row.get(name) is None else sign * row[name])


def sort(random: Random, rows: Rows) -> tuple[str, Rows]:
    keys = [(name, random.choice(["ASC", "DESC"])) for name in random.sample("ab", random.randint(1, 2))]
    for key in reversed(keys):
        rows = sort_rows(rows, *key)
    count = random.choice([0, 3, 20])
    return f"SORTBY {2 * len(keys)} {' '.join('@' + ' '.join(key) for key in keys)} MAX {count}", rows[: count or None]


def limit(random: Random, rows: Rows) -> tuple[str, Rows]:
    offset, count = random.randrange(4), random.randrange(25)
    offset = offset if count else 0
    return f"LIMIT {offset} {count}", rows[offset:][:count]


def group(random: Random, rows: Rows) -> tuple[str, Rows]:
    text = "GROUPBY 1 @a REDUCE COUNT 0 AS n REDUCE FIRST_VALUE 1 @b AS b REDUCE FIRST_VALUE 4 @b BY @b DESC AS top"
    text += "".join(f" REDUCE {reducer} AS {reducer.split()[0]}" for reducer in REDUCERS)
    groups = []
    for value in sorted({row["a"] for row in rows}):
        members = [row for row in rows if row["a"] == value]
        values = [row["b"] for row in members if row.get("b") is not None]
        result = {"a": value, "n": len(members), "b": members[0].get("b"), "top": max(values, default=None)}
        result |= {reducer.split()[0]: compute(values) for reducer, compute in REDUCERS.items()}
        distinct = dict.fromkeys(("b", row["b"]) if "b" in row else () for row in members)
        groups.append(result | {"rows": [*distinct][1:3]})
    return text + " REDUCE COLLECT 7 FIELDS 1 @b DISTINCT LIMIT 1 2 AS rows", groups


def encode(value: Any) -> Any:
    if isinstance(value, dict):
        return [encode(each) for pair in value.items() for each in pair]
    if isinstance(value, list | tuple):
        return [*map(encode, value)]
    if isinstance(value, int | float):
        return (b"%.12g" if value % 1 else b"%d") % value
    return value and value.encode()
