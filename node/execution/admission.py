"""The checks that depend on the node's state, and their order.

A component adds its check only while that state lasts, so a healthy primary runs none of them.
"""

from collections.abc import Callable
from enum import IntEnum, auto

from ..protocol.errors import CommandError
from .client import Client
from .command import Command

AdmissionCheck = Callable[[Client, Command, list[bytes]], CommandError | None]
"""Returns an error to reject a command, or None."""


class Admission(IntEnum):
    """The checks run in this order, which follows Redis's processCommand. The first error is the reply.

    Authentication, ACL rules and cluster redirects come before all of them.
    """

    STATUS_REPLIES = auto()  # Rejects nothing: finds the replies that need not wait for a commit.
    FLUSH = auto()  # Rejects nothing: takes the snapshot of an earlier FLUSHALL.
    MAXMEMORY = auto()  # OOM
    INJECTED_OOM = auto()  # OOM, from a test's fault
    INJECTED_ERROR = auto()  # The error that a test has chosen
    SNAPSHOT_ERROR = auto()  # MISCONF
    AOF_ERROR = auto()  # MISCONF
    AOF_REBUILD = auto()  # TRYAGAIN
    MIN_REPLICAS = auto()  # NOREPLICAS
    MIN_SYNC_REPLICAS = auto()  # NOREPLICAS
    REPLICA_LIBRARIES = auto()  # ERR
    READ_ONLY = auto()  # READONLY
    STALE_REPLICA = auto()  # MASTERDOWN
    DAMAGED = auto()  # MASTERDOWN
    BEHIND = auto()  # MASTERDOWN, or BEHIND for PING
    LOADING = auto()  # LOADING
    ASYNC_LOADING = auto()  # LOADING
    SYNC_HALTED = auto()  # CLUSTERDOWN
    FENCE = auto()  # CLUSTERDOWN
    CATALOG = auto()  # CLUSTERDOWN
    BUSY_SCRIPT = auto()  # BUSY
    PAUSE = auto()  # Postpones the command.


WRITE_ERRORS = {
    Admission.INJECTED_OOM: "OOM",
    Admission.SNAPSHOT_ERROR: "MISCONF",
    Admission.AOF_ERROR: "MISCONF",
    Admission.MIN_REPLICAS: "NOREPLICAS",
    Admission.MIN_SYNC_REPLICAS: "NOREPLICAS",
    Admission.DAMAGED: "MASTERDOWN",
    Admission.BEHIND: "MASTERDOWN",
    Admission.SYNC_HALTED: "CLUSTERDOWN",
}
"""The checks that reject a primary's writes until something is repaired, with their error codes."""

# 1. MULTI or WATCH is rejected. 2. The node recovers. 3. The commands pipelined behind it run unprotected.
_TRANSACTION_CONTROL = frozenset({"watch", "multi", "discard"})


class AdmissionChecks:
    """The checks that apply now. `mask` combines their bits, and is normally 0."""

    __slots__ = ("_checks", "mask")

    def __init__(self) -> None:
        self._checks: dict[Admission, tuple[int, AdmissionCheck]] = {}
        self.mask = 0

    def add(self, step: Admission, bits: int, check: AdmissionCheck) -> None:
        """Call `check` before each command whose `check_mask` has one of `bits`, until the check is removed."""
        self._replace(self._checks | {step: (bits, check)})

    def remove(self, step: Admission) -> None:
        """Remove a check, if it exists."""
        if step in self._checks:
            self._replace({each: entry for each, entry in self._checks.items() if each is not step})

    def toggle(self, step: Admission, bits: int, check: AdmissionCheck, *, on: bool) -> None:
        """Add or remove a check."""
        if on:
            self.add(step, bits, check)
        else:
            self.remove(step)

    def has(self, step: Admission) -> bool:
        return step in self._checks

    def find_error(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """Return the first check's error, or None. For EXEC, this covers the queued commands."""
        wanted = [(command, args)]
        if command.name == "exec" and client.transaction is not None and not client.transaction.aborted:
            wanted += client.queued_commands()
        for step, (bits, check) in self._checks.items():
            if command.name in _TRANSACTION_CONTROL and step is not Admission.INJECTED_ERROR:
                continue
            for each, each_args in wanted:
                if each.check_mask & bits and (error := check(client, each, each_args)) is not None:
                    return error
        return None

    def _replace(self, checks: dict[Admission, tuple[int, AdmissionCheck]]) -> None:
        self._checks = dict(sorted(checks.items()))  # Never changed in place, because a check may remove itself.
        self.mask = 0
        for bits, _ in self._checks.values():
            self.mask |= bits
