"""A common async interface to the blocking, asyncio and Trio clients, so that one test covers all three."""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

import trio
from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient

CLIENTS: dict[str, Any] = {"blocking": ClusterClient, "trio": TrioClusterClient, "asyncio": AsyncioClusterClient}


class Awaited:
    """Wraps an object so that its methods can be awaited under Trio."""

    def __init__(self, wrapped: Any, call: Callable[..., Any]) -> None:
        self.wrapped = wrapped
        self.call = call

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.wrapped, name)

        async def call(*args: Any, **kwargs: Any) -> Any:
            return await self.call(method, *args, **kwargs)

        return call


class Driver:
    """Creates and runs clients of one kind."""

    def __init__(self, kind: str, cluster: Any, loop: asyncio.AbstractEventLoop) -> None:
        self.kind = kind
        self.cluster = cluster
        self.loop = loop
        self.opened: list[Any] = []

    async def call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a client method in the thread or event loop that it requires, and return its result."""
        if self.kind == "blocking":
            return await trio.to_thread.run_sync(lambda: method(*args, **kwargs))

        async def called() -> Any:
            result = method(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        if self.kind == "trio":
            return await called()
        return await trio.to_thread.run_sync(asyncio.run_coroutine_threadsafe(called(), self.loop).result)

    def client(self, **options: Any) -> Any:
        if "startup_nodes" not in options:
            options["startup_nodes"] = self.cluster.addresses
        client = CLIENTS[self.kind](**options)
        self.opened.append(client)
        return Awaited(client, self.call)

    def pipeline(self, client: Any, **options: Any) -> tuple[Any, Any]:
        """Return a pipeline and an awaitable wrapper for it."""
        pipe = client.wrapped.pipeline(**options)
        return pipe, Awaited(pipe, self.call)

    async def keys(self, client: Any, **options: Any) -> list[Any]:
        if self.kind == "blocking":
            return await self.call(lambda: list(client.wrapped.scan_iter(**options)))

        async def collected() -> list[Any]:
            return [key async for key in client.wrapped.scan_iter(**options)]

        return await self.call(collected)  # type: ignore[no-any-return]

    async def close(self) -> None:
        for client in self.opened:
            await self.call(client.close if self.kind == "blocking" else client.aclose)
