"""The interface between the gateway's sans-IO logic and its driver.

The logic is written as generators that yield effects. The driver (`Frontend`) carries out each effect and sends the
result back in. Nodes are identified by ID, and sets of slots are bitmaps.
"""

import enum
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any, Protocol

from ...execution.command import Command
from .protocol import Args, Rejection


class Outcome(enum.Enum):
    """The outcome of a batch."""

    UNSENT = "the node could not be reached, so nothing ran"
    UNKNOWN = "the batch was sent but not answered, so any part may have run"
    ANSWERED = "everything ran, except what a rejection lists"


@dataclass(slots=True)
class Batch:
    """Commands for one node. The driver fills in the fields from `outcome` on."""

    node: str
    commands: list[Args]
    is_streamed: bool = False
    """Whether replies go straight to the client rather than into `chunks`."""
    outcome: Outcome = Outcome.UNSENT
    chunks: list[bytes] = field(default_factory=list)
    """The replies as they arrived. Each chunk has one or more complete replies."""
    has_streamed: bool = False
    has_blocked: bool = False
    rejection: Rejection | None = None
    covered_slots: int = 0
    connect_error: str = ""
    """The error with which the node turned the connection away, for example at `maxclients`."""

    @property
    def replies(self) -> bytes:
        return b"".join(self.chunks)

    @property
    def has_run(self) -> bool:
        """Whether every command is known to have run."""
        return self.outcome is Outcome.ANSWERED and self.rejection is None


class Wait(enum.Enum):
    """Effects that suspend the session without sending anything."""

    RETRY = "for a few milliseconds"
    UNBLOCKED = "until a local command that has blocked completes; the result is its reply"
    COMMANDS = "until the client sends more"


type Operation[T] = Generator[list[Batch] | Wait, Any, T]
"""Yielding a list sends its batches, at most one per node, and waits for all their outcomes.

If a read's replies have together exceeded the client's output limit, the `yield` raises CommandError.
"""


class Disconnect(Exception):
    """The client's connection must be closed, because a command's outcome is unknown or messages may be lost."""


class SlotOwners(Protocol):
    """The gateway's view of the cluster. It may lag, because nodes check every command themselves."""

    def owner(self, slot: int) -> str:
        """Return the slot's owner, or "" if it is unassigned."""

    def slots(self, node: str) -> int:
        """Return the slots that a node owns."""

    def nodes(self) -> list[str]:
        """Return all nodes, including failed ones."""

    def is_primary(self, node: str) -> bool:
        """Return whether a node is a primary that can hold data."""

    def has_failed(self, node: str) -> bool:
        """Return whether the cluster considers a node failed."""

    def describe(self, node: str) -> str:
        """Return a node's address for an error message."""


class Driver(Protocol):
    """The driver's actions that complete at once."""

    def reply(self, data: bytes) -> None:
        """Write a reply to the client, followed by any pushes that were held back."""

    def hold_pushes(self) -> None:
        """Hold back pushes until the next `reply`."""

    def mirror(self, controls: list[Args]) -> None:
        """Send control commands on every open upstream connection."""

    def is_for_catalog(self, command: Command, args: Args) -> bool:
        """Return whether the catalog covers a command that is meant for all nodes."""

    def connected_nodes(self) -> list[str]:
        """Return the nodes to which the client has an upstream connection."""

    def find_blocked(self, client_id: int) -> dict[str, int]:
        """Return the nodes that another gateway client is waiting for, with the ID of its connection on each."""
