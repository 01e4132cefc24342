"""Read a cluster's topology from the CLUSTER NODES, CLUSTER INFO and INFO of every node.

A node's own report is authoritative. What other nodes say about it is used only if it is unreachable.
"""

import re
import socket
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import islice
from math import inf

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.model.member import DEFAULT_PRIORITY
from pyredis_cluster.gossip.model.position import Position, parse_position
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.gossip.recovery.rule import Copy
from pyredis_cluster.node.findings.reports import find_write_error

from .._util.closeable import Closeable
from ..errors import NodeRefused, NodeUnreachable, OperatorError
from .connections import Access, AdminConnection, in_parallel
from .placement import Location
from .plan import Address

_NODES_FIELDS_MIN = 8


@dataclass(frozen=True, slots=True)
class NodeView:
    """One line of CLUSTER NODES: one node's view of a node."""

    node_id: str
    address: Address | None
    bus_port: int | None
    flags: frozenset[str]
    primary_id: str | None
    config_epoch: int
    connected: bool
    ranges: tuple[tuple[int, int], ...]
    migrating: Mapping[int, str]
    importing: Mapping[int, str]

    @property
    def slots(self) -> Iterator[int]:
        return (slot for first, last in self.ranges for slot in range(first, last + 1))

    @property
    def slot_count(self) -> int:
        return sum(last - first + 1 for first, last in self.ranges)

    @property
    def is_primary(self) -> bool:
        return "master" in self.flags

    @property
    def is_witness(self) -> bool:
        return "witness" in self.flags

    @property
    def is_voter(self) -> bool:
        """Whether a pyredis node has finished joining. In Redis, only primaries with slots vote."""
        return "learner" not in self.flags

    @property
    def role(self) -> str:
        return "witness" if self.is_witness else "primary" if self.is_primary else "replica"

    @property
    def failed(self) -> bool:
        return "fail" in self.flags

    @property
    def is_failing(self) -> bool:
        """Whether it is marked FAIL, or is suspected (PFAIL)."""
        return self.failed or "pfail" in self.flags


def parse_cluster_nodes(text: str) -> list[NodeView]:
    """Parse a CLUSTER NODES reply."""
    return [_parse_line(line) for line in text.splitlines() if line.strip()]


def _parse_line(line: str) -> NodeView:
    fields = line.split()
    if len(fields) < _NODES_FIELDS_MIN:
        raise OperatorError(f"malformed line in CLUSTER NODES: {line}")
    node_id, endpoint, flags, primary, _ping, _pong, epoch, link_state = fields[:_NODES_FIELDS_MIN]
    ranges: list[tuple[int, int]] = []
    migrating: dict[int, str] = {}
    importing: dict[int, str] = {}
    for word in fields[_NODES_FIELDS_MIN:]:
        if "->-" in word:
            slot, _, other = word.strip("[]").partition("->-")
            migrating[int(slot)] = other
        elif "-<-" in word:
            slot, _, other = word.strip("[]").partition("-<-")
            importing[int(slot)] = other
        else:
            first, _, last = word.partition("-")
            ranges.append((int(first), int(last or first)))
    address, bus_port = _parse_endpoint(endpoint)
    return NodeView(
        node_id=node_id,
        address=address,
        bus_port=bus_port,
        flags=frozenset(flags.replace("fail?", "pfail").split(",")),
        primary_id=None if primary == "-" else primary,
        config_epoch=int(epoch),
        connected=link_state == "connected",
        ranges=tuple(ranges),
        migrating=migrating,
        importing=importing,
    )


def _parse_endpoint(endpoint: str) -> tuple[Address | None, int | None]:
    """Parse `ip:port@busport[,hostname[,...]]`. Unknown parts are None."""
    ports, hostname, *_ = *endpoint.split(","), ""
    client_part, _, bus_port = ports.partition("@")
    host, _, port = client_part.rpartition(":")
    address = Address(host, int(port), hostname) if host and port.isdecimal() and int(port) else None
    return address, int(bus_port) if bus_port.isdecimal() else None


def parse_info(text: str) -> dict[str, str]:
    """Parse the fields of an INFO or CLUSTER INFO reply."""
    return dict(line.split(":", 1) for line in re.split("\r?\n", text) if ":" in line and not line.startswith("#"))


