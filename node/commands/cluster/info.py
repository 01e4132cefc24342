"""Read-only CLUSTER subcommands, which report this node's view in Redis's formats (Redis: cluster.c)."""

from collections.abc import Sequence

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import NEVER, ClusterNode

from ...cluster.bus_report import info_fields
from ...cluster.cluster import Cluster
from ...execution.client import Client
from ...protocol.arguments.numbers import parse_integer
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ...protocol.reply import array, bulk, bulk_array, integer
from ...server.data_node import DataNode
from ..components import node_command

GROUP = "cluster"
NONDETERMINISTIC = ("nondeterministic_output",)


@node_command("cluster|myid", arity=2, flags="stale", since="3.0.0", group=GROUP)
def my_id(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER MYID -> bulk

    Returns the ID of a node.
    Complexity: O(1)
    """
    return bulk(server.cluster.my_id.encode())


@node_command("cluster|myshardid", arity=2, flags="stale", since="7.2.0", group=GROUP, tips=NONDETERMINISTIC)
def my_shard_id(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER MYSHARDID -> bulk

    Returns the shard ID of a node.
    Complexity: O(1)
    """
    return bulk(server.cluster.core.myself.record.shard_id.encode())


@node_command("cluster|nodes", arity=2, flags="stale", since="3.0.0", group=GROUP, tips=NONDETERMINISTIC)
def nodes(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER NODES -> verbatim text

    Returns the cluster configuration for a node.
    Complexity: O(N) where N is the total number of Cluster nodes
    """
    cluster = server.cluster
    tls = cluster.router.uses_tls(client)
    return client.resp.verbatim(cluster.core.nodes_text(cluster.driver.wall_ms, tls=tls).encode())


def _replicas(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    cluster = server.cluster
    with cluster.driver.changing() as core:
        node = admin.require_node(core, as_text(args[2]))
    if not node.is_primary:
        raise CommandError("The specified node is not a master")
    replicas = cluster.core.member_index.replicas_of(node.id)
    tls = cluster.router.uses_tls(client)
    return bulk_array([cluster.core.describe(other, cluster.driver.wall_ms, tls=tls).encode() for other in replicas])


@node_command("cluster|replicas", arity=3, flags="admin stale", since="5.0.0", group=GROUP, tips=NONDETERMINISTIC)
def replicas(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER REPLICAS node-id -> array

    Lists the replica nodes of a master node.
    Complexity: O(N) where N is the number of replicas.
    """
    return _replicas(server, client, args)


@node_command("cluster|slaves", arity=3, flags="admin stale", since="3.0.0", group=GROUP, tips=NONDETERMINISTIC)
def slaves(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SLAVES node-id -> array

    Lists the replica nodes of a master node.
    Complexity: O(N) where N is the number of replicas.
    """
    return _replicas(server, client, args)


@node_command(
    "cluster|count-failure-reports", arity=3, flags="admin stale", since="3.0.0", group=GROUP, tips=NONDETERMINISTIC
)
def count_failure_reports(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER COUNT-FAILURE-REPORTS node-id -> integer

    Returns the number of active failure reports for a node.
    Complexity: O(N) where N is the number of failure reports
    """
    cluster = server.cluster
    with cluster.driver.changing() as core:
        node = admin.require_node(core, as_text(args[2]))
    return integer(cluster.core.detector.report_count(node))


# SLOTS and SHARDS


def _offset(cluster: Cluster, node: ClusterNode) -> int:
    return cluster.core.replication.offset() if node is cluster.core.myself else cluster.core.copies.offset_of(node)


def _endpoint(server: DataNode, client: Client, node: ClusterNode) -> bytes:
    """Encode a node for CLUSTER SLOTS: its preferred endpoint, port, ID and additional metadata."""
    cluster = server.cluster
    kind = client.config.cluster_preferred_endpoint_type
    ip, hostname = node.known_ip.encode(), node.record.hostname.encode()
    endpoint = client.resp.null if kind == "unknown-endpoint" else bulk(cluster.router.endpoint(node).encode())
    metadata: list[bytes] = []
    if kind != "ip":
        metadata += [b"ip", ip]
    if kind != "hostname" and hostname:
        metadata += [b"hostname", hostname]
    if node.record.zone:
        metadata += [b"availability-zone", node.record.zone.encode()]
    port = node.record.client_port(cluster.router.uses_tls(client))
    return array([endpoint, integer(port), bulk(node.id.encode()), client.resp.bulk_map(metadata)])


@node_command("cluster|slots", arity=2, flags="loading stale", since="3.0.0", group=GROUP, tips=NONDETERMINISTIC)
def slots(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SLOTS -> array of slot ranges with their nodes

    Returns the mapping of cluster slots to nodes.
    Complexity: O(N) where N is the total number of Cluster nodes
    """
    cluster = server.cluster
    entries: list[tuple[int, bytes]] = []
    for node in cluster.core.nodes.values():
        if not node.owned:
            continue
        available = [
            other
            for other in cluster.core.member_index.replicas_of(node.id)
            if not other.failed and _offset(cluster, other)
        ]
        available.sort(key=lambda other: other.id)  # the same order on every node
        served_by = [_endpoint(server, client, other) for other in (node, *available)]
        for first, last in slot_set.ranges(node.owned):
            entries.append((first, array([integer(first), integer(last), *served_by])))
    return array([entry for _, entry in sorted(entries)])


def _shard_node(server: DataNode, client: Client, node: ClusterNode) -> bytes:
    cluster, record = server.cluster, node.record
    offset = _offset(cluster, node)
    fields = [
        (b"id", bulk(node.id.encode())),
        *((name, integer(port)) for name, port in ((b"port", record.port), (b"tls-port", record.tls_port)) if port),
        (b"ip", bulk(node.known_ip.encode())),
        (b"endpoint", bulk(cluster.router.endpoint(node).encode())),
    ]
    if node.record.hostname:
        fields.append((b"hostname", bulk(node.record.hostname.encode())))
    health = b"fail" if node.failed else b"loading" if not node.is_primary and not offset else b"online"
    fields += [
        (b"role", bulk(b"master" if node.is_primary else b"replica")),
        (b"replication-offset", integer(offset)),
        (b"health", bulk(health)),
    ]
    if record.zone:
        fields.append((b"availability-zone", bulk(record.zone.encode())))
    return client.resp.map([item for name, value in fields for item in (bulk(name), value)])


def _shards(members: Sequence[ClusterNode]) -> list[list[ClusterNode]]:
    shards: dict[str, list[ClusterNode]] = {}
    for node in members:
        shards.setdefault(node.record.shard_id, []).append(node)
    for shard in shards.values():
        shard.sort(key=lambda node: not node.is_primary)
    return [*shards.values()]


@node_command("cluster|shards", arity=2, flags="loading stale", since="7.0.0", group=GROUP, tips=NONDETERMINISTIC)
def shards(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SHARDS -> array of maps with slots and nodes

    Returns the mapping of cluster slots to shards.
    Complexity: O(N) where N is the total number of cluster nodes
    """
    cluster = server.cluster
    replies = []
    for shard in _shards([*cluster.core.nodes.values()]):
        owned = 0
        for node in shard:
            owned |= node.owned
        bounds = [integer(bound) for pair in slot_set.ranges(owned) for bound in pair]
        members = array([_shard_node(server, client, node) for node in shard])
        replies.append(client.resp.map([bulk(b"slots"), array(bounds), bulk(b"nodes"), members]))
    return array(replies)


@node_command("cluster|links", arity=2, flags="stale", since="7.0.0", group=GROUP, tips=NONDETERMINISTIC)
def links(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER LINKS -> array of maps

    Returns the links to and from peer nodes. The bus is connectionless, so two are listed for each node that has
    responded.
    Complexity: O(N) where N is the total number of Cluster nodes
    """
    cluster = server.cluster
    core = cluster.core
    replies = []
    for node in core.nodes.values():
        if node is core.myself or node.contact_at_ms == NEVER:
            continue
        for direction in (b"to", b"from"):
            fields = [
                (b"direction", bulk(direction)),
                (b"node", bulk(node.id.encode())),
                (b"create-time", integer(cluster.driver.wall_ms(node.joined_at_ms))),
                (b"events", bulk(b"rw" if direction == b"to" else b"r")),
                (b"send-buffer-allocated", integer(0)),
                (b"send-buffer-used", integer(0)),
            ]
            replies.append(client.resp.map([item for name, value in fields for item in (bulk(name), value)]))
    return array(replies)


# INFO


@node_command("cluster|info", arity=2, flags="stale", since="3.0.0", group=GROUP, tips=NONDETERMINISTIC)
def info(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER INFO -> verbatim text

    Returns information about the state of a node.
    Complexity: O(1)
    """
    fields = info_fields(server.cluster.core, is_listening=server.bus.listening)
    return client.resp.verbatim("".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode())


@node_command("cluster|events", arity=-2, flags="loading stale", since="9.0.0", group=GROUP, tips=NONDETERMINISTIC)
def events(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER EVENTS [after-id] -> array of [ID, Unix time in microseconds, kind, text]

    Returns the last 1,024 cluster events that this node has seen, oldest first. Redis does not have this command.
    Complexity: O(N) where N is the number of events returned
    """
    if len(args) > 3:
        raise SyntaxError_
    found = server.cluster.driver.events.after(parse_integer(args[2]) if len(args) == 3 else 0)
    return array(
        [
            array(
                [
                    integer(each.id),
                    integer(each.unix_us),
                    bulk(each.kind.encode()),
                    bulk(each.text.encode(errors="replace")),
                ]
            )
            for each in found
        ]
    )
