"""Fault injection for application tests: failing commands, full memory, delays and network partitions."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from ...networking.outgoing import Connector
from ...protocol.errors import OOM, CommandError
from ..admission import Admission
from ..blocking import Blocking
from ..client import CLIENT_TRUSTED, Client
from ..command import CHECK_ANY, CHECK_DENYOOM, Command
from .dispatcher import Dispatcher


class Faults:
    """The injected faults of a node. `end` removes them all."""

    def __init__(self, dispatcher: Dispatcher, blocking: Blocking, connector: Connector) -> None:
        self._dispatcher = dispatcher
        self._blocking = blocking
        self._connector = connector
        self._failing: dict[str, list[CommandError]] = {}
        """The errors for the next calls of each command, by its full name."""
        self.cut_off_bus: Callable[..., None] = lambda ports, inbound, outbound: None
        """Applies `cut_off` to the cluster bus, if there is one."""

    def fail_next(self, command: Command, error: CommandError, count: int) -> None:
        """Fail the next `count` calls of a command with `error`, without running them."""
        self._failing[command.name] = [error] * count
        self._dispatcher.add_admission_check(Admission.INJECTED_ERROR, CHECK_ANY, self._fail)

    def unused_failures(self) -> dict[str, int]:
        """Return how many more calls of each command `fail_next` will fail, by the command's full name."""
        return {name: len(errors) for name, errors in self._failing.items() if errors}

    def _fail(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        errors = self._failing.get(command.name)
        if not errors or client.flags & CLIENT_TRUSTED:
            return None
        error = errors.pop()
        if not any(self._failing.values()):
            self._dispatcher.remove_admission_check(Admission.INJECTED_ERROR)
        return error

    def fill_memory(self, *, full: bool) -> None:
        """Reject commands as if `maxmemory` had been reached under the noeviction policy."""
        if full:
            self._dispatcher.add_admission_check(
                Admission.INJECTED_OOM,
                CHECK_DENYOOM,
                lambda client, command, args: None if client.flags & CLIENT_TRUSTED else OOM,
            )
        else:
            self._dispatcher.remove_admission_check(Admission.INJECTED_OOM)

    def delay(self, delay_ms: int) -> None:
        """Delay each data command by `delay_ms` without blocking other clients. 0 removes the delay."""
        self._blocking.delay(delay_ms)

    def cut_off(self, ports: Iterable[int], *, inbound: bool = True, outbound: bool = True) -> None:
        """Silently drop all traffic to and from the nodes on `ports`, and restore it for all others.

        Connections stay open. The other side must be cut off as well. If `inbound` or `outbound` is false, bus
        datagrams still pass in that direction, but TCP does not.
        """
        unreachable = frozenset(ports)
        self.cut_off_bus(unreachable, inbound=inbound, outbound=outbound)
        self._connector.cut_off(unreachable)

    def end(self) -> None:
        """Remove all injected faults."""
        self._failing.clear()
        self._dispatcher.remove_admission_check(Admission.INJECTED_ERROR)
        self.fill_memory(full=False)
        self.delay(0)
        self.cut_off(())
