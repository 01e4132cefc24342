"""Read the listed nodes and the other members, and sum them up as a `ClusterState`."""

import re
import socket
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial

from .._util.closeable import Closeable
from ..admin.catalog import CatalogStatus, read_catalog, read_status
from ..admin.connections import Access, AdminConnection, in_parallel
from ..admin.evictions import list_promotion_losses
from ..admin.membership import describe_occupied
from ..admin.plan import Address
from ..admin.recovery import describe_outages
from ..admin.topology import Member, NodeView, Topology, UnreachableNode, on_each, read_member
from ..admin.waiting import describe_disagreement, describe_unsynced
from ..errors import NodeRefused, OperatorError
from .spec import ClusterSpec
from .state import ClusterState, Node

_CLIENT_NAME = "pyredis-apply"


class Observation(Closeable):
    """One reading of a cluster, with the connections over which a step acts on it.

    Args:
        spec: Gives the listed nodes, and the name of the cluster.
        logins: What to try on each node, in order. A new node does not have the cluster's password yet.
        seeds: Where else members may be, in case that none is listed.

    Attributes:
        nodes: All that have answered, by ID.
        topology: The members. Those that are cut off from the majority count as unreachable.
        reference: The node whose list of members counts, or None if no node has answered.
        strangers: Describes each listed node that belongs to another cluster than `reference`. They count as silent.
    """

    def __init__(self, spec: ClusterSpec, logins: Sequence[Access], seeds: Sequence[Address] = ()) -> None:
        self.user = logins[0].username
        self._listed = spec.nodes
        self._name = spec.name
        self._logins = logins
        self._answers: dict[Address, Member] = {}
        self._errors: dict[Address, str] = {}
        self.nodes: dict[str, Member] = {}
        self.topology = Topology()
        self.reference: Member | None = None
        self.strangers: list[str] = []
        self._read(spec.nodes)
        if not any(describe_occupied(node) and self._has_name(node) for node in self.nodes.values()):
            self._read(seeds)
        if self.nodes:
            cluster_id = (first := self._choose_reference()).cluster_id
            self._read(_list_addresses(first.views, self.nodes))
            self._ignore_other_clusters(cluster_id)
            self.reference = self._choose_reference()
            self._find_members(self.reference.views)
            self._ignore_former_primaries()

    def close(self) -> None:
        for member in self._answers.values():
            member.connection.close()

    @property
    def is_anonymous(self) -> bool:
        """Whether the cluster does not have `user` yet, and has let this run in without a login."""
        return all(each.connection.access.username != self.user for each in self.topology.members.values())

    def fence_other_runs(self) -> None:
        """Close the connections of all other runs, so that they must read the desired state again."""

        # 1. A run decides to remove X, and freezes. 2. A new file makes X the only replica. 3. The first run resumes.
        def fence(node: Member) -> None:
            clients = node.connection.call("CLIENT", "LIST", "TYPE", "normal").decode(errors="replace")
            for client_id in re.findall(rf"^id=(\d+) .*? name={_CLIENT_NAME} ", clients, re.MULTILINE):
                node.connection.call("CLIENT", "KILL", "ID", client_id, "SKIPME", "yes")

        on_each(fence, [*self.topology.members.values()])

    def _has_name(self, node: Member) -> bool:
        return self._name in ("", node.cluster_name)

    def _ignore_other_clusters(self, cluster_id: str) -> None:
        for node in [each for each in self.nodes.values() if each.is_outside(cluster_id)]:
            del self.nodes[node.node_id]
            label = f"{node.cluster_name or 'unnamed'}, ID {node.cluster_id}"
            self._errors[node.address] = f"{node.address} belongs to another cluster ({label})"
            if node.address in self._listed:
                self.strangers.append(self._errors[node.address])

    def _read(self, addresses: Iterable[Address]) -> None:
        new = [each for each in dict.fromkeys(addresses) if each not in self._answers and each not in self._errors]
        log_in = partial(_log_in, self._logins, self._name and _CLIENT_NAME)
        for address, result in zip(new, in_parallel(log_in, new), strict=True):
            if isinstance(result, Member):
                self._answers[address] = result
                self.nodes.setdefault(result.node_id, result)
            else:
                self._errors[address] = result

    def _choose_reference(self) -> Member:
        """Return the node whose list of members counts. One that was cut off or removed has an outdated list."""
        sizes = Counter(node.cluster_id for node in self.nodes.values() if node.cluster_id)

        def rank(node: Member) -> tuple[int, ...]:
            has_slots = any(view.ranges for view in node.views.values())
            has_peers = len(node.views) > 1
            cluster = self._has_name(node), has_slots, has_peers, sizes[node.cluster_id]
            return *cluster, node.has_quorum, bool(node.myself.ranges), not node.myself.is_witness

        return max(self.nodes.values(), key=rank)

    def _find_members(self, views: Mapping[str, NodeView]) -> None:
        for node_id, view in views.items():
            node = self.nodes.get(node_id)
            if "handshake" in view.flags or (node and len(node.views) == 1 < len(views) and not view.ranges):
                continue  # It is joining, or was reset.
            if node and not view.failed and (node.has_quorum or not node.myself.is_voter):
                self.topology.members[node_id] = node
            else:
                error = view.address and self._errors.get(view.address)
                reason = "it is not in touch with a majority" if node else error or "it does not answer"
                self.topology.unreachable[node_id] = UnreachableNode(view, reason)

    def _ignore_former_primaries(self) -> None:
        """Treat a removed primary that has returned as silent. It may have later writes, but cannot serve."""
        known = self.topology.members.keys() | self.topology.unreachable
        for node_id in self.nodes.keys() - known:
            node = self.nodes[node_id]
            if node.myself.ranges and not node.has_quorum and not known.isdisjoint(node.views):
                del self.nodes[node_id]
                self._errors[node.address] = (
                    f"{node.address} has returned with the data of a primary that was replaced. "
                    "Save its files if you need them, and restart it with an empty directory."
                )

    @cached_property
    def state(self) -> ClusterState:
        """The summary. Raises OperatorError if a member's catalog cannot be read."""
        members = [*self.topology.members.values()]
        holders = {each.node_id: each.connection for each in members if each.has_catalog}
        statuses = dict(zip(holders, in_parallel(read_status, [*holders.values()]), strict=True))
        nodes = {each.node_id: _describe_outsider(each) for each in self.nodes.values() if each.address in self._listed}
        nodes |= {each.node_id: self._describe_member(each, statuses) for each in members}
        nodes |= {node_id: self._describe_absent(each) for node_id, each in self.topology.unreachable.items()}
        return ClusterState(
            tuple(nodes.values()),
            tuple(self._errors[address] for address in self._listed if address in self._errors),
            tuple(self._find_conflicts(nodes)),
            read_catalog(members),
            self.topology.is_sync,
            max((each.min_sync_replicas for each in members if each.is_sync), default=0),
            max((each.version for each in statuses.values()), default=0),
        )

    def _describe_member(self, member: Member, statuses: Mapping[str, CatalogStatus]) -> Node:
        problems = [] if member.myself.is_voter else ["cannot vote yet"]
        if status := statuses.get(member.node_id):
            problems += status.list_problems(max(each.version for each in statuses.values()))
        is_admitted = not problems
        if member.is_primary and member.key_count and not member.myself.ranges:
            problems.append("holds keys but no slots. If that lasts, run `fix`")
        if not member.copy.is_healthy or member.info.get("aof_initial_rewrite_pending") == "1":
            problems.append("has not written its data to disk. If that lasts, see its log")
        primary = self.nodes.get(member.myself.primary_id or "", member)
        if any(list_promotion_losses(member, primary)):
            problems.append("has too low a maxmemory for the keys of its shard. Raise it")
        unsynced = describe_unsynced(member, self.topology.members)
        return replace(
            _describe_outsider(member),
            primary_id=member.myself.primary_id,
            slots=tuple(member.myself.slots),
            is_member=True,
            is_listed=member.address in self._listed,
            is_admitted=is_admitted,
            problem=f"{member.address} {problems[0]}" if problems else unsynced or "",
            may_lead=member.info.get("slave_priority") != "0",
        )

    def _describe_absent(self, absent: UnreachableNode) -> Node:
        view, node = absent.view, self.nodes.get(absent.view.node_id)
        return Node(
            view.node_id,
            view.address,
            primary_id=view.primary_id,
            slots=tuple(view.slots),
            is_listed=node.address in self._listed if node else view.address in self._awaited_addresses,
            is_witness=view.is_witness,
            is_up=False,
            is_failed=view.failed,
            problem=str(absent),
        )

    @cached_property
    def _awaited_addresses(self) -> set[Address | None]:
        """The announced addresses of the absent members that may be behind a listed address that does not answer."""
        absent = {each.view.address for each in self.topology.unreachable.values()}
        vacant = absent - {node.myself.address for node in self.nodes.values()}
        awaited: set[Address | None] = set()
        for address in self._errors.keys() & self._listed:
            # A restarting pod has a new IP address, or none.
            awaited |= absent.intersection(_resolve(address)) or vacant
        return awaited

    def _find_conflicts(self, nodes: Mapping[str, Node]) -> Iterator[str]:
        members = self.topology.members
        for address, node in self._answers.items():
            if address not in self._listed or node.node_id not in self.nodes:
                continue
            if (first := self.nodes[node.node_id]) is not node:
                yield f"nodes: {first.address} and {address} are the same node"
            may_return = not node.myself.ranges and not members.keys().isdisjoint(node.views)
            if not (nodes[node.node_id].is_member or may_return) and (problem := describe_occupied(node)):
                yield problem
            is_cofounder = node.has_catalog and not (self.topology.owners or nodes[node.node_id].is_member)
            if is_cofounder and read_status(node.connection).version:
                yield f"{address} would lose its catalog by joining. List it first, or run `CLUSTER RESET` on it."
        yield from describe_outages(self.topology)
        for node in members.values():
            if node.myself.migrating or node.myself.importing:
                yield f"{node.address} has open slots. If no tool is migrating them, run `fix`."
        if problem := describe_disagreement([each for each in members.values() if nodes[each.node_id].is_admitted]):
            yield problem


def _list_addresses(views: Mapping[str, NodeView], known: Mapping[str, Member]) -> list[Address]:
    """Return where the other members are. A failed one would only cost a timeout."""
    return [view.address for view in views.values() if view.address and view.node_id not in known and not view.failed]


def _resolve(address: Address) -> list[Address]:
    try:
        return [Address(str(each[4][0]), address.port) for each in socket.getaddrinfo(address.host, address.port)]
    except socket.gaierror:
        return []


def _log_in(logins: Sequence[Access], name: str, address: Address) -> Member | str:
    """Read a node with the first login that it accepts, or return the first error."""
    errors = []
    for access in logins:
        connection = AdminConnection(address, access)
        try:
            if name:
                connection.call("CLIENT", "SETNAME", name)
            return read_member(connection)
        except OperatorError as error:
            connection.close()
            errors.append(str(error))
            if not isinstance(error, NodeRefused):
                break
    return errors[0]


def _describe_outsider(node: Member) -> Node:
    location = node.location
    if node.myself.address is None:  # It learns its IP address when it joins.
        location = location._replace(host=node.connection.peer_ip())
    return Node(node.node_id, node.address, location, is_member=False, is_witness=node.myself.is_witness)
