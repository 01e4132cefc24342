"""What a ClusterCore asks of its surroundings, besides time."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Protocol


class Rng(Protocol):
    """What is used of random.Random."""

    def random(self) -> float: ...
    def getrandbits(self, k: int, /) -> int: ...
    def shuffle(self, x: list[str], /) -> None: ...
    def randrange(self, stop: int, /) -> int: ...


class LocalReplication(ABC):
    """What the data plane tells about itself, always up to date.

    Not a Protocol: each datagram asks for the offset, and mypyc calls methods of classes many times faster.
    """

    @abstractmethod
    def offset(self) -> int:
        """The replication offset: produced by a primary, processed by a replica."""

    @abstractmethod
    def loading(self) -> bool:
        """Whether the data set is still being read from the disk: the offset says nothing yet."""

    @abstractmethod
    def in_sync(self) -> bool:
        """Whether a replica holds its primary's history and is being fed the rest of it."""

    @abstractmethod
    def is_handing_off(self) -> bool:
        """Whether another primary may be taking slots of ours this moment."""

    @abstractmethod
    def databases_in_use(self) -> int:
        """The databases that have keys, a bit for each number."""

    @abstractmethod
    def age_ms(self) -> float:
        """How long ago a replica last heard from its primary."""
