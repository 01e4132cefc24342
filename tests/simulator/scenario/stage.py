"""The state of a running scenario."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Effect, Send
from pyredis_cluster.gossip.model.member import WITNESS
from pyredis_cluster.gossip.model.messages import Kind

from ..cluster import Simulation
from ..hosts import SimNode
from .events import Observer, slots_text

SEED = 1
DELAY_MS = 0.5
LAG_MS = 10.0
FULL_SYNC_MS = 50.0
COMMAND_GAPS_MS = (4.0, 12.0)
NAMES = "abcdefghijklmnopqrstuvwxyz"
GONE = "?"
"""The name of a node ID that no longer exists after a reset."""
KEPT_MAX = 1000
"""The most datagrams that `keep` records."""
DISKS_MAX = 8
"""How many versions of nodes.conf are kept for `restart`."""


@dataclass(slots=True)
class Rule:
    """An action on matching datagrams. `kind` None matches all kinds, and `left` None applies it without limit."""

    action: Callable[[SimNode, Send], list[Send]]
    kind: Kind | None
    sources: set[str]
    targets: set[str]
    left: int | None

    def matches(self, source: str, target: str, kind: int) -> bool:
        return (
            self.left != 0
            and source in self.sources
            and target in self.targets
            and (self.kind is None or self.kind == kind)
        )


class Stage:
    """A simulated cluster whose nodes are named by letters, and the rules that alter its datagrams."""

    def __init__(self) -> None:
        self.rules: list[Rule] = []
        self.kept: list[tuple[SimNode, Send]] = []
        self.disks: dict[str, list[str]] = {}
        self.create_cluster(ClusterConfig(), 0, 0)

    def create_cluster(self, config: ClusterConfig, nodes: int, replicas: int) -> None:
        """Create the cluster, and start observing once it is healthy."""
        self.simulation = Simulation(SEED, nodes, replicas, config)
        self.simulation.delays_ms = (DELAY_MS, DELAY_MS)
        self.simulation.lags_ms = (LAG_MS, LAG_MS)
        self.simulation.full_sync_ms = (FULL_SYNC_MS, FULL_SYNC_MS)
        self.simulation.move_step_ms = (DELAY_MS, DELAY_MS)
        self.simulation.command_gaps_ms = COMMAND_GAPS_MS
        self.observer = Observer(self._name_of, lambda: self.simulation.now_ms)
        for node in self.simulation.nodes:
            self._prepare(node)
        if nodes:
            self.simulation.create()
        self.observer.begin(self.simulation.nodes)
        self.simulation.tap = self._tap

    def _prepare(self, node: SimNode) -> None:
        """Make the node IDs sort like their letters."""
        node.id = f"{node.index + 1:02x}{node.id[2:]}"

    def add_node(self, *, witness: bool = False) -> SimNode:
        """Start a node that is not a member yet."""
        node = self.simulation.add_node()
        self._prepare(node)
        node.start()
        assert node.core is not None
        if witness:
            node.core.change_self(flags=WITNESS)
            node.apply()
        return node

    def layout(self) -> list[str]:
        """Return a line with the role of each node."""
        lines = []
        for node in self.simulation.nodes:
            if node.core is not None:
                record = node.core.myself.record
                owns = f"primary of {slots_text(record.slots)} with configEpoch {record.config_epoch}"
                role = f"replica of {self._name_of(record.primary_id)}" if record.primary_id else owns
                lines.append(f"{self.name(node)}: {role}")
        return lines

    @property
    def names(self) -> str:
        return NAMES[: len(self.simulation.nodes)]

    def node(self, name: str) -> SimNode:
        if len(name) != 1 or name not in self.names:
            raise ValueError(f"no node {name!r}")
        return self.simulation.nodes[NAMES.index(name)]

    def nodes(self, names: str) -> list[SimNode]:
        """Return the nodes in a list such as "a,b", or all of them for "all"."""
        return list(self.simulation.nodes) if names == "all" else [self.node(name) for name in names.split(",")]

    def name(self, node: SimNode) -> str:
        return NAMES[node.index]

    def _name_of(self, node_id: str) -> str:
        return next((self.name(node) for node in self.simulation.nodes if node.id == node_id), GONE)

    def _tap(self, node: SimNode, effects: list[Effect]) -> list[Effect]:
        disks = self.disks.setdefault(node.id, [])
        if (text := node.nodes_file.text) and (not disks or disks[-1] != text):
            disks.append(text)
            del disks[:-DISKS_MAX]
        self.observer.observe(node, effects)
        if not self.rules:
            return effects
        done: list[Effect] = []
        for effect in effects:
            done += self._tamper(node, effect) if isinstance(effect, Send) else [effect]
        return done

    def _tamper(self, source: SimNode, send: Send) -> Sequence[Effect]:
        target = self.simulation.by_ip.get(send.address[0])
        if target is None:
            return [send]
        for rule in self.rules:
            if rule.matches(source.id, target.id, send.message.kind):
                if rule.left is not None:
                    rule.left -= 1
                return rule.action(source, send)
        return [send]
