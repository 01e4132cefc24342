"""The critical sections around the cluster core. A node that went on after a bug could act on half of a decision."""

from pyredis_cluster.gossip.model.errors import ClusterError, Dropped

from ..host.internal_errors import CriticalSection
from ..protocol.errors import CommandError

CORE_SECTION = CriticalSection("the cluster state")
CORE_INPUT = CriticalSection("the cluster state", ClusterError, CommandError, Dropped)
"""For an input that the core may reject."""
