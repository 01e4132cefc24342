"""The most recent cluster events that this node has seen, for CLUSTER EVENTS. They are kept in memory only."""

from collections import deque
from itertools import takewhile
from typing import NamedTuple

from ..host.system import HOST

EVENTS_MAX = 1024
TEXT_MAX = 512
"""An event's text is cut to this many characters."""


class Event(NamedTuple):
    """One event. IDs count from 1 in each process.

    `kind` is notice, warning or failover. The text of a failover has the format of `cluster_last_failover`.
    """

    id: int
    unix_us: int
    kind: str
    text: str


class EventLog:
    """A log that drops its oldest event when it is full."""

    def __init__(self) -> None:
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)

    def add(self, kind: str, text: str) -> None:
        last_id = self._events[-1].id if self._events else 0
        self._events.append(Event(last_id + 1, HOST.unix_ns() // 1000, kind, text[:TEXT_MAX]))

    def after(self, event_id: int) -> list[Event]:
        """Return the events with a higher ID, oldest first. O(events returned)."""
        return [*takewhile(lambda event: event.id > event_id, reversed(self._events))][::-1]
