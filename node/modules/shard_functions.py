"""The shard's side of a cluster-wide command. `fan_out` has the coordinator's side."""

import enum
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from ..execution.client import Client
from ..execution.command import Command
from ..execution.scope import served_slots
from ..protocol.errors import TEMPORARY_CODES, CommandError
from .context import Context
from .services import Services

RETRIED_CODES: Final = TEMPORARY_CODES | {"BUSY"}
NOT_SERVED: Final = "A hash slot is not served, or is being migrated"


class NotReadyError(Exception):
    """A shard function has changed nothing, and asks to be called again soon. The message says why."""


class UnfinishedError(NotReadyError):
    """A shard function has used up a time slice, and asks to be called again as soon as other clients have run."""


class ShardFunction[A, R](NamedTuple):
    """The result of `Module.shard_function`."""

    name: str
    function: Callable[[Context, A], R]
    is_write: bool = False
    is_repeatable: bool = True


class Outcome(enum.IntEnum):
    """The outcomes of a call, with the value that each has."""

    DONE = 0  # The function's result
    FAILED = 1  # The message and the code of an error
    RETRY = 2  # Why nothing has run
    STALE = 3  # None: the coordinator and the shard have different metadata
    UNFINISHED = 4  # As for RETRY, but the next call need not wait


class Answer(NamedTuple):
    """A shard's answer. `slots` is the bitmap of those that its result covers."""

    outcome: Outcome
    value: Any = None
    slots: int = 0


class ShardContext(Context):
    """The context of a shard function."""

    __slots__ = ("_is_write", "_slots")

    def __init__(self, services: Services, caller: Client, args: list[bytes], slots: int, *, is_write: bool) -> None:
        super().__init__(services, caller, args)
        self._slots = slots
        self._is_write = is_write

    @property
    def slots(self) -> int:
        return self._slots

    def _check_nesting(self, command: Command) -> CommandError | None:
        if command.may_write and not self._is_write:
            return CommandError(f"The shard function is read-only, so it cannot call '{command.name}'")
        return None


def check_admission(client: Client, args: list[bytes]) -> Answer | None:
    """Return why the client's command may not run on this node now, or None if it may."""
    command = client.command
    assert command is not None
    if (error := client.dispatcher.check_admission(client, command, args)) is not None:
        return answer_rejection(error)
    return Answer(Outcome.RETRY, "A shard is paused") if client.blocking.is_paused(client, command) else None


def answer_rejection(error: CommandError) -> Answer:
    """Return the answer for a call that has not run."""
    if error.code in RETRIED_CODES:
        return Answer(Outcome.RETRY, error.message)
    return Answer(Outcome.FAILED, (error.message, error.code))


def call[A](
    services: Services,
    client: Client,
    args: list[bytes],
    function: ShardFunction[A, Any],
    argument: A,
    slots: int,
    version: int,
) -> Answer:
    """Run a function for those of `slots` that this node serves, if its metadata has this version."""
    if not (slots := slots & served_slots(client)):
        return Answer(Outcome.RETRY, NOT_SERVED)
    if version != client.db.metadata.version:
        return Answer(Outcome.STALE)
    journal = client.context.journal
    journal.begin()
    try:
        result = function.function(ShardContext(services, client, args, slots, is_write=function.is_write), argument)
        return Answer(Outcome.DONE, result, slots)
    except NotReadyError as reason:
        return Answer(Outcome.UNFINISHED if isinstance(reason, UnfinishedError) else Outcome.RETRY, str(reason))
    except CommandError as error:
        error.__traceback__ = None  # A shared error object would otherwise accumulate frames.
        return Answer(Outcome.FAILED, (error.message, error.code))
    finally:
        journal.commit()


COMPARE_METADATA: Final = ShardFunction[None, None]("compare metadata", lambda context, argument: None)