@dataclass(frozen=True, slots=True)
class MemoryUse:
    """A node's memory use against a `limit`: its data against "maxmemory", or its RSS against the "container limit"."""

    limit: str
    limit_bytes: int
    used_bytes: int


@dataclass(frozen=True)
class Member:
    """A reachable node, with its CLUSTER NODES, CLUSTER INFO and INFO at the time it was read."""

    connection: AdminConnection
    views: Mapping[str, NodeView]
    cluster_info: Mapping[str, str]
    info: Mapping[str, str]
    modules: Mapping[str, str] = field(default_factory=dict)
    """The version of each loaded module, by name."""
    read_between_s: tuple[float, float] = (-inf, inf)
    """Our monotonic clock before the request and after the reply."""

    @cached_property
    def myself(self) -> NodeView:
        return next(view for view in self.views.values() if "myself" in view.flags)

    @property
    def node_id(self) -> str:
        return self.myself.node_id

    @property
    def keys_by_database(self) -> dict[int, int]:
        """The number of keys in each database that has any."""
        found = (re.match(r"db(\d+):keys=(\d+)", f"{name}:{value}") for name, value in self.info.items())
        return {int(match[1]): int(match[2]) for match in found if match}

    @property
    def key_count(self) -> int:
        """The number of keys in all databases."""
        return sum(self.keys_by_database.values())

    @property
    def is_pyredis(self) -> bool:
        """Whether it is one of our nodes, and not Redis or Valkey."""
        return "pyredis_version" in self.info

    @property
    def is_standalone(self) -> bool:
        """Whether it runs without cluster mode. See `read_without_cluster_mode`."""
        return "standalone" in self.myself.flags

    @property
    def has_catalog(self) -> bool:
        return self.is_pyredis and not self.is_standalone

    @property
    def cluster_id(self) -> str:
        """The ID of its cluster, or "" if it knows none. A node without peers or slots belongs to no cluster."""
        return self.info.get("cluster_id", "") if len(self.views) > 1 or self.myself.ranges else ""

    @property
    def cluster_name(self) -> str:
        return self.info.get("cluster_name", "")

    def is_outside(self, cluster_id: str) -> bool:
        """Return whether it is known to belong to another cluster. A node keeps its own ID when it moves to one."""
        return bool(cluster_id) and self.cluster_id not in ("", cluster_id)

    @property
    def has_persistence(self) -> bool:
        """Whether it writes data files or has one. Redis and Valkey do not report that."""
        return self.info.get("cluster_has_persistence") == "1"

    @property
    def is_importing(self) -> bool:
        """Whether it holds an unfinished `pyredis-cluster import`."""
        return self.info.get("cluster_import_in_progress") == "1"

    @property
    def memory_use(self) -> MemoryUse | None:
        """The use of the limit with the least headroom, or None without a limit."""
        limits = (
            ("maxmemory", "maxmemory", "used_memory"),
            ("container limit", "container_memory_limit", "used_memory_rss"),
        )
        uses = [
            MemoryUse(name, int(self.info[limit]), int(self.info[used]))
            for name, limit, used in limits
            if int(self.info.get(limit, 0))
        ]
        return min(uses, key=lambda use: use.limit_bytes - use.used_bytes, default=None)

    @property
    def address(self) -> Address:
        return self.connection.address

    @property
    def location(self) -> Location:
        """The node's zone and host. The host is its announced IP, so it does not depend on how we reached the node."""
        return Location(self.info.get("availability_zone", ""), (self.myself.address or self.address).host)

    @property
    def is_primary(self) -> bool:
        return self.myself.is_primary

    @property
    def state_ok(self) -> bool:
        return self.is_standalone or self.cluster_info.get("cluster_state") == "ok"

    @property
    def has_quorum(self) -> bool:
        """Whether it is in touch with a majority, as far as it knows. Redis and Valkey do not report that."""
        return self.cluster_info.get("cluster_state_reason") not in ("no quorum", "not confirmed by a majority yet")

    @property
    def link_up(self) -> bool:
        """Whether a replica is connected to its primary and has finished its full sync. True for a primary."""
        if self.is_standalone:
            return self.info.get("master_link_status") != "down"
        return self.is_primary or self.info.get("master_link_status") == "up"

    @property
    def is_sync(self) -> bool:
        """Whether the node has `cluster-durability sync`."""
        return self.info.get("cluster_durability") == "sync"

    @property
    def sync_state(self) -> str:
        """One of leader, starting, halted, in_sync, out_of_sync and witness, or "" in async mode."""
        return self.info.get("cluster_sync_state", "")

    @property
    def write_error(self) -> str | None:
        return find_write_error(self.info) if self.myself.slot_count else None

    @property
    def lacks_leadership(self) -> bool:
        """Whether the node is a primary that is recovering, has no quorum or cannot commit writes."""
        return self.is_primary and self.info.get("cluster_is_leader") == "0"

    @property
    def copy(self) -> Copy:
        """The node's copy of its shard's data. Redis and Valkey report no epoch."""
        text = self.info.get("cluster_data_position")
        position = parse_position(text) if text else Position(0, 0, self.replication_offset)
        flags = self.info.get("cluster_data_flags", "").split(",")
        return Copy(
            self.node_id,
            None if "loading" in flags or (not text and self.info.get("loading") == "1") else position,
            is_expected=True,
            is_healthy="unhealthy" not in flags,
            is_primary=self.is_primary,
            priority=int(self.info.get("slave_priority", DEFAULT_PRIORITY)) or sys.maxsize,
        )

    @property
    def awaited_ids(self) -> list[str]:
        """The nodes whose copies keep this one from choosing a leader for its shard."""
        return [node_id for node_id in self.info.get("cluster_awaited_nodes", "").split(",") if node_id]

    @property
    def sync_members(self) -> list[str]:
        """The IDs in the in-sync set of the node's shard, the leader first."""
        return [node_id for node_id in self.info.get("cluster_sync_members", "").split(",") if node_id]

    @property
    def min_sync_replicas(self) -> int:
        return int(self.info.get("cluster_min_sync_replicas", 0))

    @property
    def allows_data_loss(self) -> bool:
        return self.info.get("cluster_allow_data_loss") == "1"

    @property
    def current_epoch(self) -> int:
        """The highest epoch that the node has heard of. Every failover and slot migration raises it."""
        return int(self.cluster_info.get("cluster_current_epoch", 0))

    @property
    def replication_offset(self) -> int:
        role_field = "master_repl_offset" if self.is_primary else "slave_repl_offset"
        return int(self.info.get(role_field) or 0)

    @cached_property
    def slot_map(self) -> tuple[tuple[str, tuple[tuple[int, int], ...]], ...]:
        """This node's view of slot ownership, in a form that can be compared between nodes."""
        return tuple(sorted((view.node_id, view.ranges) for view in self.views.values() if view.ranges))


