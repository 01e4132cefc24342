"""Check the frames that are not replies: Pub/Sub messages and invalidations, which may arrive late."""

import re
from collections import Counter, defaultdict, deque

from .wire import Frame

FLUSH = None
"""The key of an invalidation that covers all keys."""
_KINDS = (b"message", b"pmessage", b"smessage", b"invalidate", b"tracking-redir-broken")


def is_monitor_line(frame: Frame) -> bool:
    return frame.kind == "+" and re.match(rb"\d+\.\d+ \[", frame.value) is not None


def is_push(frame: Frame) -> bool:
    return frame.kind in "*>" and bool(frame.value) and frame.value[0].value in _KINDS


def _invalidated_keys(frame: Frame) -> set[bytes | None]:
    payload = frame.value[-1]
    if payload.kind == "_" or payload.value is None:
        return {FLUSH}
    return {key.value for key in payload.value} if payload.kind == "*" else set()


def _stream(frame: Frame) -> tuple[Frame, ...]:
    """Identify the messages that must stay in order: those of a channel, unless it has events of several nodes."""
    return frame.value if frame.value[-2].value.startswith((b"__keyevent", b"__subkeyevent")) else frame.value[:-1]


class Pushes:
    """The pushes that the oracle has sent to one client and the gateway still owes."""

    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts
        self._messages: dict[tuple[Frame, ...], deque[Frame]] = defaultdict(deque)
        self._owed_keys: set[bytes | None] = set()
        # Servers batch broadcasts by event-loop iteration, so the number of invalidations per key is arbitrary.
        self._allowed_keys: set[bytes | None] = set()
        self._early_keys: set[bytes | None] = set()
        self.read_databases: set[int] = set()
        self.cached: set[tuple[int, bytes]] = set()
        """Database and name of the keys that were read with tracking directed at this client."""

    def owed(self) -> list[object]:
        return [*self._owed_keys, *(queue[0] for queue in self._messages.values() if queue)]

    def expect(self, frame: Frame, database: int, is_topology_stable: bool) -> None:
        """Record a push from the oracle, caused by a command in `database`."""
        keys = _invalidated_keys(frame)
        if not keys and frame.value[-1].kind != ":":
            self._messages[_stream(frame)].append(frame)
        self._allowed_keys |= keys
        if not is_topology_stable or database not in self.read_databases:
            keys.discard(FLUSH)  # Only the nodes that the client has used report a flush.
        # Tracking ignores databases, so a server also invalidates unchanged keys that have the same name.
        namesakes = {key for other, key in self.cached if other != database}
        self._owed_keys |= keys - self._early_keys - namesakes
        self._early_keys -= keys

    def check(self, frame: Frame, has_topology_changed: bool) -> None:
        """Match a push from the gateway."""
        keys = _invalidated_keys(frame)
        self._counts["invalidations" if keys else "messages"] += 1
        if not keys and frame.value[-1].kind != ":":
            queue = self._messages[_stream(frame)]
            expected = queue.popleft() if queue else "no push"
            assert frame == expected, f"Expected {expected}, got {frame}"
        elif has_topology_changed:
            self._counts["allowed: Topology changes"] += not keys <= self._allowed_keys
            self._early_keys |= {key for _, key in self.cached} if FLUSH in keys else keys - self._owed_keys
            if FLUSH in keys:
                self._owed_keys.clear()
        else:
            assert keys <= self._allowed_keys or FLUSH in self._allowed_keys, f"Unexpected invalidation {frame}"
        self._owed_keys -= keys
