"""The modes of a node that several layers depend on."""

from dataclasses import dataclass


@dataclass(slots=True)
class NodeState:
    """Plain flags. One component sets each of them, and any may read it."""

    is_replica: bool = False
    is_synchronous: bool = False
    """Whether the cluster has `cluster-durability sync`."""
    is_loading: bool = False
    is_damaged: bool = False
    """Whether the data files could not be loaded. Until they are set aside, nothing is served or saved."""
    is_shutting_down: bool = False
    """Whether a shutdown has begun. It may still fail or be aborted."""
    is_stopping: bool = False
    shares_memory: bool = False
    """Whether a forked child is running, so that writing to a page copies it."""

    # DEBUG PAUSE-CRON, SET-SKIP-CHECKSUM-VALIDATION and SET-DISABLE-DENY-SCRIPTS change these.
    is_cron_paused: bool = False
    verifies_checksums: bool = True
    allows_noscript: bool = False
    cron_slowdown: int = 1
    """The factor by which the intervals of periodic work are stretched, because there is nothing to do."""
