"""Network traffic counters, and the size of a request on the wire."""

from collections.abc import Sequence
from dataclasses import dataclass, fields

_HEADERS_BYTES = len(b"$\r\n\r\n")


@dataclass(slots=True)
class Stats:
    """The connection and traffic counters in INFO's stats section."""

    connections_received: int = 0
    connections_rejected: int = 0
    net_input_bytes: int = 0
    net_output_bytes: int = 0
    net_repl_input_bytes: int = 0
    net_repl_output_bytes: int = 0
    reads_processed: int = 0
    output_limit_disconnections: int = 0
    query_limit_disconnections: int = 0

    def reset(self) -> None:
        """Set all counters to 0."""
        for counter in fields(self):
            setattr(self, counter.name, 0)


def request_bytes(args: Sequence[bytes]) -> int:
    """Return the size of `args` encoded as a RESP array. O(arguments)."""
    sizes = [*map(len, args)]
    digits = sum(map(len, map(str, sizes)))
    return len(b"*%d\r\n" % len(args)) + digits + _HEADERS_BYTES * len(args) + sum(sizes)
