"""Helpers for the tests of time series."""

from random import Random
from typing import Any

import pytest

KEYS = ("{t}a", "{t}b", "{t}c")
WRITES = [
    "TS.CREATE K CHUNK_SIZE 48 LABELS l N",
    "TS.ADD K T V",
    "TS.ADD K T V CHUNK_SIZE 48 LABELS l 1 ON_DUPLICATE sum",
    "TS.MADD K T V K T V K T V",
    "TS.MADD K T V K T V",
    "TS.INCRBY K V TIMESTAMP T",
    "TS.DECRBY K V TIMESTAMP T",
    "TS.DEL K T T",
    "TS.ALTER K RETENTION N DUPLICATE_POLICY last IGNORE N N",
    "TS.ALTER K RETENTION 0 LABELS l N",
    "TS.CREATERULE K K AGGREGATION A N N",
    "TS.CREATERULE K K AGGREGATION A N",
]
RARE_WRITES = [
    "TS.DELETERULE K K",
    "RENAME K K",
    "COPY K K REPLACE",
    "DEL K",
    "TS.ADD K * V",
    "TS.INCRBY K V",
    "TS.MADD K * V",
]


def fill_in(rng: Random, template: str, time: int) -> list[Any]:
    choices = {
        "K": KEYS,
        "T": range(max(0, time - 20), time + 3),
        "N": (1, 3, 10, 30),
        "V": ("1", "0.1", "-7.25", "nan"),
        "A": ("avg", "twa", "last", "std.s", "countNaN"),
    }
    return [rng.choice(choices.get(word, [word])) for word in template.split()]


def generate_write(rng: Random, time: int) -> list[Any]:
    return fill_in(rng, rng.choice(RARE_WRITES if rng.random() < 0.1 else WRITES), time)


def assert_rows(reply: Any, expected: list[list[float]], context: object) -> None:
    assert [row[0] for row in reply] == [row[0] for row in expected], context
    values = [value for row in expected for value in row]
    assert [float(value) for row in reply for value in row] == pytest.approx(values, abs=1e-9, nan_ok=True), context
