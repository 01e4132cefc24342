"""Callable Lua scripts that are sent to each node once and then run by their SHA-1 digest.

redis-py's scripts recover from NOSCRIPT by loading the script on every node, which fails while any node is down.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from redis.commands import core

from ..protocol.resp import Argument


class RegisteredScript(Protocol):
    """The attributes of a blocking or async script."""

    script: Any
    sha: str


class _RoutedScript:
    """Sends script calls through the `run_script` method of a client or pipeline."""

    registered_client: Any

    def __call__(
        self, keys: Sequence[Argument] | None = None, args: Iterable[Argument] | None = None, client: Any = None
    ) -> Any:
        """Run the script.

        Args:
            keys: The script's KEYS, all in one slot.
            args: The script's ARGV.
            client: Another client, or a pipeline that queues the call. By default, the client that registered the
                script.

        Returns:
            The script's result. Await it on an async client.
        """
        runner = self.registered_client if client is None else client
        # redis-py's Lock shares its scripts between all clients, including redis-py's own
        if not hasattr(runner, "run_script"):
            return super().__call__(keys, args, client)  # type: ignore[misc]
        return runner.run_script(self, [len(keys or ()), *(keys or ()), *(args or ())])


class Script(_RoutedScript, core.Script):
    """A Lua script returned by `ClusterClient.register_script`. Call it as `script(keys=["k"], args=[1])`."""


class AsyncScript(_RoutedScript, core.AsyncScript):
    """A Lua script returned by an async client's `register_script`. Call it as `await script(keys=["k"], args=[1])`."""
