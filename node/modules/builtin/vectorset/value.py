"""The module object and its value type."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Self

from pyredis_cluster.node.modules.api import Module, Value

from .._extras import require
from .arguments import Layout

if TYPE_CHECKING:
    from .elements import Elements

module = Module("vectorset", requires=("numpy", "faiss"))


# The encoding is far from Redis's, so that Redis rejects our payloads instead of misreading them.
@module.value_type("vectorset", encoding=512, foreign_encoding=0)
class VectorSet(Value):
    """Holds `Elements`, whose libraries are imported when the first set is created."""

    __slots__ = ("elements",)

    def __init__(self, elements: Elements) -> None:
        self.elements = elements

    @classmethod
    def create(cls, layout: Layout) -> Self:
        require("numpy")
        from .elements import Elements

        return cls(Elements(layout))

    def to_bytes(self) -> bytes:
        from .payload import serialize

        return serialize(self.elements)

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        require("numpy")
        from .payload import deserialize

        return cls(deserialize(data))

    @classmethod
    def from_foreign(cls, parts: Iterator[int | bytes]) -> Self:
        require("numpy")
        from .payload import convert_from_redis

        return cls(convert_from_redis(parts))

    def size_bytes(self) -> int:
        return self.elements.size_bytes
