"""Pipelines and transactions as redis-py has them, whichever way their client waits."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from textwrap import shorten
from typing import TYPE_CHECKING, Any, Final

from redis.exceptions import RedisClusterException, RedisError

from ..core.operations import Operation
from ..core.plans import Command
from ..core.transactions import TransactionState
from ..exceptions import visible
from ..protocol.errors import ClientError
from ..protocol.resp import Argument, to_args, to_bytes
from .commands import ScatteredCommands
from .scripts import RunsScript

if TYPE_CHECKING:
    from .base import ClientCore

SHOWN_MAX: Final = 100


class CommandQueue(ScatteredCommands):
    """Commands that wait for `execute`, which sends them to all their nodes at once.

    As a transaction (MULTI, EXEC), all of them are applied, or none; their keys are in one slot. `watch` begins one,
    too: until `multi`, commands run at once then, on the connection that watches.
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
        self._runs_at_once = False

    def __len__(self) -> int:
        return len(self._queue)

    def __bool__(self) -> bool:
        return True

    def execute_command(self, *args: Any, **options: Any) -> Any:
        """execute_command("SET", "key", "value") -> the pipeline, with the command queued.

        Between `watch` and `multi`, its result.
        """
        command = self._client.commands.make(args, options)
        if self._runs_at_once:
            return self._client.run(self._state.immediate(command))
        self._add(command)
        return self

    def _add(self, command: Command) -> None:
        if self._in_transaction:
            try:
                self._state.check(command.args)
            except ClientError as error:
                raise visible(error) from None
        self._queue.append(command)

    def run_script(self, script: RunsScript, arguments: list[Argument]) -> Any:
        """run_script(script, [1, "key", "argument"]) -> the pipeline, with the text queued: nodes may not know it."""
        return self.execute_command("EVAL", to_bytes(script.script), *arguments)

    def _execute_pipeline_by_slot(self, command: str, slots_to_args: Mapping[int, Any]) -> Any:
        raise RedisClusterException(f"{command} takes keys of any slots in a pipeline; there is nothing to split")

    def watch(self, *names: Argument) -> Any:
        """watch("key") -> True: `execute` raises WatchError if one of them changes before."""
        if self._queue:
            raise RedisError("Cannot issue a WATCH after a MULTI")
        self._in_transaction = self._runs_at_once = True
        return self._client.run(self._watch(to_args(names)))

    def _watch(self, keys: Sequence[bytes]) -> Operation[bool]:
        yield from self._state.watch(keys)
        return True

    def multi(self) -> None:
        """multi(): commands wait for `execute` from now on."""
        if self._queue:
            raise RedisError("Commands without an initial WATCH have already been issued")
        self._in_transaction = True
        self._runs_at_once = False

    def unwatch(self) -> Any:
        """unwatch() -> True: nothing is watched any more, and commands wait for `execute`."""
        self._runs_at_once = False
        state, self._state = self._state, TransactionState(self._client.operations)
        return self._client.run(self._release(state))

    def discard(self) -> Any:
        """discard() -> True: as `reset`."""
        return self.reset()

    def reset(self) -> Any:
        """reset() -> True: drop what is queued, and what is watched."""
        state = self._state
        self._begin()
        return self._client.run(self._release(state))

    @staticmethod
    def _release(state: TransactionState) -> Operation[bool]:
        yield from state.release()
        return True

    def execute(self, raise_on_error: bool = True) -> Any:
        """execute() -> the results in the order of the commands. The queue is empty then, and nothing is watched.

        The first error is raised, or all errors are in the list. Commands on one key never run out of order: one that
        cannot be retried in order fails instead. Raises WatchError for a transaction whose watched keys have changed.
        """
        queue, state, in_transaction = self._queue, self._state, self._in_transaction
        self._begin()
        return self._client.run(self._execute(queue, state if in_transaction else None, raise_on_error))

    def _execute(
        self, queue: list[Command], state: TransactionState | None, raise_on_error: bool
    ) -> Operation[list[Any]]:
        operations = self._client.operations
        try:
            results = yield from operations.pipeline(queue) if state is None else state.execute(queue)
        finally:
            operations.forget(queue)
        for index, result in enumerate(results):
            if isinstance(result, ClientError):
                error = results[index] = visible(result)
                if raise_on_error:
                    error.args = (f"Command # {index + 1} ({_shown(queue[index])}) of pipeline caused error: {error}",)
                    raise error
        return results


def _shown(command: Command) -> str:
    """The command, if it isn't long; else its beginning."""
    text = " ".join([arg[:SHOWN_MAX].decode("utf-8", "replace") for arg in command.args[:SHOWN_MAX]])
    return shorten(text, SHOWN_MAX, placeholder="...")
