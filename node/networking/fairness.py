"""Limits that no visitor of an HTTP port can exhaust for the others.

Whatever counts toward a limit has an `Owner`. At the limit, the owner that has the most loses its oldest item, so a
newcomer is never turned away because of what others hold. The limits are small, and operations are linear in them.
"""

import ipaddress
from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager

import trio

Owner = tuple[Hashable, ...]
"""Nested groups from the widest to the narrowest, such as a network and an address. Wider groups are compared first."""


WAITING_MAX = 64
WAIT_TIMEOUT_S = 20.0
_TASKS_REMEMBERED = 256


def owner_of_address(host: str) -> Owner:
    """Return the network and the host of an IP address: its /24 and itself, or its /48 and /64 for IPv6."""
    address = ipaddress.ip_address(host)
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is None:
        return address.packed[:6], address.packed[:8]
    return address.packed[-4:-1], address.packed[-4:]


def _groups(owner: Owner) -> list[Owner]:
    """Return the groups that an owner is in, starting with the group of all owners."""
    return [owner[:length] for length in range(len(owner) + 1)]


class FairSet[Item: Hashable]:
    """A bounded set. `owners` has its items, oldest first."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self.owners: dict[Item, Owner] = {}

    def add(self, item: Item, owner: Owner) -> Item | None:
        """Add an item, and return the one that was evicted for it, if any."""
        self.owners[item] = owner
        if len(self.owners) <= self._capacity:
            return None
        candidates = list(self.owners)
        for level in range(len(owner)):
            by_group = defaultdict(list)
            for each in candidates:
                by_group[self.owners[each][level]].append(each)
            candidates = max(by_group.values(), key=len)
        self.discard(candidates[0])
        return candidates[0]

    def discard(self, item: Item) -> None:
        self.owners.pop(item, None)


class OverloadedError(Exception):
    """A task was evicted from the queue of a `FairLimiter`, or has waited for WAIT_TIMEOUT_S."""


class FairLimiter:
    """Limits concurrent tasks. Of those that wait, the one whose owner has lately used the least time is next.

    Args:
        limits: The most tasks in all, then in each of the widest groups, and so on.
    """

    def __init__(self, *limits: int) -> None:
        self._limits = limits
        self._waiting: FairSet[trio.Event] = FairSet(WAITING_MAX)
        self._running: dict[trio.Event, tuple[Owner, float]] = {}  # with the start time
        self._finished: deque[tuple[Owner, float]] = deque(maxlen=_TASKS_REMEMBERED)  # with the duration

    @asynccontextmanager
    async def admit(self, owner: Owner) -> AsyncIterator[None]:
        """Wait until the block may run, or raise OverloadedError."""
        ticket = trio.Event()
        if (evicted := self._waiting.add(ticket, owner)) is not None:
            evicted.set()
        try:
            self._admit_next()
            with trio.move_on_after(WAIT_TIMEOUT_S):
                await ticket.wait()
            if ticket not in self._running:
                raise OverloadedError
            yield
        finally:
            self._waiting.discard(ticket)
            if ticket in self._running:
                _, started_s = self._running.pop(ticket)
                self._finished.append((owner, trio.current_time() - started_s))
                self._admit_next()

    def _admit_next(self) -> None:
        running = Counter(group for owner, _ in self._running.values() for group in _groups(owner))
        waiting = self._waiting.owners
        eligible = [
            ticket
            for ticket, owner in waiting.items()
            if all(running[group] < limit for group, limit in zip(_groups(owner), self._limits, strict=False))
        ]
        if eligible:
            used_s = self._time_used_s()
            ticket = min(eligible, key=lambda each: [used_s[group] for group in _groups(waiting[each])])
            self._running[ticket] = waiting.pop(ticket), trio.current_time()
            ticket.set()

    def _time_used_s(self) -> dict[Owner, float]:
        used_s: dict[Owner, float] = defaultdict(float)
        running = [(owner, trio.current_time() - started_s) for owner, started_s in self._running.values()]
        for owner, duration_s in (*self._finished, *running):
            for group in _groups(owner):
                used_s[group] += duration_s
        return used_s
