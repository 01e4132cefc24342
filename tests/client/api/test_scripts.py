"""Registered scripts run by digest, and are loaded on nodes that lack them."""

from typing import Any

import pytest
from pyredis_cluster import ClusterClient, TrioClusterClient
from redis.exceptions import ResponseError

ADD = "return redis.call('incrby', KEYS[1], ARGV[1])"
KEYS = ["a", "b", "c"]  # in three different shards


def test_a_script_is_loaded_where_it_is_missing(cluster: Any) -> None:
    with ClusterClient(startup_nodes=cluster.addresses) as client:
        client.flushall()
        add = client.register_script(ADD)
        for _ in range(2):
            assert [add([key], [5]) for key in KEYS] == [5, 5, 5]
            client.script_flush()
            client.flushall()
        with pytest.raises(ResponseError, match="value is not an integer"):
            add(["a"], ["x"])


def test_pipelines_and_transactions_queue_scripts(cluster: Any) -> None:
    with ClusterClient(startup_nodes=cluster.addresses) as client:
        client.flushall()
        client.script_flush()
        add = client.register_script(ADD)
        pipe = client.pipeline()
        for key in KEYS:
            add([key], [1], client=pipe)
        assert pipe.execute() == [1, 1, 1]
        transaction = client.pipeline(transaction=True)
        add(["a"], [1], client=transaction)
        add(["a"], [1], client=transaction)
        assert transaction.execute() == [2, 3]


async def test_scripts_with_trio(cluster: Any) -> None:
    async with TrioClusterClient(startup_nodes=cluster.addresses) as client:
        await client.flushall()
        await client.script_flush()
        add = client.register_script(ADD)
        assert [await add([key], [5]) for key in KEYS] == [5, 5, 5]


def test_functions_are_loaded_on_every_primary(cluster: Any) -> None:
    with ClusterClient(startup_nodes=cluster.addresses, decode_responses=True) as client:
        code = "#!lua name=greetings\nredis.register_function('greet', function(keys) return 'hello ' .. keys[1] end)"
        assert client.function_load(code, replace=True) == "greetings"
        assert [client.fcall("greet", 1, key) for key in KEYS] == ["hello a", "hello b", "hello c"]
