"""Sample application code that `make check` type-checks with mypy."""

from typing import Any, assert_type

from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient, UnansweredError


def blocking(client: ClusterClient) -> None:
    assert_type(client.exists("a", "b"), int)
    assert_type(client.hget("h", "f"), str | bytes | None)
    assert_type(client.incr("n"), int)
    with client.pipeline(transaction=True) as pipe:
        pipe.incr("n")
        assert_type(pipe.execute(), list[Any])
    with client.pubsub() as messages:
        messages.subscribe("news")
        assert_type(messages.get_message(timeout=1), dict[str, Any] | None)
    try:
        client.set("a", 1)
    except UnansweredError as error:
        assert_type(error.maybe_applied, bool)


async def awaited(client: AsyncioClusterClient | TrioClusterClient) -> None:
    assert_type(await client.exists("a", "b"), int)
    assert_type(await client.incr("n"), int)
    async with client.lock("l", timeout=1):
        assert_type([key async for key in client.scan_iter()], list[Any])


def made() -> None:
    blocking(ClusterClient.from_url("redis://127.0.0.1:7000", socket_timeout=1.5, decode_responses=True))
    ClusterClient("127.0.0.1", 7000, socket_timeout="soon")  # type: ignore[arg-type]
    ClusterClient("127.0.0.1", 7000, no_such_option=1)  # type: ignore[call-arg]
