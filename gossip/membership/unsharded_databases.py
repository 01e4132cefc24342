"""Cluster-wide agreement on `cluster-unsharded-databases`.

The first node to claim slots fixes the value, and every other member adopts it, whatever its own configuration says.
"""

from hashlib import blake2b
from typing import Final

from ..model.config import ClusterConfig
from ..model.effects import UnshardedDatabasesChanged
from ..model.errors import Dropped
from ..model.interfaces import LocalReplication
from ..model.member import DIGEST_BITS, ClusterNode
from ..model.messages import RumorKind
from ..model.nodes_conf import SavedState
from ..model.view import ClusterView
from ..state.outbox import Outbox

DATABASES_MAX: Final = 4096
"""The limit on database numbers, so that the set fits into a datagram."""


def pack_databases(databases: int) -> bytes:
    """Encode a bitmap of database numbers as little-endian bytes."""
    return databases.to_bytes((databases.bit_length() + 7) // 8, "little")


class UnshardedDatabases:
    """Holds the set of unsharded databases. `databases` is a bitmap of their numbers.

    Epoch 0 means that nothing has been agreed yet. The value then comes from the configuration or from a slot owner.
    A fixed value has epoch 1, or 2 if an owner with keys has defended it.
    """

    def __init__(
        self,
        config: ClusterConfig,
        replication: LocalReplication,
        view: ClusterView,
        outbox: Outbox,
        saved: SavedState | None,
    ) -> None:
        self._replication = replication
        self._view = view
        self._outbox = outbox
        self._myself = view.myself
        self.epoch = 0
        self.databases = config.unsharded_databases
        self.digest = 0
        """This value's contribution to the core's state digest."""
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
        if is_later and self.epoch and self._replication.loading():
            return  # It is not known yet whether keys depend on the value. Anti-entropy offers it again.
        if is_later and epoch == self.epoch == 1 and self._myself.owned and self._replication.count_keys(None):
            # 1. A stores keys. 2. B fixes another value, and gives up its slots. 3. B joins. If its value won, A's keys
            # would be in the wrong slots.
            self._adopt(2, self.databases, origin=True)
        elif is_later or (is_from_slot_owner and databases != self.databases):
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
        if databases != before:
            self._outbox.emit(UnshardedDatabasesChanged())
