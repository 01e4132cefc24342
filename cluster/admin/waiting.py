"""Poll a cluster until it reaches a state. Conditions return a description of what is wrong, or None."""

import time
from collections.abc import Callable, Mapping, Sequence

from ..errors import ClusterUnready, NodeUnreachable, OperatorError
from .catalog import read_status
from .connections import AdminConnection, in_parallel
from .topology import Member, read_member

READY_TIMEOUT_S = 60.0
_POLL_FIRST_S = 0.02
_POLL_MAX_S = 0.25
_POLL_SLOW_MAX_S = 1.0
_POLL_GROWTH = 1.3


def wait_for(check: Callable[[], str | None], timeout_s: float) -> None:
    """Poll until `check` returns None. On timeout, raise ClusterUnready with its last message."""
    deadline = time.monotonic() + timeout_s
    poll_s = _POLL_FIRST_S
    while True:
        started = time.monotonic()
        if (problem := check()) is None:
            return
        if time.monotonic() >= deadline:
            raise ClusterUnready(f"timed out after {timeout_s:.0f} s: {problem}")
        # Reading a large cluster takes CPU time that its nodes may need in order to get ready.
        time.sleep(max(poll_s, min(time.monotonic() - started, _POLL_SLOW_MAX_S)))
        poll_s = min(poll_s * _POLL_GROWTH, _POLL_MAX_S)


def wait_until_members(
    connections: Sequence[AdminConnection],
    check: Callable[[list[Member]], str | None],
    timeout_s: float = READY_TIMEOUT_S,
) -> list[Member]:
    """Read the nodes repeatedly until `check` accepts them, and return them."""
    members: list[Member] = []

    def read_and_check() -> str | None:
        try:
            members[:] = in_parallel(read_member, connections)
        except OperatorError as error:
            return str(error)
        return check(members)

    wait_for(read_and_check, timeout_s)
    return members


def wait_for_catalog(connections: Sequence[AdminConnection], version: int) -> None:
    """Wait until nodes have a version of the catalog. Raise OperatorError if one cannot get it or apply it."""

    def describe_lag() -> str | None:
        try:
            statuses = in_parallel(read_status, connections)
        except NodeUnreachable as error:  # The catalog's users may have replaced the login of a connection.
            return str(error)
        for connection, status in zip(connections, statuses, strict=True):
            if problems := status.list_problems(version):
                message = f"{connection.address} {', and '.join(problems)}"
                if status.version >= version:
                    raise OperatorError(message)
                return message
        return None

    wait_for(describe_lag, READY_TIMEOUT_S)


def describe_unjoined(members: Sequence[Member]) -> str | None:
    """Describe a node that does not know all the others yet, or return None."""
    ids = {member.node_id for member in members}
    for member in members:
        known = {view.node_id for view in member.views.values() if "handshake" not in view.flags}
        if unknown := ids - known:
            return f"{member.address} does not know {len(unknown)} of the nodes yet"
    return None


def describe_unready(members: Sequence[Member]) -> str | None:
    """Describe why the cluster is not ready, or return None.

    It is ready when all nodes vote, report cluster_state:ok and agree on the slot map, and every replica is in sync.
    In sync mode, every primary must also be its shard's leader, and have all of its replicas in the in-sync set.
    """
    for member in members:
        if not member.state_ok:
            return f"{member.address} reports cluster_state:{member.cluster_info.get('cluster_state', 'unknown')}"
        if not member.myself.is_voter:
            return f"{member.address} cannot vote yet, because too few nodes know it"
    if len({member.is_sync for member in members}) > 1:
        return "the nodes disagree on cluster-durability"
    by_id = {member.node_id: member for member in members}
    unsynced = filter(None, (describe_unsynced(member, by_id) for member in members))
    return describe_disagreement(members) or next(unsynced, None)


def describe_unsynced(member: Member, by_id: Mapping[str, Member]) -> str | None:
    """Describe why a node neither leads its shard nor is in sync with its primary, or return None."""
    if not member.link_up:
        return f"replica {member.address} is not in sync with its primary"
    if member.lacks_leadership:
        return f"{member.address} is not the leader of its shard yet"
    if member.is_sync and member.myself.primary_id is not None:
        # A replica learns of a set when it is proposed, but the leader reports it only once it has been chosen.
        leader = by_id.get(member.myself.primary_id, member)
        if member.sync_state != "in_sync" or member.node_id not in leader.sync_members:
            return f"replica {member.address} is not in its shard's in-sync set"
    return None


def describe_disagreement(members: Sequence[Member]) -> str | None:
    """Return a message if the nodes disagree on the slot map, otherwise None."""
    if len({member.slot_map for member in members}) > 1:
        return "the nodes disagree on the slot map"
    return None
