"""The expiry policy, which follows from the node's role, its pauses and the source of the running command."""

import enum
from typing import TYPE_CHECKING, Self

from ...config.config import Config
from ...state import NodeState

if TYPE_CHECKING:
    from .keyspace import Keyspace


class ExpiryPolicy(enum.Enum):
    """What a lookup does with an expired key."""

    DELETE = "delete"
    """Delete it and propagate the deletion. This is what a primary does."""
    HIDE = "hide"
    """Report it as missing, and wait for the primary's DEL."""
    LOCAL = "local"
    """Like HIDE, but on a writable replica: writes delete it locally, and TTLs that were set locally take effect."""
    IGNORE = "ignore"
    """Treat it as not expired. This applies to replicated commands, while loading and during an import."""


class ExpiryRule:
    """The only writer of `Keyspace.expiry_policy`."""

    def __init__(self, config: Config, keyspace: Keyspace, state: NodeState) -> None:
        self._config = config
        self._keyspace = keyspace
        self._state = state
        self._applying = 0
        self.is_paused = False
        self.is_halted = False
        """Whether this primary cannot commit writes or may lack some. Expiry, eviction and purges then stop."""
        self.is_importing = False
        """Whether `pyredis-cluster import` is filling this node, so that only its source expires and evicts keys."""

    def update(self) -> None:
        """Recompute the policy after the role, one of the flags or a directive has changed."""
        self._keyspace.expiry_policy = self._policy()

    def _policy(self) -> ExpiryPolicy:
        if self._applying:
            return ExpiryPolicy.IGNORE
        if self._state.is_replica:
            return ExpiryPolicy.HIDE if self._config.replica_read_only else ExpiryPolicy.LOCAL
        if self.is_importing:
            return ExpiryPolicy.IGNORE
        return ExpiryPolicy.HIDE if self.is_paused or self.is_halted else ExpiryPolicy.DELETE

    def applying(self) -> Self:
        """Return a context in which TTLs are ignored, for commands from a primary or a migration source."""
        return self

    def __enter__(self) -> None:
        self._applying += 1
        self.update()

    def __exit__(self, *_: object) -> None:
        self._applying -= 1
        self.update()
