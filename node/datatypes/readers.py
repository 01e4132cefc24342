"""The interface for decoding a large RDB value in parts, as its bytes arrive."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any


class PartsReader(ABC):
    """Decodes one value. Call `read` until `remaining` is 0, then `build`.

    Memory is allocated only for parts that have arrived, so a false count in the input does no harm.
    """

    __slots__ = ("remaining",)

    def __init__(self, remaining: int) -> None:
        self.remaining = remaining
        """The number of parts still to be read."""

    @abstractmethod
    def read(self, buffer: bytes, position: int) -> int:
        """Read all complete parts in the buffer and return the new position. Raise `NeedMoreData` if there are none."""

    @abstractmethod
    def build(self, limits: Any) -> Any:
        """Return the value, or None if it is an empty collection."""
