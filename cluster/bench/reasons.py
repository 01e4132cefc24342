"""Known explanations for results that miss their target. Each was measured or says that it was not."""

from __future__ import annotations

from dataclasses import dataclass

UNKNOWN = "unknown. Check the samples in the JSON file and measure again"


@dataclass(frozen=True, slots=True)
class Reason:
    """An explanation for results in `section` ("" for any) whose name and metric start with `what` and `over`."""

    section: str
    what: str
    over: str
    text: str


SOCKETS = (
    "without pipelining, most of the time is the kernel's socket work for both servers. The difference is one "
    "event-loop iteration and one Python function call"
)
BLOCKS = (
    "each push to a long list also packs its middle into compact blocks, which keeps its memory use close to Redis's"
)
SHARED = (
    "six nodes share one core and its caches, and redis-benchmark puts all keys into a few slots. A primary "
    "spends a third of its time on key lookups, mostly in cache misses"
)
FREEING = (
    "the previous test's million-entry collection is still being freed in 0.25 ms steps, whereas redis-server "
    "blocked to free it before the test"
)
CALLED = "the commands that a script calls are implemented in Python, and at -P 1 socket costs add to that"
REASONS = (
    Reason("tls", "", "", "each request makes six calls into Python's ssl module (not measured separately)"),
    Reason("scripts", "", "", CALLED),
    Reason("commands", "P=1, HSET", "p99", FREEING),
    Reason("commands", "P=1, SPOP", "p99", FREEING),
    Reason("commands", "P=16, HSET", "p99", FREEING),
    Reason("commands", "P=1,", "CPU", SOCKETS),
    Reason("commands", "P=16, LPUSH", "CPU", BLOCKS),
    Reason("commands", "P=16, RPUSH", "CPU", BLOCKS),
    Reason("commands", "P=64, LPUSH", "CPU", BLOCKS),
    Reason("commands", "P=64, RPUSH", "CPU", BLOCKS),
    Reason("commands", "", "CPU", "the command is implemented in Python"),
    Reason("expiring", "P=1,", "CPU", SOCKETS),
    Reason("expiring", "", "CPU", "the command is implemented in Python"),
    Reason("append-only", "P=1,", "CPU", SOCKETS),
    Reason("append-only", "", "CPU", "Python code writes the file once per event-loop iteration"),
    Reason("lone", "", "CPU", SOCKETS),
    Reason("clients", "P=1,", "CPU", SOCKETS),
    Reason("values", "P=1,", "CPU", SOCKETS),
    Reason("cluster", "P=1,", "CPU", SHARED),
    Reason("cluster", "", "CPU", SHARED + "; the command is implemented in Python"),
    Reason("lone", "", "p50", "a single client waits for the full CPU time of each request"),
    Reason("", "", "p99", "p99 is noisy on a shared machine: check the spread of the samples"),
    Reason("memory", "list", "", "the 512 elements at each end of a long list are objects with 33-byte headers"),
)


def reason_for(section: str, what: str, over: str) -> str:
    """Return the first matching explanation, or UNKNOWN."""
    for reason in REASONS:
        if reason.section in ("", section) and what.startswith(reason.what) and over.startswith(reason.over):
            return reason.text
    return UNKNOWN
