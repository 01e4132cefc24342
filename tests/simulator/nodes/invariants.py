"""Safety rules that are checked at every step, because their breach need not cause a wrong reply."""

import re
from collections.abc import Callable

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.member import NO_CATALOG
from pyredis_cluster.gossip.model.messages import Kind, Message, decode
from pyredis_cluster.gossip.model.nodes_conf import SavedState, load
from pyredis_cluster.gossip.model.sync_set import unpack_sync_set
from pyredis_cluster.node.cluster.migration.job import JobState
from pyredis_cluster.node.cluster.migration.migrations import Migrations
from pyredis_cluster.node.cluster.migration.outgoing import OutgoingMigration
from pyredis_cluster.node.persistence.snapshots import Persistence
from pyredis_cluster.node.storage.journal.epoch import DataEpoch

from .datagrams import read_kind
from .edits import intercept
from .machine.disk import File
from .machine.network import Address
from .machine.process import Machine, Process
from .timeline import Timeline, current_process
from .world import CONFIG_FILE, NODES_FILE, Node, World

_BALLOT_KINDS = {Kind.AUTH_ACK, Kind.PREPARE, Kind.PROMISE, Kind.SYNC_PROPOSE, Kind.SYNC_ACCEPTED}
_BALLOT_KINDS |= {Kind.CATALOG_REQUEST, Kind.CATALOG_VOTE}
_LASTING_VARIABLES = "lastVoteEpoch", "durability", "inSyncSets", "removals", "learners", "promotions", "finalPositions"
_SENTINEL_VOTES = (
    re.compile(rb"is-master-down-by-addr\r\n(?:.+\n){5}(?P<epoch>\d+)\r\n\$40\r\n(?P<leader>\w{40})"),
    re.compile(rb"\*3\r\n:[01]\r\n\$40\r\n(?P<leader>\w{40})\r\n:(?P<epoch>\d+)\r"),
)
"""A candidate's request, which implies its own vote, and a voter's reply."""


