"""A pytest plugin that runs redis-py's suite with our clients in place of RedisCluster."""

from typing import Any

pytest_plugins = ["foreign_plugin"]


def swap() -> None:
    """Patch redis-py so that later imports of RedisCluster get our clients."""
    import redis.asyncio.cluster
    import redis.cluster
    from pyredis_cluster import AsyncioClusterClient, ClusterClient

    theirs = redis.cluster.RedisCluster

    class AsyncioRedisCluster(AsyncioClusterClient):
        """Our asyncio client, with the redis-py method that the tests call to connect."""

        async def initialize(self) -> None:
            await self.connect()

    class RedisCluster(ClusterClient):
        """Our client, with the redis-py internals that the tests use."""

        ERRORS_ALLOW_RETRY = theirs.ERRORS_ALLOW_RETRY

        @property
        def nodes_manager(self) -> Any:
            manager = super().nodes_manager
            manager.get_node_from_slot = self.get_node_from_slot
            return manager

        def get_node_from_slot(self, slot: int, *_: Any) -> Any:
            shard = self._router().slots.shards[slot]
            return None if shard is None else self._node(shard.primary)

        def disconnect_connection_pools(self) -> None:
            self.close()

        def get_redis_connection(self, node: Any) -> Any:
            return redis.Redis(node.host, node.port)

    redis.RedisCluster = redis.cluster.RedisCluster = RedisCluster  # type: ignore[misc, assignment]
    redis.asyncio.RedisCluster = redis.asyncio.cluster.RedisCluster = AsyncioRedisCluster  # type: ignore[misc, assignment]


swap()
