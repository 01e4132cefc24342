"""Which version a reply reveals: the latest one that changed anything which its command has looked at."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from .history import ROOT, Version

Place = tuple[int, bytes]
"""The number of a database, and the name of a key."""


@dataclass
class Lookups:
    """What one command, transaction or script has done with the keyspace.

    Attributes:
        keys: Those that it has looked up or named, whether or not they exist.
        reveals_all: Whether it has changed, counted or iterated over keys.
    """

    keys: set[Place] = field(default_factory=set)
    reveals_all: bool = False


class LastChanges:
    """The version that last changed each key, on the path to the version of one copy."""

    def __init__(self) -> None:
        self._head = ROOT
        self._versions: dict[Place, Version] = {}

    def find(self, head: Version, keys: Iterable[Place]) -> Version:
        """Return the latest version up to `head` that changed one of the keys. O(versions since the last call)."""
        if not head.includes(self._head):
            self._head, self._versions = ROOT, {}
        for version in head.since(self._head):
            self._versions.update({(key.database, key.name): version for key in version.changes})
        self._head = head
        return max((self._versions.get(key, ROOT) for key in keys), key=lambda each: each.depth, default=ROOT)