class ElectionAudit:
    """A voter syncs each vote before sending it, and stands by it, also after a restart. An epoch has one writer."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._fail = world.timeline.fail
        self._votes: dict[tuple[str, int], Address] = {}
        self._writers: dict[tuple[str, tuple[int, int]], Node] = {}
        self._shards: dict[tuple[Address, int], str] = {}
        """The shard for which a proposer uses an epoch."""
        self._promises: dict[tuple[str, str], int] = {}
        """The highest epoch that each voter has promised for each shard."""
        intercept(ClusterCore, "__init__", self._check_restart)

    def on_datagram(self, source: Address, target: Address, data: bytes) -> None:
        node = next(each for each in self._world.nodes if each.machine.ip == source[0])
        if not node.is_ready:
            return
        # The heartbeat thread sends BUSY at any time, even while the event loop is halfway through a promotion.
        if (kind := read_kind(data)) != Kind.BUSY:
            self._check_writer(node)
        if kind not in _BALLOT_KINDS:
            return
        is_sync = self._world.settings.is_sync  # Only that mode needs durable promises, and a change of it voids them.
        match kind, decode(data, node.data.bus_secret.keyring).body:
            case Kind.AUTH_ACK, (epoch, _):
                self._check_vote(node, target, epoch)
            case Kind.PREPARE, (shard, epoch, _):
                self._shards[source, epoch] = shard.hex()
            case Kind.SYNC_PROPOSE, (packed, _):
                sync_set = unpack_sync_set(packed)
                self._shards[source, sync_set.epoch] = sync_set.shard_id
            case Kind.PROMISE, (epoch, True, _) if is_sync and (target, epoch) in self._shards:
                self._check_promise(node, self._shards[target, epoch], epoch)
            case Kind.SYNC_ACCEPTED, (epoch, version, True, _) if is_sync and (target, epoch) in self._shards:
                self._check_acceptance(node, self._shards[target, epoch], (epoch, version))
            case Kind.CATALOG_REQUEST | Kind.CATALOG_VOTE, (epoch, _, _, _, *stamp):
                saved = _read_saved(node).catalog_vote
                if saved.promised_epoch < epoch or NO_CATALOG != saved.stamp < tuple(stamp[: len(saved.stamp)]):
                    self._fail("unsaved-vote", f"{node} votes on the catalog before that is on disk")

    def _check_writer(self, node: Node) -> None:
        epoch = node.data.journal.epoch
        if epoch.shard_id and epoch.end_offset is None and not node.data.state.is_replica:
            writer = self._writers.setdefault((epoch.shard_id, epoch.numbers), node)
            if writer is not node:
                self._fail("two-leaders", f"{writer} and {node} write under the epoch {epoch.numbers}")

    def _check_vote(self, node: Node, candidate: Address, epoch: int) -> None:
        # The guide to the catalog: "nodes.conf holds all of a node's votes, so do not restore an old copy".
        is_second = self._votes.setdefault((node.core.myself.id, epoch), candidate) != candidate
        if is_second and epoch > node.forgotten_epoch:
            self._fail("second-vote", f"{node} votes again in epoch {epoch}")
        if _read_saved(node).last_vote_epoch < epoch:
            self._fail("unsaved-vote", f"{node} votes in epoch {epoch} before that is on disk")

    def _check_promise(self, node: Node, shard_id: str, epoch: int) -> None:
        self._check_promise_kept(node, shard_id, epoch)
        self._promises[node.core.myself.id, shard_id] = epoch
        if _read_saved(node).promises.get(shard_id, 0) < epoch and node.core.member_index.shard(shard_id):
            self._fail("unsaved-vote", f"{node} promises epoch {epoch} before that is on disk")

    def _check_acceptance(self, node: Node, shard_id: str, ballot: tuple[int, int]) -> None:
        self._check_promise_kept(node, shard_id, ballot[0])
        saved = [(each.epoch, each.version) for each in _read_saved(node).sync_sets if each.shard_id == shard_id]
        if max(saved, default=(0, 0)) < ballot and node.core.member_index.shard(shard_id):
            self._fail("unsaved-vote", f"{node} accepts the in-sync set {ballot} before that is on disk")

    def _check_promise_kept(self, node: Node, shard_id: str, epoch: int) -> None:
        promised = self._promises.get((node.core.myself.id, shard_id), 0)
        if epoch < promised and promised not in node.forgotten_promises:
            self._fail("broken-promise", f"{node} supports epoch {epoch} after it has promised {promised}")

    def _check_restart(self, create: Callable[..., None], core: ClusterCore, *args: object) -> None:
        """Require that a new core would save again what it has just loaded."""
        create(core, *args)
        process = current_process(self._world.scheduler)
        if process.exists(NODES_FILE):
            file = process.machine.disk.find(NODES_FILE)
            assert isinstance(file, File)
            before, after = _read_variables(file.data.decode()), _read_variables(core.dump())
            names = (*_LASTING_VARIABLES, "promises") if "durability" in before else _LASTING_VARIABLES
            if lost := [name for name in names if before.get(name, set()) - after.get(name, set())]:
                self._fail("forgotten-state", f"{process.machine.name} has not restored {lost} from nodes.conf")


def _read_saved(node: Node) -> SavedState:
    content = node.machine.disk.read_synced(NODES_FILE)
    return load(content.decode()) if content else SavedState("", {})


def _read_variables(text: str) -> dict[str, set[str]]:
    """Parse the last line of nodes.conf without the product's parser."""
    _, *words = text.splitlines()[-1].split()
    return {name: {*value.split(",")} for name, value in zip(words[::2], words[1::2], strict=True)}


