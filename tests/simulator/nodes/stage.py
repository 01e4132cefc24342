"""The steps of a scripted history of a cluster, whose clients are checked by the oracle of the random runs."""

import signal
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from copy import deepcopy
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Literal

from pyredis_cluster.admin.plan import allocate_slots
from pyredis_cluster.chaos.workloads import find_tags, tag_slot
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.messages import Keyring, Kind, RumorKind, decode, encode
from pyredis_cluster.node.cluster.migration.job import JobState

from .datagrams import between, drop_kinds, reject_kinds
from .faults.state_files import put_file
from .machine import network
from .machine.disk import Directory
from .machine.network import Address, DatagramFilter, DatagramSocket, StreamSocket
from .script import settle, wait_for
from .settings import CLUSTER_SECRET
from .timeline import Violation
from .truth import Truth
from .world import DATA_DIRECTORY, Node, World

REQUEST_INTERVAL_S = 0.02

Nodes = Iterable[Node]
Requests = Literal["writes", "reads", "none"]


class Stage:
    """Clients use one key for each initial shard, on every node that takes itself for its owner.

    Attributes:
        nodes: The primaries, then their replicas in the same order, then the witnesses.
        key: That of the first primary.
        slot: Its slot, which `migrate` moves.
    """

    def __init__(self, world: World) -> None:
        network.RETRANSMIT_S, world.network.latency_s, world.network.reports_refusals = 0.01, 0.0005, True
        world.network.buffer_bytes, world.network.short_io_rate = 1 << 20, 0
        shards = {str(first): range(first, last + 1) for first, last in allocate_slots(world.settings.shards)}
        self._keys = [tag for [tag] in find_tags(shards, 1).values()]
        self.world = world
        self._truth = Truth(world)
        self._faults = ExitStack()
        self._stalls: dict[Node, ExitStack] = {}
        self._requests: dict[Node, Requests] = dict.fromkeys(world.data_nodes, "writes")
        self.nodes = world.nodes
        self.key, self.slot = self._keys[0], tag_slot(self._keys[0])
        for node, key in product(world.data_nodes, self._keys):
            world.applications[0].spawn("client", partial(self._send_requests, node, key))
        self.sleep(0.05)

    def sleep(self, seconds: float) -> None:
        self.world.scheduler.sleep(seconds)

    def wait_for(self, condition: Callable[[], object]) -> None:
        wait_for(self.world, condition)

    def finish(self) -> None:
        """End all faults, and check every key on every node. In sync mode, a script must leave a good copy."""
        self._require_no_loss()
        self.heal()
        self.unstall(*self._stalls)
        self.start(*self.nodes)
        self.set_requests("writes", *self._requests)
        self.sleep(0.1)
        self.set_requests("none", *self._requests)
        settle(self.world)
        self._truth.check()
        self._require_no_loss()

    def _require_no_loss(self) -> None:
        if self.world.settings.is_sync and self._truth.replies.losses:
            raise Violation("lost-write", "a leader has dropped acknowledged writes")

    # Clients

    def set_requests(self, requests: Requests, *nodes: Node) -> None:
        self._requests.update(dict.fromkeys(nodes, requests))

    def _send_requests(self, node: Node, key: str) -> None:
        def is_due() -> bool:
            return self._requests[node] != "none" and node.is_ready and node.data.cluster.owns_all([tag_slot(key)])

        while True:
            with suppress(OperatorError), ExitStack() as stack:
                connection = stack.enter_context(node.connect()) if is_due() else None
                while connection and is_due():
                    connection.call("INCR" if self._requests[node] == "writes" else "GET", key)
                    self.sleep(REQUEST_INTERVAL_S)
            self.sleep(REQUEST_INTERVAL_S)

    # Processes and files

    def kill(self, *nodes: Node) -> None:
        for node in nodes:
            node.process.terminate(signal.SIGKILL)

    def start(self, *nodes: Node) -> None:
        for node in nodes:
            node.start()

    def start_witnesses(self, count: int) -> list[Node]:
        witnesses = [self.world.create_data_node() for _ in range(count)]
        for node in witnesses:
            node.arguments += "--cluster-witness", "yes"
            node.start()
        return witnesses

    def invite(self, *nodes: Node, at: Node) -> None:
        """Run CLUSTER MEET, and give the new nodes some time to become voters."""
        for node in nodes:
            at.call("CLUSTER", "MEET", node.address.host, node.address.port)
        self.sleep(0.3)

    def add_witnesses(self, count: int, *, at: Node) -> None:
        self.invite(*self.start_witnesses(count), at=at)
        self.wait_for(lambda: all(len(node.core.view.voter_ids()) == len(self.nodes) for node in self.nodes))

    def copy_data(self, node: Node) -> Directory:
        directory = node.machine.disk.find(f"{DATA_DIRECTORY}/appendonlydir")
        assert isinstance(directory, Directory)
        return deepcopy(directory)

    def replace_data(self, node: Node, files: Directory | None = None) -> None:
        """Give a stopped node the files of `copy_data`, or an empty AOF, so that it cannot notice the loss."""
        disk, path = node.machine.disk, f"{DATA_DIRECTORY}/appendonlydir"
        directory, name = disk.split(path)
        directory.change({name: files or Directory()})
        if files is None:
            put_file(disk, f"{path}/appendonly.aof.manifest", b"file appendonly.aof.1.incr.aof seq 1 type i\n")
            put_file(disk, f"{path}/appendonly.aof.1.incr.aof", b"")
        self._truth.on_files_changed(node)

    # The network

    def heal(self) -> None:
        """End all faults of the network, except stalls."""
        self._faults.close()

    def cut(self, sources: Nodes, targets: Nodes) -> None:
        paths = [(source.machine, target.machine) for source, target in product(sources, targets)]
        self._faults.enter_context(self.world.network.cut(paths))

    def isolate(self, *side: Node) -> None:
        self._faults.enter_context(self.world.partition(side, self.nodes))

    def _filter(self, sources: Nodes, targets: Nodes, apply: DatagramFilter) -> None:
        self._faults.enter_context(self.world.network.filter_datagrams(between(sources, targets, apply)))

    def drop(self, kind: Kind, sources: Nodes, targets: Nodes) -> None:
        self._filter(sources, targets, drop_kinds([kind]))

    def hide_behind_firewall(self, node: Node) -> None:
        """Get a node marked as failed without its knowledge. It still gets its leases."""
        self._filter(self.nodes, [node], reject_kinds({*Kind} - {Kind.LEASE_GRANT}))
        self.censor(self.nodes, [node])

    def censor(self, sources: list[Node], targets: list[Node], kinds: Iterable[RumorKind] = RumorKind) -> None:
        """Remove rumors from datagrams, and stop anti-entropy. A promise keeps its rumors, because it needs them."""
        keyring, hidden = Keyring([CLUSTER_SECRET.encode()]), {*kinds}

        def strip(sock: DatagramSocket, to: Address, data: bytes) -> bytes:
            message = decode(data, keyring)
            rumors = tuple(each for each in message.rumors if each[0] not in hidden or message.kind == Kind.PROMISE)
            return encode(replace(message, rumors=rumors), keyring)

        self._filter(sources, targets, strip)
        self._faults.enter_context(self.world.stall_exchanges(sources, targets))

    def hold_stream(self, replica: Node) -> None:
        """Hold up a node's replication link, and any new one, until `unstall`."""
        self._stalls.setdefault(replica, ExitStack()).enter_context(self.world.stall_streams([replica], self.nodes))

    def stall(self, *replicas: Node) -> None:
        """Close the replication links of these nodes, and keep them down."""
        for replica in replicas:
            self.hold_stream(replica)
            primaries = {node.client_endpoint for node in self.nodes}
            for sock in replica.process.descriptors.values():
                if isinstance(sock, StreamSocket) and sock.peer and sock.peer.address in primaries:
                    sock.reset()
                    sock.peer.reset()

    def unstall(self, *replicas: Node) -> None:
        for replica in replicas:
            self._stalls.pop(replica).close()

    def force_full_sync(self, replica: Node) -> None:
        """Let a stalled replica reconnect, and need more than the backlog has."""
        self.stall(replica)
        replica.call("DEBUG", "CHANGE-REPL-ID")
        self.unstall(replica)

    # The operator

    def send(self, node: Node, *command: object) -> None:
        """Run a command that the node may reject, or whose reply it may hold back. Wait only briefly for that."""

        def call() -> None:
            with suppress(OperatorError):
                node.call(*command)

        thread = self.world.operator.spawn("command", call)
        self.world.scheduler.wait(thread, lambda: thread.is_done, REQUEST_INTERVAL_S)

    def force_failover(self, replica: Node, mode: str = "FORCE") -> None:
        self._truth.rules.on_forced(replica)
        self.send(replica, "CLUSTER", "FAILOVER", mode)

    def migrate(self, source: Node, target: Node, slot: int | None = None) -> None:
        """Start to move a slot, by default `slot`."""
        slot = self.slot if slot is None else slot
        self.send(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)

    def migrate_until_handoff(self, source: Node, target: Node, action: Callable[[], None]) -> None:
        """Start to move `slot`, and act just before the source asks the target to claim it."""
        actions = [action]

        def is_handing_off() -> bool:
            return any(job.state is JobState.HANDOFF for job in source.data.migrations.jobs())

        source.interrupt_when(is_handing_off, lambda: actions.pop()())
        self.migrate(source, target)
        self.wait_for(lambda: not actions)