@dataclass(frozen=True, slots=True)
class UnreachableNode:
    """A node that is known to the cluster but could not be read."""

    view: NodeView
    reason: str

    def __str__(self) -> str:
        return f"{self.view.address or self.view.node_id} is unreachable: {self.reason}"


@dataclass
class Topology(Closeable):
    """The reachable and unreachable nodes of a cluster, by ID. Leaving a `with` block closes its connections."""

    members: dict[str, Member] = field(default_factory=dict)
    unreachable: dict[str, UnreachableNode] = field(default_factory=dict)

    def describe_unserved_slots(self) -> str:
        """Return how many slots have no reachable primary, and why, or "" if there are none."""
        if not (missing := SLOT_COUNT - sum(map(len, self.owned.values()))):
            return ""
        owners = (str(each) for each in self.unreachable.values() if each.view.ranges)
        return ". ".join([f"{missing} slots have no reachable primary", *islice(owners, 1)])

    def read_again(self) -> Topology:
        """Return the members' current state, over the same connections. Raise OperatorError if one does not answer."""
        members = in_parallel(read_member, [each.connection for each in self.members.values()])
        return Topology({each.node_id: each for each in members}, self.unreachable)

    @property
    def views(self) -> dict[str, NodeView]:
        """Each node by ID, as it reports itself, or as another node reports it if it is unreachable."""
        own = {node_id: each.myself for node_id, each in self.members.items()}
        return own | {node_id: each.view for node_id, each in self.unreachable.items()}

    @property
    def primaries(self) -> list[Member]:
        """The reachable primaries, ordered by first slot. Those without slots come last. Witnesses are excluded."""
        return sorted(
            (member for member in self.members.values() if member.is_primary and not member.myself.is_witness),
            key=lambda member: (member.myself.ranges[:1] or ((1 << 20, 0),), str(member.address)),
        )

    @property
    def cluster_id(self) -> str:
        return next(filter(None, (each.cluster_id for each in self.members.values())), "")

    @property
    def witnesses(self) -> list[Member]:
        """The reachable witnesses, ordered by address."""
        return sorted(
            (each for each in self.members.values() if each.myself.is_witness), key=lambda each: str(each.address)
        )

    @property
    def is_sync(self) -> bool:
        """Whether any reachable node has `cluster-durability sync`."""
        return any(member.is_sync for member in self.members.values())

    @property
    def is_standalone(self) -> bool:
        """Whether it is one server without cluster mode, which may be unreachable."""
        return any("standalone" in view.flags for view in self.views.values())

    def replicas_of(self, primary_id: str) -> list[Member]:
        """Return the reachable replicas of a primary, ordered by address."""
        return sorted(
            (member for member in self.members.values() if member.myself.primary_id == primary_id),
            key=lambda member: str(member.address),
        )

    def shard_of(self, primary_id: str) -> list[Member]:
        """Return a primary, if it is reachable, and its reachable replicas."""
        return [each for each in (self.members.get(primary_id), *self.replicas_of(primary_id)) if each is not None]

    def name_of(self, node_id: str) -> str:
        """Return the address of a node, which may be unreachable, or else its ID."""
        member = self.members.get(node_id)
        return str(member.address if member is not None else self.unreachable[node_id].view.address or node_id)

    def locate_shards(self) -> dict[str, list[Location]]:
        """Return the locations of the reachable nodes of each shard that has slots, by the ID of its primary."""
        return {
            primary.node_id: [member.location for member in (primary, *self.replicas_of(primary.node_id))]
            for primary in self.primaries
            if primary.myself.slot_count
        }

    @cached_property
    def owners(self) -> dict[int, str]:
        """The owner's ID for each assigned slot.

        If two primaries claim a slot, the higher epoch wins. An unreachable primary keeps the slots that no one else
        claims.
        """
        owners: dict[int, str] = {}
        claims = [(member.myself.config_epoch, member.myself) for member in self.primaries]
        for _, view in sorted(claims, key=lambda claim: claim[0]):
            owners.update(dict.fromkeys(view.slots, view.node_id))
        for unreachable_node in self.unreachable.values():
            for slot in unreachable_node.view.slots:
                owners.setdefault(slot, unreachable_node.view.node_id)
        return owners

    @cached_property
    def key_holders(self) -> list[str]:
        """The IDs of the primaries whose shards may have keys: the slot owners, and the targets of open slots."""
        known = self.members.keys() | self.unreachable.keys()
        targets = [each for primary in self.primaries for each in primary.myself.migrating.values() if each in known]
        targets += [primary.node_id for primary in self.primaries if primary.myself.importing]
        return [*dict.fromkeys([*self.owners.values(), *targets])]

    @cached_property
    def owned(self) -> dict[str, list[int]]:
        """The sorted slots of each reachable primary, by ID."""
        owned: dict[str, list[int]] = {member.node_id: [] for member in self.primaries}
        for slot, owner in sorted(self.owners.items()):
            if owner in owned:
                owned[owner].append(slot)
        return owned

    def find(self, name: str) -> Member:
        """Find a reachable node by ID, unique ID prefix, HOST:PORT or port.

        Raises:
            OperatorError: If no node or several nodes match, or the node is unreachable.
        """
        matches = [member for member in self.members.values() if _matches(name, member.node_id, member.address)]
        if len(matches) == 1:
            return matches[0]
        if matches:
            raise _ambiguity_error(name, len(matches))
        for unreachable_node in self.unreachable.values():
            if _matches(name, unreachable_node.view.node_id, unreachable_node.view.address):
                raise OperatorError(f"node {unreachable_node.view.node_id} is unreachable: {unreachable_node.reason}")
        raise OperatorError(f"the cluster has no node '{name}'. Run `status` to list the nodes.")

    def find_id(self, name: str) -> str:
        """Return the ID of a node named as in `find`. It may be unreachable."""
        # Unreachable nodes come first, so that an address names the dead node rather than its replacement.
        addresses = {node_id: node.view.address for node_id, node in self.unreachable.items()}
        addresses |= {node_id: member.address for node_id, member in self.members.items()}
        matches = [node_id for node_id, address in addresses.items() if _matches(name, node_id, address)]
        if len({addresses[node_id] for node_id in matches}) > 1:
            raise _ambiguity_error(name, len(matches))
        return matches[0] if matches else self.find(name).node_id

    def close(self) -> None:
        """Close the connections to all members."""
        for member in self.members.values():
            member.connection.close()


