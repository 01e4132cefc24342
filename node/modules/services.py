"""The parts of a node that a module reaches through its `Context`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ..execution.acl.users import Users
from ..execution.client import Client
from .observers import Observers
from .tasks import Tasks

OnReply = Callable[[object], None]
"""Receives a decoded reply, a `CommandError` if the request has not run, or None if that is unknown."""


class Shards(Protocol):
    """The other nodes of a cluster. Sets of slots are bitmaps."""

    def split(self, slots: int) -> dict[str, int]:
        """Group slots by the IDs of their owners. Those of this node and of failed nodes are left out."""

    def send(self, node_id: str, args: list[bytes], on_reply: OnReply) -> None:
        """Send a command as this node. `on_reply` is called once, possibly before this returns."""


class Services(Protocol):
    """What the commands of modules need from the node. `shards` is None outside a cluster."""

    module_tasks: Tasks
    observers: Observers
    users: Users

    @property
    def shards(self) -> Shards | None: ...


ModuleHandler = Callable[[Services, Client, list[bytes]], bytes]
