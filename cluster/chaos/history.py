"""The record of a run: client operations, faults and snapshots of the data, and their JSON-lines format.

All times are seconds since the start of the run, on one monotonic clock.
"""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, fields
from enum import StrEnum
from pathlib import Path
from typing import Any

from ..errors import OperatorError


class Outcome(StrEnum):
    """What a client knows about an operation."""

    OK = "ok"
    FAILED = "failed"
    """It certainly had no effect."""
    UNKNOWN = "unknown"
    """It may have taken effect, or may still do so at any later time."""


@dataclass(frozen=True, slots=True)
class Operation:
    """One request of a client, and its outcome.

    Attributes:
        id: Unique, and ascending within a pipeline.
        model: The name of the key's sequential model, or "" if the result is not checked.
        pipeline: Shared by the operations that a client sent together. Those on one key must run in order.
        node: The port of the node that ran it, if the client knows.
        durable: Whether an acknowledgement must hold even inside a loss window.
    """

    id: int
    client: str
    model: str
    key: str
    function: str
    args: tuple[Any, ...]
    start_s: float
    end_s: float
    outcome: Outcome
    result: Any = None
    error: str = ""
    pipeline: int | None = None
    node: int | None = None
    durable: bool = False


@dataclass(frozen=True, slots=True)
class FaultEvent:
    """One fault, from its injection until it was undone. `error` says why it could not be carried out in full."""

    name: str
    detail: str
    lossless: bool
    start_s: float
    end_s: float
    error: str = ""


@dataclass(frozen=True, slots=True)
class LossWindow:
    """The time during which asynchronous replication may lose what one primary acknowledged.

    Everything acknowledged before `start_s` was seen on all of the shard's replicas. After `end_s` the primary could
    no longer acknowledge anything that its successor lacks.
    """

    cause: str
    node: int
    slots: tuple[tuple[int, int], ...]
    start_s: float
    end_s: float

    def covers(self, operation: Operation, slot: int) -> bool:
        """Return whether the operation may have run on a part of the history that was then discarded."""
        return (
            not operation.durable
            and operation.node in (None, self.node)
            and operation.end_s >= self.start_s
            and operation.start_s <= self.end_s
            and any(first <= slot <= last for first, last in self.slots)
        )


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A fingerprint of each key on one copy of a shard. Snapshots with the same `group` must be equal."""

    group: str
    copy: str
    at_s: float
    keys: dict[str, str]


@dataclass(frozen=True, slots=True)
class Incident:
    """Something that the test driver observed itself, such as a node that crashed."""

    kind: str
    detail: str
    at_s: float
    is_violation: bool = True


Event = Operation | FaultEvent | LossWindow | Snapshot | Incident

_EVENT_TYPES: dict[str, type[Event]] = {
    "operation": Operation,
    "fault": FaultEvent,
    "loss-window": LossWindow,
    "snapshot": Snapshot,
    "incident": Incident,
}
_TYPE_NAMES = {kind: name for name, kind in _EVENT_TYPES.items()}


@dataclass(slots=True)
class History:
    """The events of a run, in the order in which they ended. Any thread may add to it."""

    events: list[Event] = field(default_factory=list)
    origin_s: float = field(default_factory=time.monotonic, compare=False)

    def now(self) -> float:
        """Return the current time on the history's clock."""
        return round(time.monotonic() - self.origin_s, 6)

    def add(self, event: Event) -> None:
        self.events.append(event)

    def select[E: Event](self, kind: type[E]) -> Iterator[E]:
        """Iterate over the events of one type."""
        return (event for event in self.events if isinstance(event, kind))

    def write(self, path: Path) -> None:
        """Write one JSON object per event."""
        with path.open("w") as file:
            for event in self.events:
                record = {each.name: getattr(event, each.name) for each in fields(event)}
                file.write(json.dumps({"type": _TYPE_NAMES[type(event)], **record}, separators=(",", ":")) + "\n")

    @classmethod
    def read(cls, path: Path) -> History:
        """Load a file made by `write`.

        Raises:
            OperatorError: If a line is not an event.
        """
        history = cls()
        with path.open(errors="replace") as file:
            for number, line in enumerate(file, start=1):
                try:
                    history.add(_parse_event(json.loads(line)))
                except (ValueError, KeyError, TypeError, AttributeError) as error:
                    raise OperatorError(f"{path}, line {number}, is not a history event: {error!r}") from error
        return history


def _parse_event(record: dict[str, Any]) -> Event:
    kind = _EVENT_TYPES[record.pop("type")]
    values = {name: _freeze(value) for name, value in record.items()}
    if kind is Operation:
        values["outcome"] = Outcome(values["outcome"])
    return kind(**values)


def _freeze(value: Any) -> Any:
    return tuple(map(_freeze, value)) if isinstance(value, list) else value
