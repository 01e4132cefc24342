"""The parts of a node that a module reaches through its `Context`."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from ..execution.acl.users import Users
from ..execution.client import Client
from ..execution.pubsub.tracking import Tracking
from ..networking.reactor import Reactor
from ..storage.keyspace.database import Database
from ..storage.keyspace.metadata import Changes, Metadata
from .observers import Observers
from .tasks import Tasks

PendingReply = Callable[[], Awaitable[object]]


class Shards(Protocol):
    """The other nodes of a cluster. Sets of slots are bitmaps."""

    def split(self, slots: int) -> dict[str, int]:
        """Group slots by the IDs of their owners. Those of this node and of failed nodes are left out."""

    async def call(self, node_id: str, args: list[bytes]) -> object:
        """Run a command as this node. Return its reply, a `CommandError` if it has not run, or None if unknown."""
        return await self.send(node_id, args)()

    def send(self, node_id: str, args: list[bytes]) -> PendingReply:
        """Begin a `call` at once, and return a function that waits for its result."""


class MetadataCatalog(Protocol):
    """The catalog of a cluster, which has the metadata of its databases."""

    def is_current(self, database: Database) -> bool:
        """Return False while a primary has yet to copy the catalog's metadata."""

    def change_metadata(self, caller: Client, changes: Changes, check: Callable[[Metadata], None]) -> PendingReply:
        """Begin a change, whose result is a version or a CommandError. `check` may reject the latest metadata."""


class Services(Protocol):
    """What the commands of modules need from the node. `shards` and `catalog` are None outside a cluster."""

    module_tasks: Tasks
    observers: Observers
    reactor: Reactor
    tracking: Tracking
    users: Users

    @property
    def shards(self) -> Shards | None: ...

    @property
    def catalog(self) -> MetadataCatalog | None: ...


ModuleHandler = Callable[[Services, Client, list[bytes]], bytes]
