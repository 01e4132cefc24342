"""Cluster-wide agreement on `cluster-unsharded-databases`.

The value has its own epoch, and the later epoch wins. It changes only after every slot owner has promised that the
affected databases are empty and will stay so until it learns the outcome. An owner promises to one change at a time,
so two changes never get the same epoch.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import blake2b
from math import inf
from typing import Final

from ..model.config import ClusterConfig
from ..model.effects import KeepEmpty, UnshardedDatabasesChanged, UnshardedDatabasesDecided
from ..model.errors import ClusterError, Dropped
from ..model.interfaces import LocalReplication
from ..model.member import DIGEST_BITS, ClusterNode
from ..model.messages import Kind, Message, RumorKind
from ..model.nodes_conf import SavedState
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox

DATABASES_MAX: Final = 4096
"""The limit on database numbers, so that the set fits into a datagram."""
CHANGE_MAX_MS: Final = 1000
"""A change fails unless all slot owners have promised within this time."""
PROMISE_MS: Final = 3000
"""How long an owner keeps its promise if it does not learn the outcome."""
REPEAT_MS: Final = 100


def pack_databases(databases: int) -> bytes:
    """Encode a bitmap of database numbers as little-endian bytes."""
    return databases.to_bytes((databases.bit_length() + 7) // 8, "little")


@dataclass(slots=True)
class _Change:
    epoch: int
    databases: int
    ends_at_ms: float
    repeat_at_ms: float
    promised: dict[str, None] = field(default_factory=dict)


class UnshardedDatabases:
    """Holds and changes the set of unsharded databases. `databases` is a bitmap of their numbers.

    Epoch 0 means that nothing has been agreed yet. The value then comes from the configuration or from a slot owner.
    """

    def __init__(
        self, config: ClusterConfig, replication: LocalReplication, clock: Clock, view: ClusterView, outbox: Outbox,
        saved: SavedState | None,
    ) -> None:  # fmt: skip
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._myself = view.myself
        self.epoch = 0
        self.databases = config.unsharded_databases
        self.digest = 0
        """This value's contribution to the core's state digest."""
        self._change: _Change | None = None
        self._promised_to = (0, "")
        self._promised_until_ms = -inf
        if saved is not None and saved.unsharded_databases is not None:
            self._set(*saved.unsharded_databases)
        elif self._myself.record.slots:
            self.establish()

    def establish(self) -> None:
        """Make the configured value the cluster's, because this node has claimed unassigned slots.

        That includes the empty value, so that a node that joins or restarts with another one cannot impose it.
        """
        if not self.epoch and self.databases < 1 << DATABASES_MAX:
            self._adopt(1, self.databases, origin=True)

    def forget(self) -> None:
        """Reset the epoch, so that the value of the next cluster that this node joins wins."""
        self._set(0, self.databases)

    def merge(self, epoch: int, databases: int, sender: ClusterNode) -> None:
        """Merge the value that `sender` has, or raise Dropped."""
        if databases >> DATABASES_MAX:
            raise Dropped("malformed")
        is_later = epoch > 0 and (epoch, databases) > (self.epoch, self.databases)
        is_from_slot_owner = not epoch and not self.epoch and bool(sender.owned) and not self._myself.owned
        if is_later or (is_from_slot_owner and databases != self.databases):
            self._adopt(epoch, databases, origin=False)

    def _set(self, epoch: int, databases: int) -> None:
        self._view.digest ^= self.digest
        self.epoch, self.databases = epoch, databases
        encoded = b"%d %x" % (epoch, databases)
        # The personalization string is part of the bus protocol: every version must compute the same digest.
        hashed = int.from_bytes(blake2b(encoded, digest_size=8, person=b"whole").digest(), "big")
        self.digest = hashed >> 64 - DIGEST_BITS if epoch else 0
        self._view.digest ^= self.digest

    def _adopt(self, epoch: int, databases: int, *, origin: bool) -> None:
        before = self.databases
        self._set(epoch, databases)
        self._outbox.persist()
        if epoch:
            rumor = (int(RumorKind.UNSHARDED_DATABASES), pack_databases(databases), epoch)
            self._outbox.broadcast(rumor, b"", origin=origin)
        self._promised_until_ms = -inf
        if databases != before:
            self._outbox.emit(UnshardedDatabasesChanged())

    # Changing the value

    def change(self, databases: int) -> None:
        """Start a change (CONFIG SET). `UnshardedDatabasesDecided` reports the outcome within CHANGE_MAX_MS.

        Raises:
            ClusterError: If another change is in progress or a database number is too high.
        """
        now_ms = self._clock.now_ms
        if self._change is not None:
            raise ClusterError("another change of cluster-unsharded-databases is in progress")
        if databases >= 1 << DATABASES_MAX:
            raise ClusterError(f"databases from {DATABASES_MAX} on cannot be unsharded")
        self._change = _Change(self.epoch + 1, databases, now_ms + CHANGE_MAX_MS, now_ms)

    def tick(self) -> None:
        """Advance the pending change, if any."""
        change = self._change
        if change is None:
            return
        holders = self._holders()
        if self._myself in holders and self._myself.id not in change.promised:
            self._handle_answer(self._myself, *self._promise(change.epoch, self._myself.id, change.databases))
        waiting = [node for node in holders if node.id not in change.promised]
        if self._change is None:
            return
        if not waiting:
            self._adopt(change.epoch if holders else 0, change.databases, origin=True)
            self._end("")
        elif self._clock.now_ms >= change.ends_at_ms:
            self._end(f"{waiting[0].label} does not answer")
        elif self._clock.now_ms >= change.repeat_at_ms:
            change.repeat_at_ms = self._clock.now_ms + REPEAT_MS
            for node in waiting:
                self._outbox.send_to(
                    node, Kind.UNSHARDED_REQUEST, (change.epoch, pack_databases(change.databases), True)
                )

    def _holders(self) -> list[ClusterNode]:
        """Return the primaries that may have keys. One without slots may be importing its first."""
        nodes = self._view.nodes.values()
        if not any(node.owned for node in nodes):
            return []
        return [node for node in nodes if node.owned or (node.is_primary and not node.is_witness and not node.failed)]

    def deadline_ms(self) -> float:
        """Return when the next tick is due."""
        return inf if self._change is None else min(self._change.ends_at_ms, self._change.repeat_at_ms)

    def _end(self, failure: str) -> None:
        change = self._change
        assert change is not None
        self._change = None
        self._outbox.emit(UnshardedDatabasesDecided(failure))
        if not failure:
            return
        holders = self._holders()
        for node in self._view.nodes.values():
            if node is self._myself:
                self._release((change.epoch, node.id))
            elif node in holders:
                self._outbox.send_to(
                    node, Kind.UNSHARDED_REQUEST, (change.epoch, pack_databases(change.databases), False)
                )

    def _promise(self, epoch: int, requester: str, databases: int) -> tuple[bool, int]:
        """Promise to keep the affected databases empty. Return whether that worked, and those that have keys."""
        affected = databases ^ self.databases
        in_use = self._replication.databases_in_use() & affected
        is_free = self._clock.now_ms >= self._promised_until_ms or self._promised_to == (epoch, requester)
        if epoch != self.epoch + 1 or in_use or not is_free:
            return False, in_use
        self._promised_to, self._promised_until_ms = (epoch, requester), self._clock.now_ms + PROMISE_MS
        self._outbox.emit(KeepEmpty(affected, self._promised_until_ms))
        return True, 0

    def _release(self, promised_to: tuple[int, str]) -> None:
        if self._promised_to == promised_to and self._clock.now_ms < self._promised_until_ms:
            self._promised_until_ms = -inf
            self._outbox.emit(KeepEmpty(0, self._clock.now_ms))

    def on_request(self, sender: ClusterNode, message: Message) -> None:
        """Handle a peer's request for a promise, or its cancellation."""
        epoch, packed, is_wanted = message.body
        if not is_wanted:
            self._release((epoch, sender.id))
            return
        promised, in_use = self._promise(epoch, sender.id, int.from_bytes(packed, "little"))
        self._outbox.send_to(sender, Kind.UNSHARDED_ANSWER, (epoch, promised, pack_databases(in_use)))

    def on_answer(self, sender: ClusterNode, message: Message) -> None:
        """Handle a slot owner's reply to a request for a promise."""
        epoch, promised, in_use = message.body
        if self._change is not None and self._change.epoch == epoch:
            self._handle_answer(sender, promised, int.from_bytes(in_use, "little"))

    def _handle_answer(self, sender: ClusterNode, promised: bool, in_use: int) -> None:
        assert self._change is not None
        if promised:
            self._change.promised[sender.id] = None
        elif in_use:
            number = (in_use & -in_use).bit_length() - 1
            self._end(f"database {number} has keys at {sender.label}")
        else:
            self._end(f"{sender.label} is taking part in another change")
