"""The commands of `ft().pipeline()`. This module is imported on first use, as redis-py's search package is."""

from collections.abc import Callable, Generator, Mapping
from typing import Any, Self

import redis.client
from redis.commands import search


@redis.client.Pipeline.register  # Otherwise the methods would parse the queue that they get back as if it were a reply.
class SearchCommands(search.SearchCommands):  # type: ignore[name-defined,misc]
    """redis-py's search commands, to be mixed into a pipeline."""

    search_callbacks: Mapping[str, Callable[..., Any]]

    def execute_command(self, *args: Any, **options: Any) -> Any:
        """Queue a command. The client cannot share the callbacks, because `ft()` parses its replies by itself."""
        if args[0] in self.search_callbacks:
            options["response_callback"] = self.search_callbacks[args[0]]
        return super().execute_command(*args, **options)

    def __await__(self) -> Generator[Any, None, Self]:
        """Do nothing. Code for `redis.asyncio` has to await a search command in order to queue it."""
        yield from ()
        return self


def find_callbacks(pool: Any) -> Mapping[str, Callable[..., Any]]:
    """Return the response callbacks that redis-py's search pipeline uses with a pool's `connection_kwargs`."""
    return search.Pipeline(pool, {}, False, None).response_callbacks  # type: ignore[no-untyped-call]
