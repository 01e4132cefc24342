"""The ground truth of each key, in whichever shard. Equal copies are not enough: a migration can damage them all."""

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from pyredis_cluster.node.execution.command import Command

from ..timeline import Timeline
from .contents import Changes, Entry, Key, may_expire_to
from .copies import Copy, Shard
from .history import Version, Versions


class _Write(NamedTuple):
    """An entry that a key has had. Once `version` is acknowledged, the earlier entries must not return."""

    entry: Entry | None
    shard: Shard | None = None
    version: Version | None = None


class Keys:
    """Checks that only clients, expiry and eviction change a key, and that it survives its moves."""

    def __init__(self, timeline: Timeline, versions: Versions) -> None:
        self._fail = timeline.fail
        self._versions = versions
        self._slots = defaultdict[int, dict[Key, list[_Write]]](dict)
        self._arrivals: dict[Key, Entry | None] = {}
        """What the target of each key's last MIGRATE has stored."""
        self._owners: dict[int, tuple[Shard, int]] = {}
        """For each slot with keys, the shard with the highest claim, and its config epoch."""
        self._leftovers = defaultdict[tuple[Shard, int], dict[Key, Entry | None]](dict)
        """What a shard has gone back to in a slot since another shard has claimed that slot."""

    def on_version(self, copy: Copy, version: Version, command: Command | None) -> None:
        """Record the change that a primary has made, for a client's `command` or by itself."""
        for key, (old, new) in version.changes.items():
            if not copy.answers_for(key.slot):
                version.is_move = True
            elif command is None:
                self._check_expired(copy, key, old, new)
                self._add(key, _Write(new, copy.shard))
            elif self._has_ceded(copy, key.slot):
                self._fail("lost-write", f"{copy} has changed {key} after another shard has taken its slot")
            elif command.name == "migrate" and old is not None:
                version.is_move = True
                self._check_arrived(copy, old)
            elif command.name in ("restore-asking", "del") and self._is_hidden(copy, key):
                # A replaced source has sent a stray copy, or `fix` has discarded one. The owner's value must stay.
                version.is_move, self._arrivals[key] = True, new
            elif self._is_served_by(copy, key.slot) or self._is_allowed(key, old):
                version.is_move |= command.name == "restore-asking"
                self._add(key, _Write(new, copy.shard, version if version in copy.shard.history else None))

    def on_restored(self, copy: Copy, database: int, name: bytes) -> None:
        """Record what the target of a MIGRATE has stored. If it had the same value already, no version shows that."""
        for entry in copy.content:
            if entry.key[:2] == (database, name):
                self._arrivals[entry.key] = entry

    def on_rewind(self, shard: Shard, changes: Changes) -> None:
        """Allow the entries that a shard has gone back to, unless those are leftovers of a slot that has moved."""
        for key, (_, entry) in changes.items():
            owner, _ = self._owners.get(key.slot, (shard, 0))
            if shard in (owner, self._list_writes(key)[-1].shard):
                self._add(key, _Write(entry, shard))
            else:
                self._leftovers[shard, key.slot][key] = entry

    def on_new_owner(self, slot: int, shard: Shard, *, has_moved: bool) -> None:
        """Apply a shard's rewinds to a slot that never left it, because the other claim did not take effect."""
        leftovers = self._leftovers.pop((shard, slot), {})
        for key, entry in () if has_moved else leftovers.items():
            self._add(key, _Write(entry, shard))

    def check_purges(self, leader: Copy, versions: list[Version]) -> None:
        """Check what a new leader has deleted while another node owned its slots, before a write can hide that."""
        for key in (key for each in versions if each.is_move and not each.is_write for key in each.changes):
            if leader.answers_for(key.slot) and not self._is_allowed(key, _select(leader, key.slot).get(key)):
                self._fail("wrong-data", f"{leader} leads without {key}, which it has purged")

    def _add(self, key: Key, write: _Write) -> None:
        self._slots[key.slot].setdefault(key, [_Write(None)]).append(write)

    def _list_writes(self, key: Key) -> list[_Write]:
        return self._slots[key.slot].get(key, [_Write(None)])

    def _list_allowed(self, key: Key) -> Iterator[Entry | None]:
        """Yield the entries of the last acknowledged write and of all later ones, the latest first."""
        for write in reversed(self._list_writes(key)):
            yield write.entry
            if write.version is not None and write.version.is_acknowledged:
                return

    def _is_allowed(self, key: Key, entry: Entry | None) -> bool:
        now_ms = self._versions.now_ms
        return any(each is entry or may_expire_to(each, entry, now_ms) for each in self._list_allowed(key))

    def _is_served_by(self, copy: Copy, slot: int) -> bool:
        """Return whether a primary's keys of a slot are checked. Otherwise a write could hide a wrong value."""
        owner, _ = self._owners.get(slot, (copy.shard, 0))
        is_owner = owner is copy.shard or slot in copy.data.cluster.core.slot_map.importing
        return is_owner and copy.shard.leader is copy

    def _is_hidden(self, copy: Copy, key: Key) -> bool:
        """Return whether another shard owns a key, has a value for it, and sends no client to this copy."""
        owner, _ = self._owners.get(key.slot, (copy.shard, 0))
        if owner is copy.shard or (leader := owner.leader) is None:
            return False
        return key.slot not in leader.data.cluster.core.slot_map.migrating and key in _select(leader, key.slot)

    def _check_expired(self, copy: Copy, key: Key, old: Entry | None, new: Entry | None) -> None:
        # "eviction deletes acknowledged data", but the seeds' policies choose only keys with a TTL.
        is_evicted = copy.has_lacked_memory and new is None and old is not None and old.expiry_ms is not None
        if not is_evicted and not may_expire_to(old, new, self._versions.now_ms):
            self._fail("unexplained-change", f"without any client's write on {copy}, {key} is {new}, not {old}")

    def _check_arrived(self, copy: Copy, entry: Entry) -> None:
        """Check a key that MIGRATE has deleted. Its TTL travels as a duration, so the expiry time may differ."""
        arrived = self._arrivals.get(entry.key)
        is_equal = arrived and (arrived.value, arrived.expiry_ms is None) == (entry.value, entry.expiry_ms is None)
        if not is_equal and entry.due_ms > self._versions.now_ms:
            self._fail("wrong-data", f"{copy} has moved {entry.key}, which was {entry}, and has arrived as {arrived}")

    def _has_ceded(self, copy: Copy, slot: int) -> bool:
        """Return whether a copy has handed a slot off, and the slot is neither back in its shard nor on its way."""
        is_away = slot in copy.ceded_slots and self._owners[slot][0] is not copy.shard
        return is_away and slot not in copy.data.cluster.core.slot_map.importing

    def take_slots(self, leader: Copy) -> Iterator[tuple[int, Shard]]:
        """Record a leader's claims. Yield each slot that it has won from another shard, with that shard."""
        myself = leader.data.cluster.core.myself
        for slot in [*self._slots]:
            owner, epoch = self._owners.get(slot, (leader.shard, -1))
            if myself.config_epoch > epoch and myself.owned >> slot & 1:
                self._owners[slot] = leader.shard, myself.config_epoch
                leader.ceded_slots.discard(slot)
                if owner is not leader.shard:
                    yield slot, owner

    def check_all(self, leader: Copy) -> None:
        for slot in filter(leader.answers_for, [*self._slots]):
            self.check(slot, leader)

    def check(self, slot: int, leader: Copy) -> None:
        """Compare the owner of a slot with the truth. From now on, only what it holds is true."""
        if difference := self.find_difference(slot, leader):
            self._fail("wrong-data", difference)
        self._slots[slot] = {key: [_Write(entry, leader.shard)] for key, entry in _select(leader, slot).items()}

    def find_difference(self, slot: int, copy: Copy) -> str:
        """Describe a key of which a copy has neither the last acknowledged value nor a later one, if there is any."""
        found = _select(copy, slot)
        for key in sorted(self._slots[slot] | found):
            if not self._is_allowed(key, entry := found.get(key)):
                return f"{key} is {entry} on {copy}, not {self._list_writes(key)[-1].entry}"
        return ""


def _select(copy: Copy, slot: int) -> dict[Key, Entry]:
    return {entry.key: entry for entry in copy.content if entry.key.slot == slot}
