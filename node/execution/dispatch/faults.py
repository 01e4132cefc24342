"""Fault injection for application tests: failing commands, full memory and delays."""

from __future__ import annotations

from ...protocol.errors import OOM, CommandError
from ..admission import Admission
from ..blocking import Blocking
from ..client import CLIENT_TRUSTED, Client
from ..command import CHECK_ANY, CHECK_DENYOOM, Command
from ..context import NodeContext


class Faults:
    """The injected faults of a node. `end` removes them all."""

    def __init__(self, context: NodeContext, blocking: Blocking) -> None:
        self._context = context
        self._blocking = blocking
        self._failing: dict[str, list[CommandError]] = {}
        """The errors for the next calls of each command, by its full name."""

    def fail_next(self, command: Command, error: CommandError, count: int) -> None:
        """Fail the next `count` calls of a command with `error`, without running them."""
        self._failing[command.name] = [error] * count
        self._context.admission.add(Admission.INJECTED_ERROR, CHECK_ANY, self._fail)

    def unused_failures(self) -> dict[str, int]:
        """Return how many more calls of each command `fail_next` will fail, by the command's full name."""
        return {name: len(errors) for name, errors in self._failing.items() if errors}

    def _fail(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        errors = self._failing.get(command.name)
        if not errors or client.flags & CLIENT_TRUSTED:
            return None
        error = errors.pop()
        if not any(self._failing.values()):
            self._context.admission.remove(Admission.INJECTED_ERROR)
        return error

    def fill_memory(self, *, full: bool) -> None:
        """Reject commands as if `maxmemory` had been reached under the noeviction policy."""
        if full:
            self._context.admission.add(
                Admission.INJECTED_OOM,
                CHECK_DENYOOM,
                lambda client, command, args: None if client.flags & CLIENT_TRUSTED else OOM,
            )
        else:
            self._context.admission.remove(Admission.INJECTED_OOM)

    def delay(self, delay_ms: int) -> None:
        """Delay each data command by `delay_ms` without blocking other clients. 0 removes the delay."""
        self._blocking.delay(delay_ms)

    def end(self) -> None:
        """Remove all injected faults."""
        self._failing.clear()
        self._context.admission.remove(Admission.INJECTED_ERROR)
        self.fill_memory(full=False)
        self.delay(0)
