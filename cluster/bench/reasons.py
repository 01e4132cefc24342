"""Known explanations for results that miss their target. Each was measured or says that it was not."""

from __future__ import annotations

from dataclasses import dataclass

UNKNOWN = "no reason is known: look at the samples in the JSON file, and measure again"


@dataclass(frozen=True, slots=True)
class Reason:
    """An explanation for results in `section` ("" for any) whose name and metric start with `what` and `over`."""

    section: str
    what: str
    over: str
    text: str


SOCKETS = (
    "without pipelining nearly all of it is the kernel's work on the sockets, for both (with 16 requests in one go it "
    "is a small part of that); what is left over is a round of the reactor and the call of a Python function"
)
BLOCKS = (
    "a list that grows long puts its inside into compact blocks, which is part of each push; that is why it takes "
    "about as much memory as Redis's"
)
SHARED = (
    "six nodes share a core and its caches, and redis-benchmark puts all keys of a cluster into a few slots: a profile "
    "of a primary shows a third of its time in looking up keys, most of which waits for memory"
)
FREEING = (
    "what the test before it left, a set or hash of a million entries, is still being freed beside it, in steps of a "
    "quarter of a millisecond: redis-server stood still for that before"
)
CALLED = "the functions of the commands that a script calls are Python, and at -P 1 the kernel's work comes on top"
REASONS = (
    Reason("tls", "", "", "each request passes Python's ssl in six calls; what that takes was not measured apart"),
    Reason("scripts", "", "", CALLED),
    Reason("commands", "P=1, HSET", "p99", FREEING),
    Reason("commands", "P=1, SPOP", "p99", FREEING),
    Reason("commands", "P=16, HSET", "p99", FREEING),
    Reason("commands", "P=1,", "CPU", SOCKETS),
    Reason("commands", "P=16, LPUSH", "CPU", BLOCKS),
    Reason("commands", "P=16, RPUSH", "CPU", BLOCKS),
    Reason("commands", "P=64, LPUSH", "CPU", BLOCKS),
    Reason("commands", "P=64, RPUSH", "CPU", BLOCKS),
    Reason("commands", "", "CPU", "the command's function is Python"),
    Reason("expiring", "P=1,", "CPU", SOCKETS),
    Reason("expiring", "", "CPU", "the command's function is Python"),
    Reason("append-only", "P=1,", "CPU", SOCKETS),
    Reason("append-only", "", "CPU", "the file is written once a round of the reactor, by Python"),
    Reason("lone", "", "CPU", SOCKETS),
    Reason("clients", "P=1,", "CPU", SOCKETS),
    Reason("values", "P=1,", "CPU", SOCKETS),
    Reason("cluster", "P=1,", "CPU", SHARED),
    Reason("cluster", "", "CPU", SHARED + "; the command's function is Python"),
    Reason("lone", "", "p50", "it is the CPU time of one request, which nothing hides from a lone client"),
    Reason("", "", "p99", "on a machine that others use too a p99 is theirs as much: see how far the samples spread"),
    Reason("memory", "list", "", "the 512 elements at each end of a long list are objects, with 33 bytes of header"),
)


def reason_for(section: str, what: str, over: str) -> str:
    """Return the first matching explanation, or UNKNOWN."""
    for reason in REASONS:
        if reason.section in ("", section) and what.startswith(reason.what) and over.startswith(reason.over):
            return reason.text
    return UNKNOWN
