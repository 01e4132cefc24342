"""Clients of every kind, and a scheduler that interleaves operations one effect at a time."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

import redis
import redis.asyncio
import trio
from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient
from pyredis_cluster.client.recipes.effects import Call, Request

CLUSTER_CLIENTS: dict[str, Any] = {
    "bundled": ClusterClient,
    "bundled-asyncio": AsyncioClusterClient,
    "bundled-trio": TrioClusterClient,
    "redis-py-cluster": redis.RedisCluster,
    "redis-py-cluster-asyncio": redis.asyncio.RedisCluster,
}
CLIENTS: dict[str, Any] = {**CLUSTER_CLIENTS, "redis-py": redis.Redis, "redis-py-asyncio": redis.asyncio.Redis}
PATIENT_S = 60
"""A timeout that a busy machine does not reach."""


async def resolve(result: Any) -> Any:
    """Return the result of a blocking or async call."""
    return await result if inspect.isawaitable(result) else result


def run_with_client(kind: str, url: str, scenario: Callable[[Any], Awaitable[None]], **options: Any) -> None:
    """Run a scenario with a new client, under the async library that the client needs."""

    async def main() -> None:
        timeouts = {"socket_timeout": PATIENT_S, "socket_connect_timeout": PATIENT_S}
        if kind.startswith("bundled"):
            timeouts["retry_timeout_ms"] = PATIENT_S * 1000
        client = CLIENTS[kind].from_url(url, **(timeouts | options))
        try:
            await scenario(client)
        finally:
            await resolve(client.aclose() if hasattr(client, "aclose") else client.close())

    if kind.endswith("trio"):
        trio.run(main)
    else:
        asyncio.run(main())


class Stepper:
    """Runs a call of a recipe's method with a blocking client, one effect per `step`."""

    def __init__(self, client: Any, method: Any, *args: Any) -> None:
        self._client = client
        self._operation = method.__wrapped__(method.__self__, *args)
        self.effect = next(self._operation)
        """The next effect, or None once the call has returned."""
        self.result: Any = None

    def step(self) -> None:
        try:
            try:
                outcome = self._perform()
            except Exception as error:
                self.effect = None
                self.effect = self._operation.throw(error)
            else:
                self.effect = self._operation.send(outcome)
        except StopIteration as stop:
            self.effect, self.result = None, stop.value

    def fail(self, error: Exception) -> None:
        """Raise an error in place of the next effect."""
        try:
            self.effect = self._operation.throw(error)
        except StopIteration as stop:
            self.effect, self.result = None, stop.value

    def _perform(self) -> Any:
        if isinstance(self.effect, Request):
            return self._client.execute_command(*self.effect.fallback or self.effect.command)
        return self.effect.function() if isinstance(self.effect, Call) else None

    def run_until_call(self) -> Stepper:
        """Stop just before the loader or writer runs."""
        while not isinstance(self.effect, Call):
            assert self.effect is not None
            self.step()
        return self

    def finish(self) -> Any:
        while self.effect is not None:
            self.step()
        return self.result