class NodeAudit:
    """Rules within one node, whose breach does harm only if a rare second fault follows."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._received: set[tuple[object, ...]] = set()
        intercept(ClusterCore, "receive", self._check_datagram)
        intercept(DataEpoch, "start", self._check_epoch)
        intercept(Migrations, "_on_outgoing_end", self._check_job)
        intercept(Persistence, "snapshot", self._check_snapshot)

    def _fail(self, kind: str, text: str) -> None:
        self._world.timeline.fail(kind, f"{current_process(self._world.scheduler).machine.name} {text}")

    def _check_datagram(self, receive: Callable[..., None], core: ClusterCore, message: Message, *args: object) -> None:
        sender = core.nodes.get(message.sender)
        is_trusted = sender and sender.boot == message.boot and message.kind not in (Kind.MEET, Kind.MEET_PONG)
        receive(core, message, *args)
        if is_trusted:
            if (identity := (sender, message.boot, message.kind, message.sequence)) in self._received:
                self._fail("replayed", f"has accepted a {Kind(message.kind).name} for the second time")
            self._received.add(identity)

    def _check_epoch(self, start: Callable[..., None], epoch: DataEpoch, *args: object) -> None:
        shard_id, numbers = epoch.shard_id, epoch.numbers
        start(epoch, *args)
        if epoch.shard_id == shard_id and epoch.numbers < numbers:
            self._fail("lower-epoch", f"has gone from the epoch {numbers} to {epoch.numbers}")

    def _check_job(self, on_end: Callable[..., None], migrations: Migrations, outgoing: OutgoingMigration) -> None:
        if outgoing.job.state is JobState.CLEANUP and migrations.cluster.owns_all(outgoing.job.slots):
            self._fail("false-success", "has completed a migration, but still owns its slots")
        on_end(migrations, outgoing)

    def _check_snapshot(self, take: Callable[..., object], persistence: Persistence, *args: object) -> object:
        if persistence.context.state.is_loading or persistence.context.journal.held:
            self._fail("partial-snapshot", "takes a snapshot in the middle of a load or a transaction")
        return take(persistence, *args)


class RestartAudit:
    """A primary serves no data while it knows that a replica should replace it."""

    def __init__(self, world: World) -> None:
        self._fail = world.timeline.fail
        self._nodes = {node.machine: node for node in world.data_nodes}
        self._calls_before: dict[Process, int] = {}

    def on_send(self, machine: Machine, data: bytes) -> None:
        node = self._nodes.get(machine)
        if node is None or not node.is_ready:
            return
        if node.data.replication.guard.ahead:
            calls = sum(node.data.table.original[name].calls for name in (b"get", b"set", b"incr"))
            if self._calls_before.setdefault(node.process, calls) != calls:
                self._fail("unconfirmed-leader", f"{node} serves although a replica should replace it")
        else:
            self._calls_before.pop(node.process, None)


class SentinelAudit:
    """A Sentinel votes once per epoch, across restarts, and has synced its vote before. An epoch has one leader."""

    def __init__(self, world: World) -> None:
        self._fail = world.timeline.fail
        self._sentinels = {node.machine: node for node in world.sentinels}
        self._votes: dict[tuple[Node, int], bytes] = {}
        self._epochs: dict[Node, int] = {}
        self._candidacies: dict[Node, int] = {}
        self._leaders: dict[int, Node] = {}

    def on_send(self, machine: Machine, data: bytes) -> None:
        if node := self._sentinels.get(machine):
            for pattern in _SENTINEL_VOTES:
                for vote in pattern.finditer(data):
                    self._check_vote(node, bytes(vote["leader"]), int(vote["epoch"]))

    def _check_vote(self, node: Node, leader: bytes, epoch: int) -> None:
        if self._votes.setdefault((node, epoch), leader) != leader:
            self._fail("second-vote", f"{node} votes again in epoch {epoch}")
        saved = re.search(rb"leader-epoch \S+ (\d+)", node.machine.disk.read_synced(CONFIG_FILE))
        if not saved or int(saved[1]) < epoch:
            self._fail("unsaved-vote", f"{node} votes in epoch {epoch} before that is on disk")

    def on_change(self, timeline: Timeline) -> None:
        """Follow the events in the log."""
        if timeline.last_writer is None or not (node := self._sentinels.get(timeline.last_writer)):
            return
        match timeline.lines[-1].split()[2:]:
            case ["+new-epoch", number]:
                self._epochs[node] = int(number)
            case ["+try-failover", *_]:
                self._candidacies[node] = self._epochs[node]
            # An operator needs no majority.
            case ["+elected-leader", *_] if node.monitor.failover and not node.monitor.failover.is_manual:
                epoch = self._candidacies[node]
                if (leader := self._leaders.setdefault(epoch, node)) is not node:
                    self._fail("two-leaders", f"{leader} and {node} have won epoch {epoch}")
