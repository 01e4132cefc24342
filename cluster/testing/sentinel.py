"""A primary, its replicas and their Sentinels, as real processes for tests."""

from collections.abc import Iterable, Sequence

from ..admin.plan import Address
from ..admin.sentinel import SERVICE_NAME, GroupStatus, fail_over_group, read_group, wait_for_group
from ..admin.waiting import READY_TIMEOUT_S
from ..local.sentinel import REPLICAS, SENTINELS
from .group import Lifecycle, Modules, NodeGroup, Settings, Users
from .node import Node, partition
from .supervisor import supervised


class LocalSentinel(Lifecycle):
    """Standalone servers under Sentinel, on 127.0.0.1.

    Start it with a `with` or `async with` block, or with `start`. It never outlives the process that started it.

    ```python
    with LocalSentinel(settings={"down-after-milliseconds": 500}) as group:
        client = redis.Sentinel(group.addresses).master_for(group.service_name)
    ```

    Args:
        replicas: The number of replicas.
        sentinels: The number of Sentinels. The quorum is a majority of them.
        settings: redis.conf directives for the servers, and options of SENTINEL SET.
        port: The first server's port. The others and the Sentinels follow. By default, free ports are chosen.
        tls: Whether to accept only TLS, with generated certificates.
        password: The default user's password, on the servers and on the Sentinels.
        users: Further ACL users of the servers, and their rules. See `Node.url_for`.
        modules: Python modules to load, each as a file, an import path or an imported module.

    Attributes:
        service_name: The name under which the primary is monitored.
        servers: The primary and the replicas. The initial primary comes first.
        sentinels: The Sentinels.
    """

    service_name = SERVICE_NAME
    _COPIED = ("_group", "_nodes")

    def __init__(
        self,
        replicas: int = REPLICAS,
        sentinels: int = SENTINELS,
        *,
        settings: Settings | None = None,
        port: int | None = None,
        tls: bool = False,
        password: str | None = None,
        users: Users | None = None,
        modules: Modules = (),
    ) -> None:
        if sentinels < 1 or replicas < 0:
            raise ValueError(f"expected at least 1 Sentinel and 0 replicas, not {sentinels} and {replicas}")
        self._group = NodeGroup(
            1, replicas, settings, port, tls=tls, password=password, users=users, modules=modules, sentinels=sentinels
        )
        self._nodes = tuple(Node(self._group, index) for index in range(self._group.size))
        self.servers: Sequence[Node] = self._nodes[:-sentinels]
        self.sentinels: Sequence[Node] = self._nodes[-sentinels:]
        self._group.handles.append(self)

    @supervised
    def __repr__(self) -> str:
        return f"<LocalSentinel {' '.join(str(connection.address.port) for connection in self._group.connections)}>"

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """The host and port of each Sentinel, as clients take them."""
        return [(node.host, node.port) for node in self.sentinels]

    @property
    @supervised
    def primary(self) -> Node:
        """The server that the Sentinels name. After `Node.kill`, that is the dead one until `wait_until_ok` returns."""
        return self._node_at(self._read().require_primary())

    @property
    @supervised
    def replicas(self) -> list[Node]:
        """The responsive replicas."""
        return [self._node_at(each.address) for each in self._read().with_role("replica")]

    @supervised
    def failover(self) -> Node:
        """Replace the primary without losing any write, and return the new one.

        Raises:
            OperatorError: If no replica can take over.
        """
        self._group.is_tainted = True
        return self._node_at(fail_over_group(self._responsive_addresses(), self._group.access))

    def partition(self, *sides: Iterable[Node]) -> None:
        """Split the servers and Sentinels into groups that cannot reach each other, until `heal`.

        Clients can still reach every process, and an isolated primary goes on accepting writes.

        Args:
            *sides: One collection of nodes per group. All other nodes form one more group.
        """
        partition(self._nodes, sides)

    def heal(self) -> None:
        """End a partition. Call `wait_until_ok` to wait for the processes to agree again."""
        partition(self._nodes, ())

    @supervised
    def wait_until_ok(self, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Wait until the responsive processes agree on a working primary, and the replicas are in sync.

        Args:
            timeout_s: The most seconds to wait.

        Raises:
            ClusterUnready: On timeout. The message says what is wrong.
        """
        wait_for_group(self._responsive_addresses(), self._group.access, timeout_s)

    @supervised
    def describe(self) -> str:
        """Return the status, last commands and last log lines, as shown for a failed test."""
        from .report import describe, group_state  # slow to import, and needed only after a failure

        return describe(group_state(self._read()), self.commands_seen, self._group.local)

    def _responsive_addresses(self) -> list[Address]:
        return [Address(node.host, node.port) for node in self._nodes if node.responsive]

    def _read(self) -> GroupStatus:
        return read_group(self._responsive_addresses(), self._group.access)

    def _node_at(self, address: Address) -> Node:
        return next(node for node in self._nodes if node.port == address.port)
