"""A base class for objects that hold connections, files or processes."""

from abc import ABC, abstractmethod
from typing import Self


class Closeable(ABC):
    """Calls `close` at the end of a `with` block."""

    __slots__ = ()

    @abstractmethod
    def close(self) -> None:
        """Release what this object holds."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()
