"""What the core asks its driver to do, and the `InstanceLink` through which the two share a connection."""

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from .messages import Address

OnReply = Callable[[Any], None]
"""Takes a decoded reply, whose strings are `str` and whose errors are `ResponseError` objects."""


def ignore(reply: object) -> None:
    """Discard a reply."""


class InstanceLink:
    """One connection, which matches replies to their commands. A link that has closed is replaced, not reopened.

    Attributes:
        local_ip: This end's address, or "" if the connection was never established.
        on_push: Takes what arrives while no reply is pending.
    """

    def __init__(self, emit: Callable[[Effect], None]) -> None:
        self.is_open = self.is_connected = False
        self.local_ip = ""
        self.pending: deque[OnReply] = deque()
        self.on_push: OnReply = ignore
        self._emit = emit

    def open(self, address: Address) -> None:
        self.is_open = True
        self._emit(Connect(self, address))

    def send(self, args: tuple[str, ...], on_reply: OnReply) -> None:
        """Send a command, unless the link is closed. `on_reply` is not called if it closes first."""
        if self.is_open:
            self.pending.append(on_reply)
            self._emit(Send(self, args))

    def close(self) -> None:
        if self.is_open:
            self.is_open = self.is_connected = False
            self.pending.clear()
            self._emit(Close(self))

    def on_connected(self, local_ip: str) -> None:
        self.is_connected, self.local_ip = self.is_open, local_ip

    def on_reply(self, reply: object) -> None:
        if self.is_open:
            (self.pending.popleft() if self.pending else self.on_push)(reply)


class Connect(NamedTuple):
    """Open a connection. Report to the link's `on_connected` and `on_reply`, and `close` it if it fails."""

    link: InstanceLink
    address: Address


class Send(NamedTuple):
    """Send a command, as soon as the connection is established."""

    link: InstanceLink
    args: tuple[str, ...]


class Close(NamedTuple):
    """Close a connection."""

    link: InstanceLink


class Resolve(NamedTuple):
    """Look up a host name, and report a success to `Sentinel.on_resolved`."""

    host: str


class Event(NamedTuple):
    """Log an event, and publish it on the channel of its name."""

    name: str
    text: str
    is_warning: bool = True


class RunScript(NamedTuple):
    """Queue a notification or reconfiguration script."""

    argv: tuple[str, ...]


Effect = Connect | Send | Close | Resolve | Event | RunScript
