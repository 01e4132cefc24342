"""What reads a value that may be large, part by part, as its bytes come in."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any


class PartsReader(ABC):
    """PartsReader(remaining): `read` takes what the buffer holds; when `remaining` is 0, `build` gives the value.

    Parts are kept only as they arrive, so a false count costs nothing.
    """

    __slots__ = ("remaining",)

    def __init__(self, remaining: int) -> None:
        self.remaining = remaining
        """How many parts are still to come; more than 0 as long as any is."""

    @abstractmethod
    def read(self, buffer: bytes, position: int) -> int:
        """read(buffer, position) -> the position after what was taken. Raises Short if that is nothing."""

    @abstractmethod
    def build(self, limits: Any) -> Any:
        """build(limits) -> the value, or None if it is an empty collection. `remaining` is 0."""