def _ambiguity_error(name: str, count: int) -> OperatorError:
    return OperatorError(f"'{name}' matches {count} nodes. Use a longer ID prefix or HOST:PORT.")


def _matches(name: str, node_id: str, address: Address | None) -> bool:
    if node_id.startswith(name.lower()) and not (name.isdecimal() and len(name) <= 5):
        return True
    return address is not None and name in (str(address), str(address.port))


class ClusterIdentity:
    """Recognizes a cluster by its node IDs, because another server may take over the address of a stopped node.

    Without `node_ids`, the cluster is that of the first node verified.

    Attributes:
        addresses: The nodes that `read_topology` found last, the reachable ones first. They outlive its seeds.
        cluster_id: The ID that `read_topology` has found, or "".
    """

    def __init__(self, node_ids: Iterable[str] = ()) -> None:
        self._node_ids = set(node_ids)
        self.cluster_id = ""
        self.addresses: list[Address] = []

    def extend_seeds(self, seeds: Iterable[Address]) -> list[Address]:
        """Return `addresses`, followed by the other seeds."""
        return [*dict.fromkeys([*self.addresses, *seeds])]

    @property
    def is_known(self) -> bool:
        return bool(self._node_ids)

    def verify(self, address: Address, node_ids: Collection[str]) -> None:
        """Learn the IDs in a server's CLUSTER NODES, or raise NodeUnreachable if none of them is of this cluster."""
        if self._node_ids and self._node_ids.isdisjoint(node_ids):
            raise NodeUnreachable(f"a different node is listening on {address}, and is not part of this cluster")
        self._node_ids.update(node_ids)


