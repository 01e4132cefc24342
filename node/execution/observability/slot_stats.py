"""Per-slot CPU time and network traffic, for CLUSTER SLOT-STATS (Valkey: cluster_slot_stats.c).

A command, transaction or script is counted only if all its keys are in one slot. Unused slots take no memory.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from heapq import nlargest

from ...networking.traffic import request_bytes
from ..client import CLIENT_SCRIPT, Client
from ..command import Command

_MULTI_BYTES = request_bytes([b"MULTI"])


@dataclass(slots=True)
class SlotCost:
    """The total cost of one slot's commands."""

    cpu_ns: int = 0
    input_bytes: int = 0
    output_bytes: int = 0


class SlotStats:
    """Costs by slot. Observes commands while cluster-slot-stats-enabled or CLUSTER MEASURESLOTS is on."""

    def __init__(self) -> None:
        self.costs: dict[int, SlotCost] = {}
        self._depth = 0
        """The nesting depth: 2 for a command inside a transaction or script."""
        self._inner_slots: set[int] = set()
        self._inner_bytes = 0
        """The request bytes of the nested commands so far."""
        self._resumed: Client | None = None

    def before_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Note whether this is a blocked command running again, so that its request is counted only once."""
        self._resumed = client if client.blocked is not None else None
        self._depth += 1

    def after_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """Charge a command to its slot. Nested commands count as part of their EXEC or script."""
        slots = {client.db.slot_of(args[at]) for at in command.key_positions(args)}
        sent_bytes = 0 if client is self._resumed or client.flags & CLIENT_SCRIPT else request_bytes(args)
        self._depth -= 1
        if self._depth:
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
        """Return the `count` slots with the most CPU time. O(used slots)."""
        return nlargest(count, self.costs.items(), key=lambda item: item[1].cpu_ns)

    def discard(self, slots: Iterable[int]) -> None:
        """Discard the statistics of some slots."""
        for slot in slots:
            self.costs.pop(slot, None)

    def reset(self) -> None:
        """Discard all statistics (CONFIG RESETSTAT)."""
        self.costs.clear()
