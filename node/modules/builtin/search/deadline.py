"""The time limit of a query."""

from collections.abc import Iterable, Iterator

from pyredis_cluster.node.modules.api import CommandError, monotonic


class Deadline:
    """The time by which one uninterrupted piece of work must end."""

    __slots__ = ("_end",)

    def __init__(self, timeout_ms: float) -> None:
        self._end = monotonic() + timeout_ms / 1000

    def has_passed(self) -> bool:
        return monotonic() > self._end

    def check(self) -> None:
        """Raise CommandError if the time is up."""
        if monotonic() > self._end:
            raise CommandError("Timeout limit was reached")

    def watch[T](self, items: Iterable[T]) -> Iterator[T]:
        """Yield the items, and check the time before each."""
        for item in items:
            self.check()
            yield item
