"""The machines of a run, and the real nodes on them."""

import os
import signal
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from itertools import count, product
from math import inf
from random import Random
from typing import Any

from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address, allocate_slots
from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.nodes_conf import BUS_PORT_OFFSET
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.local.sentinel import plan_group, select_settings
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.main import create_server
from pyredis_cluster.node.networking.listeners import ListenError
from pyredis_cluster.node.sentinel.core.monitor import Monitor
from pyredis_cluster.node.server.base import Server
from pyredis_cluster.node.server.data_node import DataNode
from pyredis_cluster.node.server.dataless import SentinelServer
from pyredis_cluster.node.storage.codecs.errors import LoadError

from .machine.disk import File
from .machine.event_loop import run_trio
from .machine.network import Network
from .machine.process import Machine, Process
from .machine.scheduler import Scheduler
from .settings import CLUSTER_SECRET, SHORT_TIMES, Settings
from .timeline import Timeline, Violation

CONFIG_FILE = "/etc/node.conf"
DATA_DIRECTORY = "/data"
NODES_FILE = f"{DATA_DIRECTORY}/nodes.conf"
GATEWAY_PORT = 6379
NEIGHBOR_KEY = b"neighbor"
RESTART_DELAY_S = 0.4
"""When the supervisor starts a node that has exited by itself."""
RECOVERY_TIMEOUT_S = 20.0
"""Twice the longest fixed timeouts of a node, such as that for a silent migration target."""
RECOVERY_NODE_TIMEOUTS = 12
"""How long slow machines get instead."""


class Node:
    """A machine whose supervisor keeps one server running.

    Attributes:
        server: The latest one, even after its process has ended. None while it is being built.
        may_exit: Whether a fault excuses an exit with an error.
        is_supervised: Whether it starts again after it has exited by itself.
        ready_s: When it last began to serve.
        forgotten_epoch: The last epoch in which it has cast a vote that an old file has erased.
        forgotten_promises: Likewise, the epochs that it has promised.
    """

    process: Process

    def __init__(self, world: World, name: str, *arguments: str) -> None:
        self.name = name
        self.machine = world.add_machine(name)
        self.machine.delay_s = world.settings.slow_round_trip_s / 4  # Both ends add it, in both directions.
        self.machine.disk.sync_s = world.settings.slow_sync_s or self.machine.disk.sync_s
        self.machine.after_power_cut.append(self._note_lost_pages)
        self.address = Address(self.machine.ip, next(world.ports))
        self.server: Server | None = None
        self.is_running = self.is_ready = self.may_exit = False
        self.is_supervised = True
        self.ready_s = -inf
        self.forgotten_epoch = 0
        self.forgotten_promises: set[int] = set()
        self._world = world
        self.arguments = [*arguments]
        world.nodes.append(self)

    def __repr__(self) -> str:
        return self.name

    @property
    def client_endpoint(self) -> tuple[str, int]:
        return self.address.host, self.address.port

    @property
    def bus_endpoint(self) -> tuple[str, int]:
        return self.address.host, self.address.port + BUS_PORT_OFFSET

    @property
    def data(self) -> DataNode:
        assert isinstance(self.server, DataNode)
        return self.server

    @property
    def core(self) -> ClusterCore:
        return self.data.cluster.core

    @property
    def monitor(self) -> Monitor:
        assert isinstance(self.server, SentinelServer)
        return self.server.sentinel.core.monitors[SERVICE_NAME]

    def install(self, *directives: tuple[str, object]) -> None:
        """Write the config file. It has the usual cluster secret, unless `directives` has another."""
        directives = ("cluster-secret", CLUSTER_SECRET), *directives
        own = {"bind": self.machine.ip, "port": self.address.port, "dir": DATA_DIRECTORY, "protected-mode": "no"}
        disk = self.machine.disk
        for directory in (os.path.dirname(CONFIG_FILE), DATA_DIRECTORY):
            disk.mkdir(directory)
        file = disk.open(CONFIG_FILE, os.O_CREAT)
        assert isinstance(file, File)
        file.data += "".join(f"{name} {value}\n" for name, value in (*directives, *own.items())).encode()
        disk.sync_all()

    def start(self) -> None:
        """Turn the machine on and start the server, unless it is running or has been retired."""
        if not self.is_running and self not in self._world.retired:
            self.is_running = self.machine.is_on = True
            self.server, self.process = None, Process(self.machine)
            self.process.watchers[self] = None
            self.process.spawn("main", self._main)

    def _main(self) -> None:
        process, config = self.process, Config()
        try:
            config.load_args([CONFIG_FILE, *self.arguments])
            self.server = server = create_server(config)
            if isinstance(server, SentinelServer):
                for name, duration_ms in self._world.settings.sentinel.timing.items():
                    server.sentinel.context.timing.set(name, str(duration_ms))
            status = run_trio(process, partial(server.run, self._on_ready))
        except (ConfigFileError, ListenError, LoadError) as error:
            self._world.timeline.note(self.name, str(error))
            status = 1
        process.exit(status)

    def _note_lost_pages(self) -> None:
        for name, file in self.machine.disk.root.walk():
            if isinstance(file, File) and file.has_lost_page:
                file.has_lost_page = False
                self._world.timeline.note(self.name, f"[an unsynced page of {name} is lost]")

    def _on_ready(self) -> None:
        self.is_ready, self.ready_s = True, self._world.scheduler.now_s

    def move_to(self, address: Address) -> None:
        """Give a stopped node another address."""
        self.address, self.machine.ip = address, address.host
        self._world.network.machines[address.host] = self.machine
        self.arguments = ["--bind", address.host, "--port", str(address.port)]

    def interrupt_when(self, condition: Callable[[], object], action: Callable[[], None]) -> None:
        """Kill or freeze the process just before its first send or disk operation at which a condition holds."""
        process = self.process

        def check() -> None:
            if self.is_ready and condition():
                process.before_output = None
                action()
                process.sleep(0)

        process.before_output = check

    def on_change(self, process: Process) -> None:
        """Handle the end of the process."""
        assert process.wait_status is not None
        world, status = self._world, os.waitstatus_to_exitcode(process.wait_status)
        if status > 0 and not self.may_exit:
            world.timeline.fail("exited", world.timeline.lines[-1].strip())
        world.timeline.note(self.name, f"[exit status {status}]" if self.machine.is_on else "[power cut]")
        for hook in world.on_exit:
            hook(self, status)
        self.is_running = self.is_ready = False
        if status >= 0 and self.is_supervised:
            world.scheduler.call_later(RESTART_DELAY_S, lambda: self.start() if self.process is process else None)

    def connect(self, access: Access | None = None) -> AdminConnection:
        return AdminConnection(self.address, access or self._world.access)

    def call(self, *args: Any, timeout_ms: float | None = None, access: Access | None = None) -> Any:
        """Run a command on a new connection, or raise OperatorError."""
        with self.connect(access) as connection:
            return connection.call(*args, timeout_ms=timeout_ms)


