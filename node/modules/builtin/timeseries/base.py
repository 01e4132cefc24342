"""The module object, its value type, its directive and its observer."""

from collections.abc import Collection
from typing import TYPE_CHECKING, Final, Self

from pyredis_cluster.node.modules.api import CommandError, Database, Key, Module, Value

if TYPE_CHECKING:
    from .engine.index import LabelIndex
    from .engine.series import Series

module = Module("timeseries", version=80800, requires=("numpy", "pcodec"))


def _create_index(database: Database) -> LabelIndex:
    from .engine.index import LabelIndex

    return LabelIndex(database)


INDEX: Final = module.observer(_create_index, uses_metadata=False)
RESULTS_MAX: Final = module.directive("ts.max-results", 2_000_000, minimum=1, maximum=1 << 30)
TIMEOUT_MS: Final = module.directive("ts.timeout", 8000, minimum=1)

TIME_MAX_MS: Final = (1 << 63) - 1
INVALID_TIMESTAMP: Final = "TSDB: invalid timestamp"
INVALID_VALUE: Final = "TSDB: invalid value"


# The encoding is far from Redis's, so that Redis rejects our payloads instead of misreading them.
@module.value_type("TSDB-TYPE", encoding=512)
class TimeSeries(Value):
    """Holds a `Series`, whose libraries are imported when the first one is created."""

    __slots__ = ("series",)

    def __init__(self, series: Series) -> None:
        self.series = series

    def to_bytes(self) -> bytes:
        from .engine.payload import serialize

        return serialize(self.series)

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        from .engine.payload import deserialize

        return cls(deserialize(data))

    def copy(self) -> Self:
        return type(self)(self.series.copy_without_links())

    def size_bytes(self) -> int:
        return self.series.size_bytes

    def linked_keys(self) -> Collection[bytes]:
        return self.series.rules if self.series.source is None else (self.series.source,)

    def rename_link(self, old: bytes, new: bytes) -> None:
        series = self.series
        if series.source is None:
            series.rules[new] = series.rules.pop(old)
        else:
            series.source = new


def require_value(key: Key[TimeSeries]) -> TimeSeries:
    if (value := key.get()) is None:
        raise CommandError("TSDB: the key does not exist")
    return value
