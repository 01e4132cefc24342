"""`import` recreates search indexes, and converts Redis's vector sets."""

from collections.abc import Callable
from typing import Any

import pytest
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.importer.indexes import Definition, changes_definitions, deletes_documents
from pyredis_cluster.testing import LocalCluster

from tests.node.modules.builtin.search.support import ask
from tests.support.node import Node
from tests.support.processes import Processes, ServerProcess, wait_until

from .support import SOURCE_OPTIONS, Importer, command, url

SCHEMA = """
    PREFIX 2 a: b: FILTER @n>0 LANGUAGE german SCORE 0.5 NOFREQS STOPWORDS 1 der SCHEMA
    body AS t TEXT WEIGHT 2 NOSTEM SORTABLE UNF kind TAG SEPARATOR ; CASESENSITIVE INDEXMISSING n NUMERIC place GEO
    v VECTOR HNSW 10 TYPE FLOAT16 DIM 2 DISTANCE_METRIC IP M 8 EF_RUNTIME 33
"""


def reply(*parts: Any) -> list[Any]:
    return [each for part in parts for each in (part.encode().split() if isinstance(part, str) else [part])]


VALKEY_VECTOR = reply("capacity", 9, "dimensions", 3, "distance_metric L2 size 0 data_type FLOAT32 algorithm")
VECTOR = "VECTOR HNSW 8 DIM 3 DISTANCE_METRIC L2 M 8 TYPE FLOAT32"


@pytest.mark.parametrize(
    ("properties", "expected"),
    [
        (reply("TEXT WEIGHT 1 SORTABLE NOSTEM"), "TEXT WEIGHT 1 NOSTEM SORTABLE"),
        (reply("TAG SEPARATOR", b""), "TAG"),
        (reply("VECTOR algorithm HNSW data_type FLOAT32 dim", 3, "distance_metric L2 M", 8), VECTOR),
        (reply("TAG SEPARATOR , CASESENSITIVE 0 size 5 SORTABLE 1 UNF 0"), "TAG SEPARATOR , SORTABLE"),
        (reply("VECTOR index", [*VALKEY_VECTOR, reply("name HNSW m", 8)]), VECTOR),
    ],
)
def test_fields_of_redis_and_valkey_are_translated(properties: list[Any], expected: str) -> None:
    keys = reply("key_type JSON prefixes", [b"p"], "default_score 1 indexes_all false")
    field = reply("identifier $.f attribute f type", *properties)
    definition, node = Definition.from_info(reply("index_definition", keys, "attributes", [field])), Node()
    assert definition.to_command(b"i") == reply("FT.CREATE i ON JSON PREFIX 1 p SCORE 1 SCHEMA $.f AS f", expected)
    assert ask(node, *definition.to_command(b"i")) == b"OK"
    assert definition.is_met_by(Definition.from_info(node.ask("FT.INFO", "i")))


def test_replicated_search_commands_are_classified() -> None:
    assert all(changes_definitions(reply(line)) for line in ("FT._CREATEIFNX i", "_FT.ALTER i", "ft.aliasadd a i"))
    assert not any(changes_definitions(reply(line)) for line in ("FT.SUGADD k a 1", "DRAFT.CREATE k"))
    assert all(deletes_documents(reply(line)) for line in ("FT._DROPINDEXIFX i dd", "FT.DROP i"))
    assert not any(deletes_documents(reply(line)) for line in ("FT.DROPINDEX DD", "FT.DROP i KEEPDOCS"))
    assert not any(
        deletes_documents(reply(f"{name} i _FORCEKEEPDOCS")) for name in ("FT._DROPIFX", "_FT._DROPINDEXIFX")
    )


@pytest.mark.system
def test_indexes_are_recreated_or_reported(
    processes: Processes, target: LocalCluster, start_import: Callable[..., Importer]
) -> None:
    source, node = processes.node(**SOURCE_OPTIONS), target.nodes[0]
    for line in (f"FT.CREATE full {SCHEMA}", "FT.CREATE changed SCHEMA t TAG", "HSET a:1 body auto n 1"):
        source.call(*line.split())
    importer = start_import(url(source), target, "--follow")
    wait_until(lambda: 'index "full" was recreated' in importer.output, "the first indexes exist")
    lines = "FT.ALIASADD alias full, FT.SYNUPDATE full g auto car, FT.ALTER changed SCHEMA ADD u TAG, "
    lines += "FT.CREATE late SCHEMA t TAG, SELECT 12, FT.CREATE lost SCHEMA t TAG"
    with Connection("127.0.0.1", source.port) as link:
        assert set(link.pipeline([line.split() for line in lines.split(",")])) == {b"OK"}
    importer.kill()
    node.call("FT.ALIASUPDATE", "alias", "changed")

    output = command("import", target, url(source))

    for expected in ('"full" was recreated', '"late" was recreated', '"changed" differs', '"lost" was NOT recreated'):
        assert expected in output
    assert 'It took the alias "alias" from "changed"' in output
    assert node.call("FT.SEARCH", "alias", "car", "NOCONTENT") == [1, b"a:1"]
    assert node.call("FT.INFO", "full")[:8] == source.call("FT.INFO", "full")[:8]


@pytest.mark.requires("redis-8")
def test_vector_sets_of_redis_are_converted_and_followed(
    source: ServerProcess, target: LocalCluster, start_import: Callable[..., Importer]
) -> None:
    for number in range(2000):
        source.call("VADD", "v", "VALUES", 3, number, number % 7, 50, number, "SETATTR", f'{{"n":{number}}}')
    importer = start_import(url(source), target, "--follow")
    importer.wait_until_following([source])
    for line in ("VADD v VALUES 3 -1 2 3 new CAS", "VREM v 1", "VSETATTR v 2 {}", "VADD w VALUES 2 1 2 a BIN"):
        source.call(*line.split())
    wait_until(lambda: target.primary_for("w", 0).call("EXISTS", "w"), "the writes have arrived")
    importer.kill()
    command("import", target, url(source))
    assert "2 keys compared, 0 differences" in command("diff", target, url(source))
    assert target.primary_for("v", 0).call("VSIM", "v", "ELE", "new", "FILTER", ".n < 3") == [b"0"]
