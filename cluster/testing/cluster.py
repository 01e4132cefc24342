"""A cluster of real node processes for tests."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

from pyredis_cluster.client.protocol.resp import to_bytes

from ..admin.connections import AdminConnection
from ..admin.durability import Durability, allowing_data_loss, durability_settings
from ..admin.membership import fail_over
from ..admin.plan import Address
from ..admin.topology import Member, Topology, UnreachableNode, read_member
from ..admin.waiting import READY_TIMEOUT_S, describe_unready, wait_until_members
from ..errors import OperatorError
from ..resharding.migrate_keys import finish_slot, migrate, open_slot
from ..resharding.slot_keys import each_database, slot_in, unsharded_databases
from .group import Lifecycle, Modules, NodeGroup, Settings, Users
from .node import Node, partition
from .supervisor import supervised

GATEWAY_DATABASE = 1
"""The first unsharded database, which `gateway_url` selects."""
_REDIS_MIGRATION = {"cluster-migrate-key-by-key": "yes"}
_MISSING_KEY_DIGEST = b"0" * 40


class LocalCluster(Lifecycle):
    """A cluster of real node processes on 127.0.0.1.

    Start it with a `with` or `async with` block, or with `start`. Its nodes never outlive the process that started
    them.
    Any number of clusters can run side by side.

    ```python
    with LocalCluster(settings={"cluster-node-timeout": 500}) as cluster:
        client = redis.RedisCluster.from_url(cluster.url)
    ```

    Args:
        shards: The number of primaries.
        replicas: The number of replicas per primary.
        durability: The default behaves as Redis does. With "sync", as after `create`, no acknowledged write is lost.
        settings: redis.conf directives for all nodes.
        port: The first node's port. The others use the following ports. By default, free ports are chosen.
        tls: Whether to accept only TLS, with generated certificates.
        password: The default user's password.
        users: Further ACL users and their rules. Each is enabled and gets a random password: see `url_for`.
        modules: Python modules to load, each as a file, an import path or an imported module.
    """

    _COPIED = ("_group", "nodes")

    def __init__(
        self,
        shards: int = 3,
        replicas: int = 1,
        *,
        durability: Durability = "async",
        settings: Settings | None = None,
        port: int | None = None,
        tls: bool = False,
        password: str | None = None,
        users: Users | None = None,
        modules: Modules = (),
    ) -> None:
        directives = {**durability_settings(durability, replicas), **_REDIS_MIGRATION, **(settings or {})}
        self._group = NodeGroup(
            shards, replicas, directives, port, tls=tls, password=password, users=users, modules=modules
        )
        self.nodes: Sequence[Node] = tuple(Node(self._group, index) for index in range(self._group.size))
        """All nodes. The initial primaries come first, in slot order."""
        self._group.handles.append(self)

    def __repr__(self) -> str:
        return f"<LocalCluster {' '.join(str(node.port) for node in self.nodes)}>"

    @property
    def url(self) -> str:
        """The URL of a responsive node, for cluster clients. It includes the password and the TLS files, if any."""
        return self.url_for("default")

    @supervised
    def url_for(self, user: str) -> str:
        """Return `url` with the name and password of one of the `users`.

        Raises:
            OperatorError: If there is no such user.
        """
        self._group.url_database = 0
        return next((node for node in self.nodes if node.responsive), self.nodes[0]).url_for(user)

    @property
    def gateway_url(self) -> str:
        """The URL for clients without cluster support, such as `redis.Redis` and Celery.

        It selects database 1, which is unsharded, and includes the password and the TLS files, if any. It leads to a
        gateway process that starts on first use and keeps its address, whichever nodes are killed or replaced.
        """
        return self.gateway_url_for("default")

    @supervised
    def gateway_url_for(self, user: str) -> str:
        """Return `gateway_url` with the name and password of one of the `users`.

        Raises:
            OperatorError: If there is no such user.
        """
        self._group.url_database = GATEWAY_DATABASE
        return self._group.url(self._group.ensure_gateway(), user, GATEWAY_DATABASE)

    @supervised
    def primary_for(self, key: str | bytes, database: int | None = None) -> Node:
        """Return the primary that currently owns a key's slot.

        After `Node.kill` this is the dead node until a replica takes over. Call `wait_until_ok` to wait for that.

        Args:
            key: The key.
            database: The key's database. Databases 1 to 15 are unsharded, so all of their keys are on one node.
                The default is the database that holds the key. For a new key, it is 1 if `gateway_url` is the last URL
                that was requested since the cluster was started or reset, and otherwise 0.

        Raises:
            OperatorError: If the slot has no owner or no node is running.
        """
        for _attempt in range(2):  # A handoff can happen between the reads of two nodes, so that neither has the slot.
            with self._topology() as topology:
                _, slot = self._locate(topology, key, database)
                if (owner := topology.owners.get(slot)) is not None:
                    members = topology.members
                    view = members[owner].myself if owner in members else topology.unreachable[owner].view
                    return self._node_at(view.address)
        raise OperatorError(f"slot {slot} of key {key!r} has no owner")

    def _locate(self, topology: Topology, key: str | bytes, database: int | None) -> tuple[int, int]:
        """Return a key's database and slot."""
        members = list(topology.members.values())
        if not members:
            raise OperatorError("no node of the cluster is running")
        if database is None:
            database = _find_database(members, key, self._group.url_database)
        return database, slot_in(database, to_bytes(key), unsharded_databases(members[0].connection))

    @supervised
    def replicas_of(self, primary: Node) -> list[Node]:
        """Return the responsive replicas of a primary."""
        with self._topology() as topology:
            node_id = topology.find_id(str(primary.port))
            return [self._node_at(replica.address) for replica in topology.replicas_of(node_id)]

    @supervised
    def failover(self, key: str | bytes, database: int | None = None) -> Node:
        """Fail over the shard that owns a key, without losing any write.

        Args:
            key: Any key of the shard.
            database: The key's database. The default is that of `primary_for`.

        Returns:
            The new primary.

        Raises:
            OperatorError: If the primary or all of its replicas are down.
        """
        self._group.is_tainted = True
        old = self.primary_for(key, database)
        with self._topology() as topology:
            return self._node_at(fail_over(topology, topology.find(str(old.port)).node_id, None).address)

    def partition(self, *sides: Iterable[Node]) -> None:
        """Split the nodes into groups that cannot reach each other, until `heal`.

        Clients can still reach every node. A primary without a majority starts rejecting writes with CLUSTERDOWN. A
        replica on the majority side takes over after `cluster-node-timeout` (2,000 ms by default).

        Args:
            *sides: One collection of nodes per group. All other nodes form one more group.
        """
        partition(self.nodes, sides)

    def heal(self) -> None:
        """End a partition. Call `wait_until_ok` to wait for the nodes to agree again."""
        partition(self.nodes, ())

    def move_slot(self, key: str | bytes, to: Node, database: int | None = None) -> None:
        """Migrate a key's slot to another primary, key by key. Clients with an old slot map then get MOVED.

        Args:
            key: Any key in the slot.
            to: The new owner.
            database: The key's database. The default is that of `primary_for`.

        Raises:
            OperatorError: If `to` already owns the slot.
        """
        with self.moving_slot(key, to, database):
            pass
        self.wait_until_ok()

    @contextmanager
    def moving_slot(self, key: str | bytes, to: Node, database: int | None = None) -> Iterator[None]:
        """Keep a key's slot half-migrated for the duration of a `with` block, then finish the migration.

        Inside the block, `key` is on the target and the slot's other keys are on the source. The source answers ASK for
        `key` and for new keys, and TRYAGAIN for commands with keys on both nodes. Either shard may fail over meanwhile.
        In sync mode, `cluster-allow-data-loss` is set while keys are moved.

        Args:
            key: The key to migrate first.
            to: The new owner.
            database: The key's database. The default is that of `primary_for`.

        Raises:
            OperatorError: If `to` already owns the slot, or the slot is already being moved to another node.
        """
        slot = self._begin_move(key, to, database)
        try:
            yield
        except Exception:
            with suppress(OperatorError):  # The block's own error is the one to report.
                self._finish_move(slot)
            raise
        self._finish_move(slot)

    @supervised
    def _begin_move(self, key: str | bytes, to: Node, database: int | None) -> int:
        """Open a key's slot on both primaries, migrate that key, and return the slot."""
        self._group.is_tainted = True
        owner = self.primary_for(key, database)
        if owner is to:
            raise OperatorError(f"{key!r} already belongs to the node on port {to.port}")
        with self._topology() as topology, allowing_data_loss(topology.primaries):
            database, slot = self._locate(topology, key, database)
            source, target = topology.find(str(owner.port)), topology.find(str(to.port))
            if source.myself.migrating.get(slot) not in (None, target.node_id):
                raise OperatorError(f"slot {slot} of key {key!r} is already being moved to another node")
            open_slot(slot, source, target)
            source.connection.call("SELECT", database)
            migrate(slot, [to_bytes(key)], database, source, target)
        return slot

    @supervised
    def _finish_move(self, slot: int) -> None:
        """Finish the migration of an open slot between the current primaries of its two shards."""
        self.wait_until_ok()
        with self._topology() as topology, allowing_data_loss(topology.primaries):
            source = next((each for each in topology.primaries if slot in each.myself.migrating), None)
            target = next((each for each in topology.primaries if slot in each.myself.importing), None)
            if source is None or target is None:
                raise OperatorError(f"cannot finish moving slot {slot}: it is no longer open on both primaries")
            others = [primary for primary in topology.primaries if primary not in (source, target)]
            finish_slot(slot, source, target, others, lambda count: None)

    @supervised
    def describe(self) -> str:
        """Return the cluster's status, last commands and last log lines, as shown for a failed test."""
        from .report import cluster_state, describe  # slow to import, and needed only after a failure

        with self._topology() as topology:
            return describe(cluster_state(topology), self.commands_seen, self._group.local)

    def _connections(self) -> list[AdminConnection]:
        """Return a new connection to each responsive node."""
        access = self._group.access
        return [AdminConnection(Address(node.host, node.port), access) for node in self.nodes if node.responsive]

    def _topology(self) -> Topology:
        """Read the topology from the responsive nodes. The caller closes it."""
        members = {member.node_id: member for member in map(read_member, self._connections())}
        unreachable = {
            view.node_id: UnreachableNode(view, "it is not running")
            for member in members.values()
            for view in member.views.values()
            if view.node_id not in members
        }
        return Topology(members, unreachable)

    def _node_at(self, address: Address | None) -> Node:
        return next(node for node in self.nodes if address is not None and node.port == address.port)

    @supervised
    def wait_until_ok(self, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Wait until the responsive nodes serve every slot, agree on the slot map and are in sync.

        Args:
            timeout_s: The most seconds to wait.

        Raises:
            ClusterUnready: On timeout. The message says what is wrong.
        """
        connections = self._connections()
        running = {connection.address for connection in connections}

        def find_problem(members: list[Member]) -> str | None:
            for view in members[0].views.values():
                if view.slot_count and view.address not in running:
                    return f"{view.address} is not running, and no replica has taken over"
            return describe_unready(members)

        try:
            wait_until_members(connections, find_problem, timeout_s)
        finally:
            for connection in connections:
                connection.close()


def _find_database(members: Iterable[Member], key: str | bytes, preferred: int) -> int:
    """Return the lowest database that holds a key, or `preferred` if that one holds it too or none does."""
    holding = {
        database
        for member in members  # including replicas, because the key's primary may be dead
        for database in each_database(member.connection)
        # Unlike EXISTS, this is not redirected, listed in `commands_seen` or affected by injected faults.
        if f"db{database}" in member.info
        and member.connection.call("DEBUG", "DIGEST-VALUE", key) != [_MISSING_KEY_DIGEST]
    }
    return preferred if preferred in holding else min(holding, default=preferred)