def _make_standalone_member(connection: AdminConnection, info: Mapping[str, str]) -> Member:
    view = NodeView(
        node_id=str(connection.address),
        address=connection.address,
        bus_port=None,
        flags=frozenset({"myself", "master", "standalone"}),
        primary_id=None,
        config_epoch=0,
        connected=True,
        ranges=((0, SLOT_COUNT - 1),),
        migrating={},
        importing={},
    )
    return Member(connection, {view.node_id: view}, {}, info)


def read_without_cluster_mode(connection: AdminConnection, *, allow_standalone: bool) -> Member:
    """Describe a server without cluster mode as a primary with all slots, whose ID is its address.

    Raises the errors of `read_member`. A gateway is rejected, because it hides the nodes that the tools must check.
    """
    info = parse_info(connection.call("INFO").decode(errors="replace"))
    if "cluster_has_persistence" in info:  # A gateway passes on the INFO of one of the nodes.
        reason = f"it is a gateway. Use the address of a node instead. One listens on port {info['tcp_port']}."
    elif not allow_standalone:
        reason = "it is a standalone server, and this command needs cluster mode"
    elif info.get("loading") == "1":
        raise NodeUnreachable(f"{connection.address} is still loading its data")
    else:
        return _make_standalone_member(connection, info)
    raise NodeRefused(connection.address, "CLUSTER NODES", reason)


def read_member(connection: AdminConnection, *, allow_standalone: bool = False) -> Member:
    """Read one node's state.

    Raises:
        NodeUnreachable: If it does not respond or is loading its data.
        NodeRefused: If it rejects a command, is a gateway, or is a standalone server where none is allowed.
    """
    commands = (("CLUSTER", "NODES"), ("CLUSTER", "INFO"), ("INFO",))
    started_s = time.monotonic()
    replies = connection.pipeline(commands)
    for command, reply in zip(commands, replies, strict=True):
        if isinstance(reply, ResponseError):
            if reply.is_cluster_disabled:
                return read_without_cluster_mode(connection, allow_standalone=allow_standalone)
            if reply.code == "LOADING":
                raise NodeUnreachable(f"{connection.address} is still loading its data")
            raise NodeRefused(connection.address, " ".join(command), reply.message)
    nodes, cluster_info, info = (reply.decode(errors="replace") for reply in replies)
    views = {view.node_id: view for view in parse_cluster_nodes(nodes)}
    modules = dict(re.findall(r"^module:name=([^,]+),ver=(-?\d+)", info, re.MULTILINE))
    fields = parse_info(info)
    connection.fsync_ms = int(fields.get("cluster_fsync_ms", 0))
    return Member(connection, views, parse_info(cluster_info), fields, modules, (started_s, time.monotonic()))


