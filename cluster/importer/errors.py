"""The importer's errors, and which failures it retries."""

from ..errors import ClusterUnready, NodeRefused, NodeUnreachable, OperatorError

_TRANSIENT_CODES = frozenset({
    "ASK", "BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MOVED", "NOMASTERLINK", "NOREPLICAS", "READONLY",
    "TRYAGAIN", "UNBLOCKED",
})  # fmt: skip


class PsyncForbidden(OperatorError):
    """The source does not let this user replicate it."""


class CopyNeeded(OperatorError):
    """The source did something that cannot be replayed, but that a new snapshot includes."""


def is_transient(error: OperatorError) -> bool:
    """Return whether a failover, a restart or a resharding can cause the error."""
    if isinstance(error, NodeRefused):
        return error.code in _TRANSIENT_CODES
    return isinstance(error, NodeUnreachable | ClusterUnready)
