"""The cluster that the command line or the dashboard acts on."""

from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

from ..admin.acl import read_login
from ..admin.catalog import LOGIN_ENTRIES, read_catalog
from ..admin.connections import Access, AdminConnection
from ..admin.membership import save_keys
from ..admin.plan import Address
from ..admin.sentinel import GroupStatus, ProcessStatus, read_group
from ..admin.topology import ClusterIdentity, Topology, choose_seed, read_member, read_topology
from ..errors import LaunchError, NodeRefused, NodeUnreachable, OperatorError
from . import processes
from .directory import directory_arguments
from .launcher import LaunchedCluster, LaunchedNode


@dataclass(slots=True)
class Target:
    """The cluster that a command acts on. `local` is None if it was given by address."""

    seeds: list[Address]
    access: Access
    directory: Path
    local: LaunchedCluster | None
    database: int = 0
    identity: ClusterIdentity = field(default_factory=ClusterIdentity, init=False)

    def lock(self) -> AbstractContextManager[None]:
        """Hold `LaunchedCluster.lock`, if the cluster is local."""
        return nullcontext() if self.local is None else self.local.lock()

    @property
    def has_sentinels(self) -> bool:
        """Whether it was created with --sentinel."""
        return self.local is not None and bool(self.local.sentinel_addresses)

    def running_seeds(self) -> list[Address]:
        """Return the known nodes but stopped local ones, or under Sentinel the primary. Raise OperatorError if none."""
        if self.has_sentinels:
            return [self.read_group().require_primary()]
        return self.identity.extend_seeds(self.seeds) if self.local is None else self.local.running_addresses()

    def order_seeds(self) -> list[Address]:
        """Return `running_seeds` with a member first, for a shell, which adopts the cluster of its first node."""
        seeds = self.running_seeds()
        if len(seeds) > 1:
            with suppress(NodeRefused, NodeUnreachable):  # A shell also serves restricted users and busy nodes.
                member = choose_seed(seeds, self.access, self.identity)
                member.connection.close()
                seeds.sort(key=lambda seed: seed != member.address)
        return seeds

    def remove_local_node(self, node: LaunchedNode) -> Path:
        """Stop a node that has left the cluster, and return where its files are kept.

        The node saves its keys first, unless it does not answer.

        Raises:
            LaunchError: If it cannot save its keys. It is left running.
        """
        local = self.require_local()
        if node.process is not None and node.alive:
            processes.set_frozen(node.process, frozen=False)  # A frozen replica may have the last copy.
            try:
                with AdminConnection(Address(local.host, node.port), self.access) as link, suppress(NodeUnreachable):
                    save_keys(read_member(link))
            except OperatorError as error:
                raise LaunchError(
                    f"node {node.port} has left the cluster, but is left running, because its keys may be unsaved: "
                    f"{error}. Stop it with `stop` or `kill`, and then run `del-node {node.port}`."
                ) from None
        return local.remove_node(node)

    def describe_lost_identities(self, topology: Topology) -> list[str]:
        """See `LaunchedCluster.describe_lost_identities`."""
        return [] if self.local is None else [*self.local.describe_lost_identities(topology)]

    def read_group(self) -> GroupStatus:
        """Read the status of local servers and their Sentinels, or raise LaunchError if all are stopped."""
        running = self.require_local().running_addresses()
        found = {each.address: each for each in read_group(running, self.access).processes}
        return GroupStatus([found.get(at) or ProcessStatus(at, "unknown", problem="is stopped") for at in self.seeds])

    def read(self, *, allow_standalone: bool = False) -> Topology:
        """Read the topology of a cluster or, if allowed, of a single server. The caller closes it."""
        if self.local is not None and (self.has_sentinels or not allow_standalone):
            self.local.require_cluster_mode()
        return read_topology(self.running_seeds(), self.access, self.identity, allow_standalone=allow_standalone)

    def start_new_node(self, topology: Topology, port: int, *, witness: bool = False) -> LaunchedNode:
        """Start an empty local node that has the cluster's logins. The caller holds the lock."""
        local, catalog = self.require_local(), read_catalog(topology.members.values())
        entries = {name: value for name, value in catalog.items() if name in LOGIN_ENTRIES}
        login = None if entries else next((read_login(member.connection) for member in topology.primaries), None)
        node = local.add_node(port, witness=witness, login=login)
        try:
            local.save()
            local.seed_catalog(node, entries)
            local.start([node], self.access)
        except BaseException:
            local.remove_node(node)
            raise
        return node

    @property
    def where(self) -> tuple[object, ...]:
        """The options that select this cluster in a suggested command. They never include a password."""
        if self.local is not None:
            return directory_arguments(self.directory)
        user = () if self.access.username == "default" else ("--user", self.access.username)
        return ("--cluster", self.seeds[0], *user, *(self.access.tls.arguments if self.access.tls else ()))

    def require_local(self) -> LaunchedCluster:
        """Return the local cluster, or raise LaunchError if the cluster was given by address."""
        if self.local is None:
            raise LaunchError("this command works only on a local cluster. Omit the address, or use --dir.")
        return self.local
