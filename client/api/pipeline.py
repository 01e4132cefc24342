"""The base class of the blocking and async pipelines."""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

from collections.abc import Callable, Mapping, Sequence
from textwrap import shorten
from typing import TYPE_CHECKING, Any, Final

from redis.exceptions import RedisClusterException, RedisError

from ..core.operations import Operation
from ..core.plans import Command
from ..core.transactions import TransactionState
from ..exceptions import UnansweredError, to_public_error
from ..protocol.command_table import COMMAND_TABLE, find_spec
from ..protocol.errors import ClientError, ResponseError
from ..protocol.resp import Argument
from .commands import MultiSlotCommands
from .modules import ModuleNamespaces
from .scripts import RegisteredScript

if TYPE_CHECKING:
    from .base import ClientCore

COMMAND_PREVIEW_CHARS: Final = 100


class CommandQueue(MultiSlotCommands, ModuleNamespaces):
    """Queues commands until `execute` sends them to all of their nodes at once.

    In a cluster, all keys of a transaction (MULTI/EXEC) must be in one slot. `watch` also starts a transaction. Between
    `watch` and `multi`, commands run immediately on the watching connection.
    """

    def __init__(self, client: ClientCore, *, transaction: bool) -> None:
        self._client = client
        self._is_transaction = transaction
        self.encoder = client.encoder
        self._begin()

    def _begin(self) -> None:
        self._queue: list[Command] = []
        self._state = TransactionState(self._client.operations)
        self._in_transaction = self._is_transaction
        self._is_immediate = False

    def __len__(self) -> int:
        return len(self._queue)

    def __bool__(self) -> bool:
        return True

    def execute_command(self, *args: Any, **options: Any) -> Any:
        """Queue a command.

        Returns:
            The pipeline, for chaining. Between `watch` and `multi`, the command's result.

        Raises:
            redis.exceptions.ClusterCrossSlotError: If a transaction would span the slots of a cluster. A client that
                has not connected yet raises it from `execute`, and so does a module's command.
        """
        command = self._client.commands.make(args, options)
        if self._is_immediate:
            return self._client.run(self._client.trace(self._state.execute_now(command), command.args[0]))
        if self._in_transaction:
            try:
                self._state.check(command.args)
            except ClientError as error:
                raise to_public_error(error) from None
        self._queue.append(command)
        return self

    def set_response_callback(self, command: str, callback: Callable[..., Any]) -> None:
        """Replace a response callback of the client, which its pipelines share."""
        self._client.set_response_callback(command, callback)

    def get_connection_kwargs(self) -> dict[str, Any]:
        """Return the client's connection settings."""
        return self._client.get_connection_kwargs()

    def run_script(self, script: RegisteredScript, arguments: list[Argument]) -> Any:
        """Queue a registered script as EVAL, because the node may not have it cached. For internal use."""
        return self.execute_command("EVAL", script.script, *arguments)

    def _execute_pipeline_by_slot(self, command: str, slots_to_args: Mapping[int, Any]) -> Any:
        raise RedisClusterException(
            f"{command} needs no splitting in a pipeline: call it directly with keys of any slots"
        )

    def watch(self, *names: Argument) -> Any:
        """Watch keys, so that `execute` raises `redis.WatchError` if one of them changes first.

        Args:
            *names: Keys in one slot.

        Returns:
            True.

        Raises:
            redis.RedisError: If commands are already queued.
        """
        if self._queue:
            raise RedisError("Cannot issue a WATCH after a MULTI")
        self._in_transaction = self._is_immediate = True
        return self._client.run(self._client.trace(self._watch(self._client.codec.encode_all(names)), b"WATCH"))

    def _watch(self, keys: Sequence[bytes]) -> Operation[bool]:
        yield from self._state.watch(keys)
        return True

    def multi(self) -> None:
        """Start a transaction: queue the following commands until `execute`.

        Raises:
            redis.RedisError: If commands are already queued.
        """
        if self._queue:
            raise RedisError("Commands without an initial WATCH have already been issued")
        self._in_transaction = True
        self._is_immediate = False

    def unwatch(self) -> Any:
        """Stop watching all keys and go back to queueing commands. Return True."""
        self._is_immediate = False
        state, self._state = self._state, TransactionState(self._client.operations)
        return self._client.run(self._release(state))

    def discard(self) -> Any:
        """Do the same as `reset`."""
        return self.reset()

    def reset(self) -> Any:
        """Drop the queued commands and stop watching all keys. Return True."""
        state = self._state
        self._begin()
        return self._client.run(self._release(state))

    @staticmethod
    def _release(state: TransactionState) -> Operation[bool]:
        yield from state.release()
        return True

    def execute(self, raise_on_error: bool = True) -> Any:
        """Run the queued commands and reset the pipeline. Subclasses return the results or an awaitable of them."""
        queue, state, in_transaction = self._queue, self._state, self._in_transaction
        self._begin()
        return self._client.run(self._execute(queue, state if in_transaction else None, raise_on_error))

    def _execute(
        self, queue: list[Command], state: TransactionState | None, raise_on_error: bool
    ) -> Operation[list[Any]]:
        operations = self._client.operations
        operation = operations.pipeline(queue) if state is None else state.execute(queue)
        if queue:
            operation = self._client.trace(operation, b"PIPELINE" if state is None else b"MULTI", queue)
        try:
            results = yield from operation
        finally:
            operations.invalidate(queue)
        for index, result in enumerate(results):
            if isinstance(result, ClientError):
                error = to_public_error(result)
                if raise_on_error:
                    if isinstance(error, UnansweredError):  # The caller can only retry the whole pipeline.
                        error.maybe_applied |= any(map(_may_have_written, queue, results))
                    error.args = (
                        f"Command # {index + 1} ({_format_command(queue[index])}) of pipeline caused error: {error}",
                    )
                    raise error
                results[index] = error
        return results


def _may_have_written(command: Command, result: Any) -> bool:
    spec = find_spec(command.args, COMMAND_TABLE)
    is_unanswered = isinstance(result, ClientError) and not isinstance(result, ResponseError)
    return not (spec and spec.repeatable) and (not is_unanswered or getattr(result, "maybe_applied", False))


def _format_command(command: Command) -> str:
    """Format a command for an error message, truncated to COMMAND_PREVIEW_CHARS characters."""
    text = " ".join(
        [arg[:COMMAND_PREVIEW_CHARS].decode("utf-8", "replace") for arg in command.args[:COMMAND_PREVIEW_CHARS]]
    )
    return shorten(text, COMMAND_PREVIEW_CHARS, placeholder="...")
