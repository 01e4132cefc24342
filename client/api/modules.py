"""Adapt redis-py's module namespaces, such as `json()` and `bf()`, to the clients and their pipelines."""

from abc import ABC, abstractmethod
from functools import cache
from json import JSONDecoder, JSONEncoder
from types import SimpleNamespace
from typing import Any

from redis.cluster import AbstractRedisCluster


class ModuleNamespaces(AbstractRedisCluster, ABC):
    """Provides what a namespace needs from its client.

    A namespace chooses its response callbacks by the RESP version, which it reads only from redis-py's own classes.
    Hence the base class, which has no state.
    """

    @abstractmethod
    def get_connection_kwargs(self) -> dict[str, Any]:
        """Return the connection settings that redis-py's command methods read."""

    @property
    def nodes_manager(self) -> SimpleNamespace:
        """Where redis-py looks for the RESP version. For internal use."""
        return SimpleNamespace(connection_kwargs=self.get_connection_kwargs())

    def json(self, encoder: JSONEncoder = JSONEncoder(), decoder: JSONDecoder = JSONDecoder()) -> Any:  # noqa: B008
        """Return redis-py's JSON commands. Their `pipeline` method takes the arguments of the client's."""
        from redis.commands.json.commands import JSONCommands

        namespace = super().json(encoder, decoder)  # type: ignore[misc]
        return _add_pipeline(self, namespace, JSONCommands, _encode=namespace._encode, _decode=namespace._decode)

    def ts(self) -> Any:
        """Return redis-py's time series commands. Their `pipeline` method takes the arguments of the client's."""
        from redis.commands.timeseries.commands import TimeSeriesCommands

        return _add_pipeline(self, super().ts(), TimeSeriesCommands)  # type: ignore[misc]

    def ft(self, index_name: str = "idx") -> Any:
        """Return redis-py's search commands. Their `pipeline` method takes the arguments of the client's."""
        from .search import SearchCommands, find_callbacks

        namespace, pool = super().ft(index_name), self.nodes_manager  # type: ignore[misc]
        return _add_pipeline(
            self,
            namespace,
            SearchCommands,
            index_name=index_name,
            connection_pool=pool,
            client=self,
            search_callbacks=find_callbacks(pool),
            sugadd=namespace.sugadd,  # As in redis-py, it runs at once.
        )


def _add_pipeline(client: Any, namespace: Any, commands: type, /, **attributes: object) -> Any:
    def pipeline(transaction: bool | None = None, shard_hint: object = None) -> Any:
        queue = client.pipeline(transaction)
        queue.__class__ = _with_commands(queue.__class__, commands)
        vars(queue).update(attributes)
        return queue

    namespace.pipeline = pipeline
    return namespace


@cache
def _with_commands(pipeline_class: type, commands: type) -> type:
    """Return a subclass in which `get` and so on are a module's commands, as in redis-py."""
    return type(commands.__name__.removesuffix("Commands") + pipeline_class.__name__, (commands, pipeline_class), {})