class World:
    """Everything that runs. `operator` is the process of the tools and the checks, which no fault touches.

    Attributes:
        data_nodes: The servers with data. In a cluster, those that are members or are being invited.
        neighbors: The nodes of a second cluster. They have another password, which keeps the clients out.
        address_reused_until_s: When one of the neighbors last had a member's address. It is infinite meanwhile.
    """

    def __init__(self, seed: int, settings: Settings) -> None:
        self.seed = seed
        self.settings = settings
        self.access = Access(password=settings.password, timeout_ms=2 * settings.timeout_ms)
        self.neighbor_access = replace(self.access, password="neighbor")
        self.ports = count(7000)
        self.is_changing_members = False
        self.address_reused_until_s = -1.0
        self.scheduler = Scheduler()
        self.timeline = Timeline(self.scheduler)
        self.network = Network(self.scheduler, self.create_rng("network"))
        if settings.is_slow:  # A window below any kernel's would take dozens of round trips or fsyncs for one reply.
            self.network.buffer_bytes = max(self.network.buffer_bytes, 1 << 16)
        self.recovery_timeout_s = max(RECOVERY_TIMEOUT_S, RECOVERY_NODE_TIMEOUTS * settings.timeout_ms / 1000)
        self.on_exit: list[Callable[[Node, int], None]] = []
        self.nodes: list[Node] = []
        self.retired: list[Node] = []
        self.machines: list[Machine] = []
        self.data_nodes = [Node(self, f"n{index}") for index in range(settings.shards * (1 + settings.replicas))]
        sentinels = settings.sentinel.count if settings.has_sentinels else 0
        self.sentinels = [Node(self, f"s{index}", "--sentinel") for index in range(sentinels)]
        self.relays = [Node(self, "relay")] if settings.is_cluster and seed % 5 == 0 else []
        self.neighbors = [Node(self, f"other{index}") for index in range(2 * settings.has_neighbor)]
        self.applications = [Process(self.add_machine(f"app{index}")) for index in range(2)]
        self.operator = Process(Machine(self.network, "admin", "10.0.1.1", self.create_rng("admin")))
        for process in (*self.applications, self.operator):
            process.machine.call_cost_ns = 0  # They hold real locks, so they must not be preempted.

    def create_rng(self, purpose: str) -> Random:
        """Return a separate stream, so that leaving a fault out changes as little else as possible."""
        return Random(f"{self.seed} {purpose}")

    def add_machine(self, name: str) -> Machine:
        machine = Machine(self.network, name, f"10.0.0.{100 + len(self.machines)}", self.create_rng(name))
        machine.disk.page_bytes = self.settings.page_bytes
        self.machines.append(machine)
        return machine

    def wait_until(self, kind: str, find_problem: Callable[[], str | None], interval_s: float = 0.03) -> None:
        """Wait until there is no problem. One that lasts is a violation of this kind."""
        deadline_s, epoch = self.scheduler.now_s + self.recovery_timeout_s, self._find_current_epoch()
        while problem := find_problem():
            if self.scheduler.now_s > deadline_s:
                self._note_epochs_since(epoch)
                raise Violation(kind, problem)
            self.scheduler.sleep(interval_s * self.settings.slowdown)
            interval_s *= 1.05

    @contextmanager
    def requiring_progress(self, action: str) -> Iterator[None]:
        """Treat an OperatorError in the block as a violation."""
        epoch = self._find_current_epoch()
        try:
            yield
        except OperatorError as error:
            self._note_epochs_since(epoch)
            raise Violation("stalled", f"{action} fails: {error}") from None

    def _find_current_epoch(self) -> int:
        members = [node for node in self.data_nodes if node.is_ready and self.settings.is_cluster]
        return max((node.core.view.current_epoch for node in members), default=0)

    def _note_epochs_since(self, epoch: int) -> None:
        """Show whether ballots have been failing, which most of them do not log."""
        if (used := self._find_current_epoch() - epoch) > 0:
            self.timeline.note("", f"[{used} epochs were used up meanwhile]")

    # The network

    def partition(self, side: Iterable[Node], others: Iterable[Node] | None = None) -> AbstractContextManager[None]:
        """Cut some nodes off from others, by default from all. The operator still reaches both sides."""
        near = [node.machine for node in side]
        far = [node.machine for node in others or self.nodes if node.machine not in near]
        return self.network.cut([*product(near, far), *product(far, near)])

    def stall_streams(self, sources: Iterable[Node], targets: Iterable[Node]) -> AbstractContextManager[None]:
        """Hold up the replication links and migrations that some nodes open to others."""
        return self.network.block_ports(
            [(near.machine, far.client_endpoint) for near, far in product(sources, targets)]
        )

    def stall_exchanges(self, side: Sequence[Node], others: Sequence[Node]) -> AbstractContextManager[None]:
        """Hold up the bus's TCP connections between two groups of nodes."""
        pairs = [*product(side, others), *product(others, side)]
        return self.network.block_ports([(near.machine, far.bus_endpoint) for near, far in pairs])

    # Deployment

    def deploy(self) -> None:
        """Install and start all nodes, and tell them their roles."""
        settings = self.settings
        for node in self.data_nodes:
            self._install_data_node(node)
        for node in self.neighbors:
            self._install_neighbor(node)
        for node in self.relays:
            seeds = " ".join(f"{self.host_of(each)}:{each.address.port}" for each in self.data_nodes)
            node.install(("gateway-nodes", seeds), ("gateway-port", GATEWAY_PORT), ("tcp-keepalive", 2))
        if self.sentinels:
            self._install_sentinels()
        for node in self.nodes:
            node.start()
        self.wait_until("unavailable", self.find_stopped, 0.002)
        if settings.is_cluster:
            self._form_cluster()
        if self.neighbors:
            self._form_neighbor()

    def create_data_node(self) -> Node:
        """Install a new machine, which is not a member yet."""
        self._install_data_node(node := Node(self, f"n{len(self.machines)}"))
        return node

    def retire(self, node: Node) -> None:
        """Stop a former member for good."""
        self.timeline.note("", f"[{node} has left]")
        self.data_nodes.remove(node)
        self.nodes.remove(node)
        self.retired.append(node)
        node.process.terminate(signal.SIGKILL)

    def _install_data_node(self, node: Node) -> None:
        node.install(*self.settings.directives.items(), ("enable-debug-command", "yes"), *self._list_role(node))

    def _install_neighbor(self, node: Node) -> None:
        names = "cluster-secret", "cluster-allow-insecure-bus", "cluster-databases", "cluster-unsharded-databases"
        shared = {name: self.settings.directives[name] for name in (*names, "databases", *SHORT_TIMES)}
        own = {"cluster-enabled": "yes", "appendonly": "yes", "appendfsync": "always", "hz": 1}
        node.install(*(shared | own).items(), ("requirepass", self.neighbor_access.password))

    def _form_neighbor(self) -> None:
        """Form a cluster of two primaries, with one key and one change of its catalog."""
        (first, second), access = self.neighbors, self.neighbor_access
        for epoch, (node, bounds) in enumerate(zip(self.neighbors, allocate_slots(2), strict=True), start=100):
            node.call("CLUSTER", "ADDSLOTSRANGE", *bounds, access=access)
            node.call("CLUSTER", "SET-CONFIG-EPOCH", epoch, access=access)  # Its claims would win.
        first.call("CLUSTER", "MEET", second.address.host, second.address.port, access=access)
        self.wait_until(
            "unavailable", lambda: next((f"{n} is down" for n in self.neighbors if not n.core.health.ok), None)
        )
        first.call("CATALOG", "SET", "slowlog-max-len", 2_000_000, access=access)
        owner = first if first.data.cluster.owns_all([key_slot(NEIGHBOR_KEY)]) else second
        owner.call("SET", NEIGHBOR_KEY, 1, access=access)

    def host_of(self, node: Node) -> str:
        return node.name if self.settings.uses_hostnames and not self.sentinels else node.machine.ip

    def _list_role(self, node: Node) -> list[tuple[str, object]]:
        if self.settings.is_cluster:
            hostname = node.name if self.settings.uses_hostnames else '""'
            return [("cluster-enabled", "yes"), ("gateway-port", GATEWAY_PORT), ("cluster-announce-hostname", hostname)]
        # With a read-only config file, a server returns to its first role whenever it restarts.
        login = f">{self.settings.password}" if self.settings.password else "nopass"
        acl: list[tuple[str, object]] = [("user", f"default on {login} ~* &* +@all -config|rewrite")]
        acl *= self.settings.sentinel.has_read_only_configs
        if not (index := self.data_nodes.index(node)):
            return acl
        upstream = self.data_nodes[0 if self.sentinels else node.machine.rng.randrange(index)]
        return [*acl, ("replicaof", f"{self.host_of(upstream)} {upstream.address.port}")]

    def _install_sentinels(self) -> None:
        plan = plan_group([each.address for each in self.data_nodes], [each.address for each in self.sentinels])
        options = self.settings.directives | self.settings.sentinel.options
        shared = select_settings([(name, str(value)) for name, value in options.items()], is_sentinel=True)
        for node in self.sentinels:
            node.install(*plan[node.address], *shared, ("tcp-keepalive", 2))

    def _form_cluster(self) -> None:
        nodes, shards = self.data_nodes, self.settings.shards
        for node, bounds in zip(nodes, allocate_slots(shards), strict=False):
            node.call("CLUSTER", "ADDSLOTSRANGE", *bounds)
        for epoch, node in enumerate(nodes, start=1):
            node.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for node in nodes[1:]:
            nodes[0].call("CLUSTER", "MEET", node.address.host, node.address.port)
        self.wait_until("unavailable", self.find_disagreement, 0.005)
        for index, node in enumerate(nodes[shards:]):
            node.call("CLUSTER", "REPLICATE", nodes[index % shards].core.myself.id)

    # What only the simulation can see: the state of all nodes at one instant

    def list_primaries(self) -> list[Node]:
        return [node for node in self.data_nodes if node.is_ready and not node.data.state.is_replica]

    def list_replicas(self) -> list[Node]:
        return [node for node in self.data_nodes if node.is_ready and node.data.state.is_replica]

    def list_shards(self) -> list[list[Node]]:
        """Return each primary with the replicas that have its history."""
        replicas = {node: node.data.replication.identity.replid for node in self.list_replicas()}
        return [
            [
                primary,
                *(node for node, replid in replicas.items() if replid == primary.data.replication.identity.replid),
            ]
            for primary in self.list_primaries()
        ]

    def find_stopped(self) -> str | None:
        return next((f"{node} does not serve" for node in self.nodes if not node.is_ready), None)

    def find_disagreement(self) -> str | None:
        if self.settings.is_cluster:
            digests = {node.core.view.digest for node in self.data_nodes}
            return "the nodes disagree on the cluster's state" if len(digests) > 1 else None
        if len(primaries := self.list_primaries()) != 1:
            return f"the primaries are {primaries}"
        for node in self.sentinels:
            if node.monitor.group.primary.address.port != primaries[0].address.port:
                return f"{node} does not take {primaries[0]} for the primary"
        return None
