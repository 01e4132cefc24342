"""A test bench for a single cluster core with a manual clock."""

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.membership.replay_protection import BOOT_BIT
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Effect, Send
from pyredis_cluster.gossip.model.interfaces import LocalReplication, OpenSlot
from pyredis_cluster.gossip.model.member import Address, NodeRecord
from pyredis_cluster.gossip.model.messages import Kind, Message, Rumor
from pyredis_cluster.gossip.model.nodes_conf import SavedState
from pyredis_cluster.gossip.model.position import CAN_LEAD, INTACT, CopyStatus, shard_tag
from pyredis_cluster.gossip.state.outbox import FIRST_SEQUENCE

from tests.simulator.prng import Prng


class FakeReplication(LocalReplication):
    """A data plane whose state changes only when a test sets it."""

    def __init__(self) -> None:
        self.shard_id, self.epoch, self.current_offset = "", 0, 100
        self.synced = True
        self.age = 0.0
        self.hands_over = False

    def count_keys(self, slot: int | None) -> int:
        return 0

    def offset(self) -> int:
        return self.current_offset

    def position(self) -> tuple[str, int, int, int]:
        return self.shard_id, self.epoch, self.epoch, self.current_offset

    def loading(self) -> bool:
        return False

    def in_sync(self) -> bool:
        return self.synced

    def is_handing_off(self) -> bool:
        return self.hands_over

    def open_slots(self) -> dict[int, OpenSlot]:
        return {}

    def age_ms(self) -> float:
        return self.age


def record(number: int, **fields: object) -> NodeRecord:
    """Return the record of a numbered node. Node 3 has the ID "333...3" and the IP 10.0.0.3."""
    digit = f"{number:x}"
    shard_id = fields.get("primary_id") or digit * 40
    given = {"ip": f"10.0.0.{number}", "port": 7000, "bus_port": 17000, "shard_id": shard_id, **fields}
    return NodeRecord(digit * 40, **given)  # type: ignore[arg-type]


def address(number: int) -> Address:
    return f"10.0.0.{number}", 17000


def boot_of(number: int) -> int:
    """Return the boot ID of a numbered node."""
    return BOOT_BIT | number


class Bench:
    """A core that knows the given members, with helpers to feed it inputs and inspect its effects.

    The other members' processes count as verified.
    """

    def __init__(
        self,
        myself: NodeRecord,
        *others: NodeRecord,
        config: ClusterConfig | None = None,
        saved: SavedState | None = None,
    ) -> None:
        self.replication = FakeReplication()
        self.sequence = FIRST_SEQUENCE
        self.now_ms = 1000.0
        self.core = ClusterCore(config or ClusterConfig(), myself, Prng(1), self.now_ms, self.replication, saved)
        for other in others:
            self.core.merge(other)
        self.sync()
        self.core.take_effects()

    def sync(self) -> None:
        """Give the core the data of its shard's primary."""
        primary = self.core.my_primary() or self.core.myself
        self.replication.shard_id, self.replication.epoch = primary.record.shard_id, primary.config_epoch
        self.core.copies.on_synced()

    def receive(
        self,
        sender: int,
        kind: Kind,
        *body: object,
        epoch: int = 0,
        offset: int = 0,
        flags: int | None = CAN_LEAD | INTACT,
        rumors: tuple[Rumor, ...] = (),
    ) -> None:
        node = self.core.nodes.get(f"{sender:x}" * 40)
        if node is not None and not node.boot:
            node.boot = boot_of(sender)
        boot = node.boot if node is not None else boot_of(sender)
        self.sequence += 1
        copy = None if flags is None else CopyStatus(0, 0, 0, 0, flags)
        if node is not None and offset and flags is not None:
            primary = self.core.nodes.get(node.primary_id, node)
            copy = CopyStatus(
                shard_tag(primary.record.shard_id), primary.config_epoch, primary.config_epoch, offset, flags
            )
        message = Message(
            kind, f"{sender:x}" * 40, boot, self.sequence, epoch, self.core.view.digest, copy, body, rumors
        )
        self.core.receive(message, address(sender), self.now_ms)

    def effects(self) -> list[Effect]:
        return self.core.take_effects()

    def sent(self, kind: Kind) -> list[Send]:
        """Take the pending effects and return the datagrams of one kind."""
        return of_type(self.effects(), Send, kind)

    def pass_time(self, milliseconds: float) -> None:
        """Advance the clock, running every tick that is due."""
        end_ms = self.now_ms + milliseconds
        while self.core.next_deadline_ms() <= end_ms:
            self.now_ms = max(self.now_ms + 0.01, self.core.next_deadline_ms())
            self.core.tick(self.now_ms)
            self.core.take_effects()
        self.now_ms = end_ms

    def hear_from(self, number: int) -> None:
        """Probe a node and deliver its reply."""
        node = self.core.nodes[f"{number:x}" * 40]
        self.core.take_effects()
        self.core.detector.probe(node)
        (ping,) = self.sent(Kind.PING)
        self.receive(number, Kind.PONG, ping.message.body[0], 0, 0)
        self.core.take_effects()


def of_type[T](effects: list[Effect], kind: type[T], message_kind: Kind | None = None) -> list[T]:
    """Filter effects by type, and optionally by message kind."""
    found = [effect for effect in effects if isinstance(effect, kind)]
    if message_kind is None:
        return found
    return [effect for effect in found if isinstance(effect, Send) and effect.message.kind == message_kind]
