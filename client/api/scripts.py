"""Lua scripts as callables: sent once to each node that needs them, and by their digest from then on.

redis-py's own would load a script on all nodes before it runs again, which fails while one of them is down.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from redis.commands.core import AsyncScript, Script

from ..protocol.resp import Argument


class RunsScript(Protocol):
    """A script of either kind."""

    script: Any
    sha: str


class _Routed:
    """What becomes of a call: the client's own way to run a script, and a pipeline's to queue it."""

    registered_client: Any

    def __call__(
        self, keys: Sequence[Argument] | None = None, args: Iterable[Argument] | None = None, client: Any = None
    ) -> Any:
        """script(keys=["k"], args=[1], client=None) -> its result; `client` may be a pipeline, which queues it."""
        runner = self.registered_client if client is None else client
        if not hasattr(runner, "run_script"):  # redis-py's Lock keeps its scripts for the clients of both packages
            return super().__call__(keys, args, client)  # type: ignore[misc]
        return runner.run_script(self, [len(keys or ()), *(keys or ()), *(args or ())])


class BlockingScript(_Routed, Script):
    """register_script(text) -> script."""


class AwaitableScript(_Routed, AsyncScript):
    """register_script(text) -> script; its result is awaited."""
