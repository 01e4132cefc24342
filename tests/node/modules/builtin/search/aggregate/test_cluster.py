"""Aggregations, hybrid queries and cursors across three shards."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, nullcontext
from itertools import cycle, product
from random import Random
from typing import Any

import pytest
import redis
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.testing import LocalCluster, LocalNode

from tests.support.processes import wait_until

from .oracle import ORIGIN, SCHEMA, encode, generate_case, generate_documents, measure_distance

pytestmark = pytest.mark.system

DOCUMENTS = generate_documents(Random(1))


@pytest.fixture(scope="module")
def clients() -> Iterator[list[redis.Redis]]:
    """RESP2 clients of the gateway and of each node, in the sharded database."""
    with LocalCluster(replicas=0) as cluster, ExitStack() as stack:
        urls = [cluster.gateway_url.removesuffix("/1"), *(node.url for node in cluster.nodes)]
        clients = [stack.enter_context(redis.Redis.from_url(url, protocol=2, socket_timeout=60)) for url in urls]
        clients[0].execute_command("FT.CREATE", *SCHEMA.split())
        for key, fields in DOCUMENTS.items():
            clients[0].hset(key, mapping=fields)
        yield clients


def test_pipelined_aggregations_match_the_oracle(clients: list[redis.Redis]) -> None:
    random = Random(2)
    for client in clients:
        cases, pipeline = [generate_case(random, DOCUMENTS) for _ in range(60)], client.pipeline(transaction=False)
        for command, _ in cases:
            pipeline.execute_command(*command)
        for (command, rows), reply in zip(cases, pipeline.execute(), strict=True):
            assert reply[1:] == rows, command


def test_cursor_is_read_through_any_node(clients: list[redis.Redis]) -> None:
    random, turns = Random(3), cycle(clients)
    for _ in range(20):
        command, expected = generate_case(random, DOCUMENTS)
        (_, *rows), cursor = next(turns).execute_command(*command, "WITHCURSOR", "COUNT", 3)
        while cursor:
            page, cursor = next(turns).execute_command("FT.CURSOR", "READ", "idx", cursor)
            rows += page[1:]
        assert rows == expected


def test_hybrid_search_fuses_the_global_rankings(clients: list[redis.Redis]) -> None:
    random = Random(4)
    for client in clients * 10:
        text, window, size = random.choice(["red", "red|blue", "none"]), random.randint(1, 25), random.randint(1, 25)
        method, search = random.choice(["RRF", "LINEAR"]), random.choice(["KNN 2 K", "RANGE 2 RADIUS"])
        found = client.execute_command("FT.SEARCH", "idx", text, "WITHSCORES", "NOCONTENT", "LIMIT", 0, window)
        by_text = [(key.decode(), 0.3 * float(score)) for key, score in zip(found[1::2], found[2::2], strict=True)]
        near = sorted((measure_distance(fields), key) for key, fields in DOCUMENTS.items() if fields["a"] in (0, 1, 4))
        near = near[:size] if "KNN" in search else [each for each in near if each[0] <= size]
        scores: Counter[str] = Counter()
        for ranking in by_text, [(key, 0.7 * (1 / (1 + distance))) for distance, key in near[:window]]:
            for rank, (key, score) in enumerate(ranking, 1):
                scores[key] += 1 / (60 + rank) if method == "RRF" else score
        command = f"FT.HYBRID idx SEARCH {text} VSIM @v $origin {search} {size} FILTER @a<2|@a>3 COMBINE {method}"
        reply = client.execute_command(*command.split(), 2, "WINDOW", window, *ORIGIN)
        best = sorted(scores, key=lambda key: (-scores[key], key))[:10]
        assert reply[1:4:2] == [len(scores), encode([{"__key": key, "__score": scores[key]} for key in best])]


@pytest.mark.system
def test_cursor_of_a_replica_ends_with_an_error_when_its_primary_fails() -> None:
    with LocalCluster(shards=1, replicas=2) as cluster:
        primary, opener, reader = cluster.nodes
        primary.call("FT.CREATE", *SCHEMA.split())
        for key in DOCUMENTS:
            primary.call("HSET", key, "a", 1)
        _, cursor = opener.call("FT.AGGREGATE", "idx", "*", "WITHCURSOR", "COUNT", 1)
        assert reader.call("FT.CURSOR", "READ", "idx", cursor)[1] == cursor
        primary.kill()
        wait_until(lambda: b"master" in (opener.call("ROLE")[0], reader.call("ROLE")[0]), "the failover")
        reader.call("FT.AGGREGATE", "idx", "*")
        with pytest.raises(NodeRefused, match="Cursor not found"):
            reader.call("FT.CURSOR", "READ", "idx", cursor)


def test_cursors_take_at_most_a_tenth_of_maxmemory() -> None:
    with LocalNode(settings={"maxmemory": "200mb", "maxmemory-policy": "allkeys-lru"}) as node:
        node.call("FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC")
        for number in range(16):
            node.call("HSET", number, "text", "x" * 1_000_000)
        command = ("FT.AGGREGATE", "idx", "*", "LOAD", 1, "@text", "WITHCURSOR", "COUNT", 1)
        node.call(*command)
        with pytest.raises(NodeRefused, match="OOM"):
            node.call(*command)


def test_cursor_ends_when_the_permissions_of_its_user_change() -> None:
    create = "SETUSER u reset on >p +@all ~*"
    changes = {"SETUSER u resetkeys %R~*": False, f"DELUSER u,{create}": False, f"{create} >q": True}
    with LocalCluster(shards=2, replicas=0) as cluster:

        def change_users(commands: str) -> None:
            for node, command in product(cluster.nodes, commands.split(",")):
                node.call("ACL", *command.split())

        def ask(node: Any, command: str) -> Any:
            with redis.Redis(port=node.port, username="u", password="p", protocol=2) as client:
                return client.execute_command(*command.split())

        cluster.nodes[0].call("FT.CREATE", "all", "SCHEMA", "n", "NUMERIC")
        for number, key in enumerate(["a", ""]):
            cluster.primary_for(key, 0).call("HSET", key, "n", number)
        for opener, reader, change in product(cluster.nodes, cluster.nodes, changes):
            change_users(create)
            _, cursor = ask(opener, "FT.AGGREGATE all * SORTBY 1 @n WITHCURSOR COUNT 1")
            change_users(change)
            with (
                nullcontext() if changes[change] else pytest.raises(redis.ResponseError, match=r"not found|permissions")
            ):
                ask(reader, f"FT.CURSOR READ all {cursor}")
