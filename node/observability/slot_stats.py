"""What the commands on each hash slot cost, for CLUSTER SLOT-STATS (Valkey: cluster_slot_stats.c).

Law: a command counts for a slot if all of its keys are there, with those of its transaction or script; nothing is
shared out among several. Only slots that were used take memory.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from heapq import nlargest

from ..dispatch.command import Command
from ..networking.client import CLIENT_SCRIPT, Client
from ..networking.traffic import request_bytes

_MULTI_BYTES = request_bytes([b"MULTI"])


@dataclass(slots=True)
class SlotCost:
    """What one slot's commands took."""

    cpu_ns: int = 0
    input_bytes: int = 0
    output_bytes: int = 0


class SlotStats:
    """`costs` by slot. An observer of commands while cluster-slot-stats-enabled is yes."""

    def __init__(self) -> None:
        self.costs: dict[int, SlotCost] = {}
        self._under_way = 0
        """How many commands have begun and not ended: a transaction or script, and one of its commands."""
        self._inner_slots: set[int] = set()
        self._inner_bytes = 0
        """Of the commands that a transaction or script has run so far."""
        self._served: Client | None = None

    def began(self, client: Client, command: Command, args: list[bytes]) -> None:
        """A parked command that runs again was sent only once."""
        self._served = client if client.blocked is not None else None
        self._under_way += 1

    def ended(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """What EXEC or a script runs counts as a part of it."""
        slots = {client.db.slot_of(args[at]) for at in command.key_positions(args)}
        sent_bytes = 0 if client is self._served or client.flags & CLIENT_SCRIPT else request_bytes(args)
        self._under_way -= 1
        if self._under_way:
            self._inner_slots |= slots
            self._inner_bytes += sent_bytes
            return
        slots |= self._inner_slots
        sent_bytes += self._inner_bytes + (_MULTI_BYTES if command.name == "exec" else 0)
        self._inner_slots, self._inner_bytes = set(), 0
        if len(slots) == 1:
            cost = self.costs.setdefault(slots.pop(), SlotCost())
            cost.cpu_ns += took_ns
            cost.input_bytes += sent_bytes
            cost.output_bytes += len(reply)

    def hottest(self, count: int) -> list[tuple[int, SlotCost]]:
        """hottest(3) -> the slots that took the most processor time. O(slots that were used)."""
        return nlargest(count, self.costs.items(), key=lambda item: item[1].cpu_ns)

    def keep(self, slots: Iterable[int]) -> None:
        """keep(slots): what others are charged with is forgotten; this node doesn't have them any more."""
        kept = set(slots)
        self.costs = {slot: cost for slot, cost in self.costs.items() if slot in kept}

    def reset(self) -> None:
        """reset(): CONFIG RESETSTAT."""
        self.costs.clear()