def read_topology(
    seeds: Sequence[Address], access: Access, identity: ClusterIdentity | None = None, *, allow_standalone: bool = False
) -> Topology:
    """Discover and read every node, starting from the seed that `choose_seed` returns. The caller closes the result.

    A caller that reads repeatedly passes the same `identity`, so that any node of the last result can be the seed,
    and nodes that are not in the cluster any more are skipped.

    Raises:
        NodeUnreachable: If no seed responds.
        OperatorError: If the seeds belong to different clusters.
    """
    identity = identity or ClusterIdentity()
    first = choose_seed(identity.extend_seeds(seeds), access, identity, allow_standalone=allow_standalone)
    topology = Topology({first.node_id: first})
    if first.is_standalone:
        return topology
    frontier = [first]
    while frontier := _read_unknown(topology, frontier, access):
        topology.members.update((member.node_id, member) for member in frontier)
    _update_unreachable(topology)
    identity.cluster_id = identity.cluster_id or topology.cluster_id
    identity.addresses = [member.address for member in topology.members.values()]
    identity.addresses += filter(None, (node.view.address for node in topology.unreachable.values()))
    return topology


def choose_seed(
    seeds: Sequence[Address], access: Access, identity: ClusterIdentity, *, allow_standalone: bool = False
) -> Member:
    """Return a node of the cluster that the seeds stand for. The caller closes its connection.

    The first seed may have lost its files, so the seeds that it does not list are read too, unless `identity` is known.

    Raises:
        NodeUnreachable: If no seed responds.
        NodeRefused: If a seed is busy with a script, or refuses while no other seed leads to a cluster.
        OperatorError: If the seeds belong to different clusters.
    """
    found: list[Member] = []
    failures: list[OperatorError] = []
    with ExitStack() as on_error:
        for seed in seeds:
            if any(identity.is_known or each.is_standalone or _has_member_at(each, seed) for each in found):
                continue
            connection = on_error.enter_context(AdminConnection(seed, access))
            try:
                found.append(_read_seed(connection, identity, allow_standalone=allow_standalone))
            except (NodeUnreachable, NodeRefused) as error:
                connection.close()
                if isinstance(error, NodeRefused) and error.code == "BUSY" and not identity.addresses:
                    raise
                failures.append(error)
        formed = [each for each in found if any(view.ranges for view in each.views.values())]
        refusals = [each for each in failures if isinstance(each, NodeRefused)]
        if refusals and not formed and not identity.addresses:
            raise refusals[0]
        if not found:
            raise NodeUnreachable("no node of the cluster is reachable: " + "; ".join(map(str, failures)))
        chosen = max(formed or found, key=lambda each: len(each.views))
        _require_one_cluster(chosen, formed)
        identity.verify(chosen.address, () if chosen.is_standalone else chosen.views)
        on_error.pop_all()
    for each in found:
        if each is not chosen:
            each.connection.close()
    return chosen


def _read_seed(connection: AdminConnection, identity: ClusterIdentity, *, allow_standalone: bool) -> Member:
    member = read_member(connection, allow_standalone=allow_standalone)
    if identity.is_known:
        is_stranger = member.is_standalone or member.is_outside(identity.cluster_id)
        identity.verify(member.address, () if is_stranger else member.views)
    if len(member.views) == 1 < len(identity.addresses) and not member.myself.slot_count:
        raise NodeUnreachable(f"{member.address} has left the cluster")
    return member


def _has_member_at(node: Member, address: Address) -> bool:
    return any(view.address == address and "handshake" not in view.flags for view in node.views.values())


def _require_one_cluster(chosen: Member, seeds: Iterable[Member]) -> None:
    """Reject a seed of another cluster, unless it has taken a member's address. That member counts as unreachable."""
    for seed in seeds:
        is_stranger = seed.is_outside(chosen.cluster_id) or chosen.views.keys().isdisjoint(seed.views)
        if is_stranger and not _has_member_at(chosen, seed.address):
            raise OperatorError(
                f"{chosen.address} and {seed.address} belong to different clusters. "
                "Stop the node that does not belong here, or choose a cluster with --cluster HOST:PORT."
            )


