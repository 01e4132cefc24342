"""Pause writes for a moment, so that several nodes can take their snapshots at the same point."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from ..admin.connections import in_parallel
from ..admin.topology import Member, parse_info, read_member
from ..errors import OperatorError

_POLL_S = 0.002


@contextmanager
def writes_paused(primaries: Sequence[Member], pause_ms: int) -> Iterator[float]:
    """Pause writes on the primaries. Yield the monotonic time at which the first pause expires."""
    # CLIENT UNPAUSE would also end an operator's pause, whether that began before this one or during it.
    were_paused = in_parallel(_read_pause_ms, primaries)
    not_paused = [primary for primary, was_paused in zip(primaries, were_paused, strict=True) if not was_paused]
    deadline = time.monotonic() + pause_ms / 1000
    try:
        in_parallel(lambda primary: primary.connection.call("CLIENT", "PAUSE", pause_ms, "WRITE"), primaries)
        yield deadline
    finally:
        with suppress(OperatorError):
            in_parallel(lambda primary: _end_own_pause(primary, pause_ms), not_paused)


def _end_own_pause(primary: Member, pause_ms: int) -> None:
    if _read_pause_ms(primary) <= pause_ms:
        primary.connection.call("CLIENT", "UNPAUSE")


def _read_pause_ms(primary: Member) -> int:
    """Return how much longer CLIENT PAUSE lasts on a node. Redis does not report that, so there it is 0."""
    info = parse_info(primary.connection.call("INFO", "clients").decode())
    return int(info["paused_timeout_milliseconds"]) if info.get("paused_reason") == "client_pause" else 0


def wait_for_replica(primary: Member, replica: Member, deadline: float) -> bool:
    """Wait until a replica reaches its primary's present offset. Return False at the deadline."""
    wanted = read_member(primary.connection).replication_offset
    while read_member(replica.connection).replication_offset < wanted:
        if time.monotonic() > deadline:
            return False
        time.sleep(_POLL_S)
    return True
