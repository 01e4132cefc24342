"""Changes of the catalog, and what their replies promise."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from math import inf
from random import Random

from pyredis_cluster.errors import NodeRefused, NodeUnreachable

from .settings import PASSWORD, SESSION_USER
from .timeline import Timeline, Violation
from .world import Node, World

SETTINGS = ("slowlog-max-len", "acllog-max-len")
INDEXES = ("first", "second")
REGISTER_USER = "register"
FIRST_VALUE = 1000


@dataclass
class _Write:
    value: int | None
    start_s: float
    end_s: float = inf
    """When it was acknowledged."""


def _read(node: Node, register: str) -> int | None:
    """Return what is in effect on a node."""
    if register in SETTINGS:
        value = int(node.data.config.text(register))
        return value if value >= FIRST_VALUE else None
    if register in INDEXES:
        entry = node.data.keyspace.databases[0].metadata.entries.get("search", {}).get(b"index:" + register.encode())
        return int(entry.split(b"@@")[1]) if entry else None
    user = node.data.users.get(REGISTER_USER.encode())
    return int(user.selectors[0].keys_text[1:]) if user else None


def read_version(node: Node) -> int:
    """Return the version that a node has saved, and announces with its next message."""
    return node.core.myself.record.catalog.version


def has_accepted_change(node: Node) -> bool:
    return node.core.myself.record.catalog.proposal_epoch != 0


class CatalogChanges:
    """Treats two settings, the key pattern of a user and the prefixes of two indexes as registers, with unique values.

    It also checks that each version has one content, as soon as a member learns it.
    """

    def __init__(self, world: World, *, with_indexes: bool = True) -> None:
        self._world = world
        self._registers = [*SETTINGS, *INDEXES * with_indexes, "users"]
        self._values = count(FIRST_VALUE)
        self._writes = defaultdict[str, list[_Write]](lambda: [_Write(None, 0, 0)])
        self._version = 0
        """The latest acknowledged one."""
        self._versions_at_start: dict[Node, int] = {}
        self._first_learners: dict[int, tuple[int, Node]] = {}
        """For each version, the ID of its change, and the first node that had it."""
        world.timeline.watchers[self] = None

    def change(self, node: Node, rng: Random, registers: Sequence[str] = ()) -> None:
        register = rng.choice(registers or self._registers)
        write = _Write(None if register != "users" and rng.random() < 0.3 else next(self._values), self._now_s)
        self._writes[register].append(write)
        try:
            reply = node.call(*self._encode(register, write.value, rng))
        except NodeRefused as error:
            if " may " not in error.message:
                self._writes[register].remove(write)
        except NodeUnreachable:
            pass
        else:
            write.end_s, self._version = self._now_s, max(self._version, reply if isinstance(reply, int) else 0)

    @property
    def _now_s(self) -> float:
        return self._world.scheduler.now_s

    @staticmethod
    def _encode(register: str, value: int | None, rng: Random) -> tuple[object, ...]:
        is_edit = value is not None and value % 3 == 0  # As from a gateway or the bundled client.
        if register in SETTINGS and is_edit:
            return "CATALOG", "RUN", "CONFIG", "SET", register, value
        if register in SETTINGS:
            return ("CATALOG", "SET", register, value) if value else ("CATALOG", "UNSET", register)
        if register in INDEXES:
            create = "FT.CREATE", register, "PREFIX", 1, f"@@{value}@@", "SCHEMA", "n", "NUMERIC"
            return create if value else ("FT.DROPINDEX", register)
        if is_edit:
            return "CATALOG", "RUN", "ACL", "SETUSER", REGISTER_USER, "reset", "on", f"~{value}"
        lines = [
            f"{REGISTER_USER} on ~{value}",
            f"{SESSION_USER} on >{PASSWORD} ~session:* &* +@all",
            f"node on >{value} ~* &* +@all",
        ]
        login = rng.choice([(), ("masteruser", "node")])  # From then on, each change rotates the nodes' password.
        return "CATALOG", "SET", "users", "\n".join(f"user {line}" for line in lines), *login

    def on_change(self, timeline: Timeline) -> None:
        line = timeline.lines[-1]
        if not (node := next((each for each in self._world.data_nodes if each.machine is timeline.last_writer), None)):
            return
        if "Node configuration loaded" in line:
            self._versions_at_start[node] = self._version
        elif node.server is None or not self._world.settings.is_cluster or len(node.core.nodes) == 1:
            return
        elif "state changed: ok" in line and node.core.health.ok and node.core.health.confirmed:
            if read_version(node) < self._versions_at_start.pop(node, 0):
                timeline.fail("stale-catalog", f"{node} serves without a change from before its start")
        elif "  Catalog: " in line:
            self._check_history(node)

    def _check_history(self, node: Node) -> None:
        assert node.data.catalog is not None
        catalog = node.data.catalog.catalog
        for version, change_id in enumerate(catalog.history, catalog.stamp.version - len(catalog.history) + 1):
            chosen_id, first = self._first_learners.setdefault(version, (change_id, node))
            if chosen_id != change_id:
                self._world.timeline.fail("forked-catalog", f"version {version} differs on {first} and {node}")

    def check(self) -> None:
        """Check the registers of nodes that have settled."""
        for register, writes in self._writes.items():
            found = {node: _read(node, register) for node in self._world.data_nodes}
            latest_s = max(write.start_s for write in writes if write.end_s < inf)
            allowed = {write.value for write in writes if write.end_s >= latest_s}
            value, *others = {*found.values()}
            if others or value not in allowed:
                raise Violation("wrong-catalog", f"{register} is {found} after {writes}")
            creations = [write for write in writes if write.value and write.end_s < inf]
            deletions = [write for write in writes[1:] if not write.value]
            if register in INDEXES and len(creations) > 1 + len(deletions):
                raise Violation("wrong-catalog", f"the index {register} was created twice: {writes}")
            writes[:] = _Write(value, self._now_s, self._now_s), *(each for each in writes if each.end_s == inf)