def _read_unknown(topology: Topology, frontier: Iterable[Member], access: Access) -> list[Member]:
    """Read the new nodes that `frontier` knows. Return the reachable ones, and record the others in the topology."""
    unknown = {
        view.node_id: view
        for member in frontier
        for view in member.views.values()
        if view.node_id not in topology.members
        and view.node_id not in topology.unreachable
        and "handshake" not in view.flags
    }
    found: list[Member] = []
    seed = next(iter(topology.members.values()))
    prefers_name = any(view.address and view.address.hostname for view in unknown.values()) and _is_behind_nat(seed)
    for result in in_parallel(lambda view: _try_read(view, access, prefers_name=prefers_name), list(unknown.values())):
        if isinstance(result, Member) and (result.is_outside(topology.cluster_id) or _has_moved(result, seed)):
            result.connection.close()
            topology.unreachable[result.node_id] = UnreachableNode(unknown[result.node_id], "it is in another cluster")
        elif isinstance(result, Member):
            found.append(result)
        else:
            topology.unreachable[result.view.node_id] = result
    return found


def _update_unreachable(topology: Topology) -> None:
    """Describe each unreachable node as the best-informed member does."""

    # 1. The seed is cut off. 2. A replica is promoted, and fails. 3. A tool must not take it for a spare replica.
    def rank(member: Member) -> tuple[int, int]:
        return member.current_epoch, sum(not view.is_failing for view in member.views.values())

    reporters = sorted(topology.members.values(), key=rank, reverse=True) if topology.unreachable else []
    for node_id, absent in topology.unreachable.items():
        view = next(member.views[node_id] for member in reporters if node_id in member.views)
        topology.unreachable[node_id] = replace(absent, view=view)


def _has_moved(node: Member, seed: Member) -> bool:
    """Return whether a node that `seed` lists was reset and has joined another cluster, where one of them has no ID."""
    if node.cluster_id and seed.cluster_id:
        return False
    ours = {seed.node_id, *(node_id for node_id, view in seed.views.items() if view.ranges)} - {node.node_id}
    return ours.isdisjoint(node.views) and any(node.views[each].ranges for each in node.views.keys() - seed.views)


def _is_behind_nat(member: Member) -> bool:
    """Return whether a node has answered at another IP address than the one that it announces."""
    try:
        return member.connection.peer_ip() != member.location.host
    except OperatorError:
        return False


def _list_routes(address: Address, *, prefers_name: bool) -> Iterator[Address]:
    """Yield the ways to a node: its IP address and its host name. The order only saves timeouts."""
    if not prefers_name:
        yield address
    if address.hostname and _has_other_ip(address):
        yield replace(address, is_reached_by_name=True)
    if prefers_name:
        yield address


def _has_other_ip(address: Address) -> bool:
    """Return whether a node's host name resolves, and not only to its announced IP address."""
    try:
        return any(each[4][0] != address.host for each in socket.getaddrinfo(address.hostname, address.port))
    except OSError, UnicodeError:
        return False


def _try_read(view: NodeView, access: Access, *, prefers_name: bool) -> Member | UnreachableNode:
    if view.address is None:
        return UnreachableNode(view, "its address is unknown")
    reasons = []
    for address in _list_routes(view.address, prefers_name=prefers_name):
        result = _try_read_at(address, view, access)
        if isinstance(result, Member):
            return result
        reasons.append(result.reason)
    return UnreachableNode(view, "; ".join(dict.fromkeys(reasons)))


def _try_read_at(address: Address, view: NodeView, access: Access) -> Member | UnreachableNode:
    connection = AdminConnection(address, access)
    try:
        member = read_member(connection)
    except OperatorError as error:
        connection.close()
        return UnreachableNode(view, str(error))
    if member.node_id == view.node_id:
        return member
    connection.close()
    return UnreachableNode(view, f"a different node is listening on {view.address}")


def on_each[Result](function: Callable[[Member], Result], members: Sequence[Member]) -> list[Result | OperatorError]:
    """Call a function on all members in parallel. Return each result, or the OperatorError that it raised."""

    def attempt(member: Member) -> Result | OperatorError:
        try:
            return function(member)
        except OperatorError as error:
            return error

    return in_parallel(attempt, members)
