"""Recognize the exceptions with which a Redis client reports a fault, without importing any client.

The patterns match the names of an exception's classes, or its text where clients have no class for it.
"""

import re

from ..faults.kinds import FAULTS

_CLIENT_MODULE = re.compile(r"(aioredis|coredis|glide\w*|pyredis_cluster\.client|redis|trio|valkey)(\.|$)")
_LOST_OR_LATE = (
    "(Connection|Timeout|Closing|BrokenResource|Unavailable|Cluster|SlotNotCovered|TryAgain|Watch)Error"
    "|Cluster cannot be connected|LockNotOwnedError|Unable to acquire lock"
)
"""A lock whose command was resent competes with itself."""
_MISTAKES = re.compile(
    "(Authentication|MaxConnections|PoolExhausted)Error|Too many connections|No connection available"
)
"""These are connection errors too, but come from a wrong login or a leaked connection."""
_SLOW_FAULTS = {"unreachable", "silence", "lossy-failover"} | {
    name for name, fault in FAULTS.items() if fault.group in ("timing", "topology")
}
"""Only these explain an application's own timeout. Under the others, that is how a deadlock shows."""
_NO_SCRIPT = "NoScriptError|NOSCRIPT"
_WRONG_NODE = (
    f"{_NO_SCRIPT}|(Ask|ClusterDown|ExecAbort|MasterDown|Moved|ReadOnly)Error"
    "|ASK|CLUSTERDOWN|EXECABORT|LOADING|MASTERDOWN|MOVED|NOREPLICAS|READONLY|TRYAGAIN|UNBLOCKED"
    "|replica instances|read.?only replica|non local key|cluster is down|slot migration"
)
_REJECTIONS = {
    "flush-scripts": _NO_SCRIPT,
    "out-of-memory": "OutOfMemoryError|OOM|ExecAbortError|EXECABORT",
    "lossy-failover": _WRONG_NODE,
    **{name: _WRONG_NODE for name, fault in FAULTS.items() if fault.group == "topology"},
}


def is_fault_error(error: BaseException, fault: str, extra: tuple[type[BaseException], ...]) -> bool:
    """Return whether an exception, or each one of a group, is how a client may report a fault, or is an `extra`."""
    if isinstance(error, (ConnectionError, *extra)):
        return True
    if type(error) is TimeoutError or type(error).__name__ == "TooSlowError":
        return fault in _SLOW_FAULTS
    if isinstance(error, BaseExceptionGroup):
        return all(is_fault_error(each, fault, extra) for each in error.exceptions)
    names = [cls.__name__ for cls in type(error).__mro__ if _CLIENT_MODULE.match(cls.__module__)]
    if not names or _MISTAKES.search(text := " ".join([*names, str(error)])):
        return False
    return any(re.search(rf"\b({pattern})\b", text) for pattern in (_LOST_OR_LATE, _REJECTIONS.get(fault)) if pattern)
