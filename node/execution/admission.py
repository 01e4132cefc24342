"""The order of the checks that depend on the node's state.

A component adds its check to the dispatcher only while that state lasts, so a healthy primary runs none of them.
"""

from enum import IntEnum, auto


class Admission(IntEnum):
    """The checks run in this order, which follows Redis's processCommand. The first error is the reply.

    Authentication, ACL rules and cluster redirects come before all of them.
    """

    STATUS_REPLIES = auto()  # Rejects nothing: finds the replies that need not wait for a commit.
    MAXMEMORY = auto()  # OOM
    INJECTED_OOM = auto()  # OOM, from a test's fault
    INJECTED_ERROR = auto()  # The error that a test has chosen
    SNAPSHOT_ERROR = auto()  # MISCONF
    AOF_ERROR = auto()  # MISCONF
    AOF_REBUILD = auto()  # TRYAGAIN
    MIN_REPLICAS = auto()  # NOREPLICAS
    MIN_SYNC_REPLICAS = auto()  # NOREPLICAS
    REPLICA_LIBRARIES = auto()  # ERR
    UNSHARDED_DATABASES = auto()  # TRYAGAIN
    READ_ONLY = auto()  # READONLY
    STALE_REPLICA = auto()  # MASTERDOWN
    RESTART_GUARD = auto()  # MASTERDOWN, or BEHIND for PING
    LOADING = auto()  # LOADING
    ASYNC_LOADING = auto()  # LOADING
    SYNC_HALTED = auto()  # CLUSTERDOWN
    FENCE = auto()  # CLUSTERDOWN
    BUSY_SCRIPT = auto()  # BUSY
    PAUSE = auto()  # Postpones the command, for a pause or an injected delay.


WRITE_ERRORS = {
    Admission.INJECTED_OOM: "OOM",
    Admission.SNAPSHOT_ERROR: "MISCONF",
    Admission.AOF_ERROR: "MISCONF",
    Admission.MIN_REPLICAS: "NOREPLICAS",
    Admission.MIN_SYNC_REPLICAS: "NOREPLICAS",
    Admission.RESTART_GUARD: "MASTERDOWN",
    Admission.SYNC_HALTED: "CLUSTERDOWN",
}
"""The checks that reject a primary's writes until something is repaired, with their error codes."""
