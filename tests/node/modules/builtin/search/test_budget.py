"""What one document can cost the indexes."""

import json
from typing import Any

import pytest

from tests.support.node import Node

from .support import ask, find

WORDS = ",".join(f"{n:03}" for n in range(1000))
VECTOR = "VECTOR HNSW 8 TYPE INT8 DIM 1 DISTANCE_METRIC L2 M 512"
HASH = "HSET", "doc", "f", WORDS
JSON = "JSON.SET", "doc", "$", json.dumps({"f": WORDS, "n": [1] * 1000, "v": [[1]] * 1000})


def list_attributes(path: str, kind: str, numbers: range) -> list[str]:
    return [word for n in numbers for word in (path, "AS", f"a{n}", *kind.split())]


def read_status(node: Node) -> tuple[int, int, bytes]:
    reply: Any = ask(node, "FT.INFO", "idx")
    info = dict(zip(reply[::2], reply[1::2], strict=True))
    if info[b"indexing"]:
        return read_status(node)
    return info[b"num_docs"], info[b"hash_indexing_failures"], info[b"Index Errors"][3][:24]


@pytest.mark.parametrize(
    ("write", "path", "kind", "count"),
    [
        (HASH, "f", "TAG", 1000),
        (HASH, "f", "TEXT WITHSUFFIXTRIE", 30),
        (HASH, "f", "TAG SORTABLE NOINDEX", 30),
        (JSON, "$.n", "NUMERIC", 100),
        ((*JSON[:3], json.dumps({"f": WORDS})), "$[" + "'f'," * 20 + "'f']", "TAG", 1),
        (JSON, "$.v[*]", VECTOR, 1),
    ],
    ids=["tags", "text", "sort keys", "numbers", "path", "vectors"],
)
def test_document_beyond_the_budget_is_an_indexing_error(
    node: Node, write: tuple[str, ...], path: str, kind: str, count: int
) -> None:
    ask(
        node,
        "FT.CREATE",
        "idx",
        "ON",
        write[0].partition(".")[0].replace("HSET", "HASH"),
        "SCHEMA",
        *list_attributes(path, kind, range(count)),
    )
    ask(node, *write)
    assert read_status(node) == (1, 1, b"The attributes read more")


@pytest.mark.parametrize(("count", "failures"), [(10, 0), (11, 1)])
def test_budget_does_not_depend_on_the_history_of_an_index(count: int, failures: int) -> None:
    created, altered = Node(), Node()
    ask(created, "FT.CREATE", "idx", "SCHEMA", *list_attributes("f", "TAG", range(count)))
    ask(created, *HASH)
    ask(altered, *HASH)
    ask(altered, "FT.CREATE", "idx", "SCHEMA", *list_attributes("f", "TAG", range(6)))
    assert read_status(altered)[:2] == (1, 0)
    ask(altered, "FT.ALTER", "idx", "SCHEMA", "ADD", *list_attributes("f", "TAG", range(6, count)))
    assert read_status(created)[:2] == read_status(altered)[:2] == (1, failures)
    assert find(created, f"@a{count - 1}:{{007}}") == find(altered, f"@a{count - 1}:{{007}}") == "doc" * (not failures)


def test_key_can_be_in_a_limited_number_of_indexes(node: Node) -> None:
    def create(name: object, *prefixes: str) -> Any:
        return ask(node, "FT.CREATE", str(name), "PREFIX", str(len(prefixes)), *prefixes, "SCHEMA", "f", "TAG")

    assert {create(n, "a:", "a:b:") for n in range(32)} | {create(n, f"{n}:") for n in range(32, 70)} == {b"OK"}
    for prefix in ("", "a", "a:", "a:c"):
        assert "at most 32 indexes" in str(create("last", prefix))


def test_synonyms_cannot_multiply_a_request(node: Node) -> None:
    words = WORDS.split(",")
    ask(node, "FT.CREATE", "idx", "SCHEMA", "f", "TEXT")
    assert "limited to 256 bytes" in str(ask(node, "FT.SYNUPDATE", "idx", "g" * 257, *words))
    assert ask(node, "FT.SYNUPDATE", "idx", "g" * 256, *words) == b"OK"
    assert "more than 100000 synonyms" in str(ask(node, "FT.SEARCH", "idx", " ".join(words[:101])))
