"""The nodes that have been removed from the cluster, or invited again since.

Each has one entry, and the higher version wins, so members converge without a majority. An entry never travels
without those that preceded it: a sync carries all of them, and a rumor applies only to the state that it was made in.
"""

from hashlib import blake2b
from typing import Any, Final

from ..model.errors import Dropped
from ..model.member import COUNTER_MAX, DIGEST_BITS, Removal, check_step, pack
from ..model.messages import ID_BYTES, RumorKind
from ..model.nodes_conf import SavedState
from ..model.view import ClusterView
from ..state.outbox import Outbox

REMOVALS_MAX: Final = 1024
"""Beyond this many entries, every member drops the same ones: those with the lowest versions."""


def unpack_removal(fields: Any) -> Removal:
    """Decode an entry from the bus, or raise Dropped."""
    if not isinstance(fields, (list, tuple)) or [type(part) for part in fields] != [bytes, int, bytes, int, int]:
        raise Dropped("malformed")
    node_id, version, author_id, author_version, void_from = fields
    if not len(node_id) == len(author_id) == ID_BYTES or not 0 <= author_version < version <= COUNTER_MAX:
        raise Dropped("malformed")
    if not 0 <= void_from <= COUNTER_MAX:
        raise Dropped("malformed")
    return Removal(version, node_id.hex(), author_id.hex(), author_version, void_from)


def _pack(entry: Removal) -> tuple[bytes, int, bytes, int, int]:
    node_id, author_id = bytes.fromhex(entry.node_id), bytes.fromhex(entry.author_id)
    return node_id, entry.version, author_id, entry.author_version, entry.void_from


class Removals:
    """Holds, saves and spreads the entries.

    Attributes:
        entries: The latest entry by node ID, oldest first.
        digest: Their contribution to the core's digest.
    """

    def __init__(self, view: ClusterView, outbox: Outbox, saved: SavedState | None) -> None:
        self._view = view
        self._outbox = outbox
        self.entries: dict[str, Removal] = {}
        self.digest = 0
        if saved is not None:
            self._store(saved.removals)

    def is_removed(self, node_id: str) -> bool:
        return self._version_of(node_id) % 2 == 1

    def count_revocable(self) -> int:
        return sum(entry.is_revocable for entry in self.entries.values())

    def is_new(self, entry: Removal) -> bool:
        return entry.node_id not in self.entries or entry > self.entries[entry.node_id]

    def set_removed(self, node_id: str, *, is_removed: bool, void_from: int = 0) -> None:
        """Remove a node, or end its removal, on this node's authority."""
        if is_removed != self.is_removed(node_id):
            version, my_id = self.latest_version() + 1, self._view.myself.id
            if version % 2 != int(is_removed):
                version += 1
            self.publish(Removal(version, node_id, my_id, self._version_of(my_id), void_from), origin=True)

    def publish(self, entry: Removal, *, origin: bool) -> None:
        """Save and spread an entry that was made in the current state, or raise Dropped if it is implausible."""
        check_step(self.latest_version(), entry.version)
        fields = _pack(entry)
        self._outbox.broadcast((int(RumorKind.REMOVAL), *fields, self.digest), fields[0], origin=origin)
        self._store([entry])
        self._outbox.persist()

    def export(self) -> list[tuple[bytes, int, bytes, int, int]]:
        """Return all entries, for anti-entropy."""
        return [_pack(entry) for entry in self.entries.values()]

    def merge(self, theirs: list[Removal], *, is_confirmed: bool) -> None:
        """Merge all entries of a peer. A confirmed node revokes the removals that a removed node made unnoticed."""
        new = [entry for entry in theirs if self.is_new(entry)]
        if not new:
            return
        # 1. X is cut off, and is removed. 2. X removes the working primary A. 3. X is invited again, or reaches a
        # member that has missed both changes. If its entry counted, A's slots would have no owner.
        void = [entry.node_id for entry in new if is_confirmed and self._is_void(entry)]
        self._store(new)
        self._outbox.persist()
        for node_id in void:
            self.set_removed(node_id, is_removed=False)

    def clear(self) -> None:
        """Drop all entries and the rumors of them, because this node is leaving its cluster or joining one."""
        if self.entries:
            self._outbox.rumors.clear()
            self.entries.clear()
            self._store([])
            self._outbox.persist()

    def _is_void(self, entry: Removal) -> bool:
        return self._version_of(entry.author_id) > entry.author_version and not self.is_removed(entry.node_id)

    def _version_of(self, node_id: str) -> int:
        return self.entries[node_id].version if node_id in self.entries else 0

    def latest_version(self) -> int:
        return max((entry.version for entry in self.entries.values()), default=0)

    def _store(self, new: list[Removal]) -> None:
        self._view.member_changes += len(new)
        self._view.pending_removals += sum(entry.is_revocable for entry in new if entry.node_id in self._view.nodes)
        merged = self.entries | {entry.node_id: entry for entry in new}
        self.entries = {entry.node_id: entry for entry in sorted(merged.values())[-REMOVALS_MAX:]}
        hashed = int.from_bytes(blake2b(pack(self.export()), digest_size=8, person=b"removals").digest(), "big")
        self._view.digest ^= self.digest
        self.digest = hashed >> 64 - DIGEST_BITS if self.entries else 0
        self._view.digest ^= self.digest
