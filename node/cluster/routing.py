"""Decide whether a command runs on this node or gets a redirect or an error (Redis: getNodeByQuery).

A command with a permit runs directly if its slot is marked in the `served_in` table. All others go through `redirect`.
"""

from collections.abc import Callable
from dataclasses import dataclass

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import ClusterNode
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..execution.acl.database_rules import databases_used
from ..execution.blocking import Blocking
from ..execution.client import CLIENT_ASKING, CLIENT_READONLY, CLIENT_SCRIPT, CLIENT_TRUSTED, Client, Transaction
from ..execution.command import CHECK_KEYS, Command
from ..execution.context import NodeContext
from ..execution.dispatch.dispatcher import Dispatcher
from ..execution.pubsub.channels import PubSub
from ..execution.pubsub.tracking import Tracking
from ..modules.listeners import KeyspaceListeners
from ..protocol.errors import DOWN, DOWN_READS_ONLY, SLOT_UNRELEASED, RedirectError
from ..storage.keyspace.database import Database
from ..storage.keyspace.slots import key_slot

CROSSSLOT = RedirectError("Keys in request don't hash to the same slot", "CROSSSLOT")
TRYAGAIN = RedirectError("Multiple keys request during rehashing of slot", "TRYAGAIN")
DOWN_UNBOUND = RedirectError("Hash slot not served", "CLUSTERDOWN")

DatabaseKey = tuple[Database, bytes]
"""A key and its database, which together determine its slot."""


def _slots_of(keys: list[DatabaseKey]) -> set[int]:
    return {database.slot_of(key) for database, key in keys}


def _drop_declared(client: Client, keys: list[DatabaseKey]) -> list[DatabaseKey]:
    """Drop the declared keys of the calling script or module, which were found to belong here when it started."""
    assert client.enclosing_call is not None
    caller, args = client.enclosing_call
    declared = [] if caller.command is None else [args[at] for at in caller.command.key_positions(args)]
    return [(database, key) for database, key in keys if key not in declared or database is not caller.db]


def _count_missing(keys: list[DatabaseKey]) -> int:
    """Count the keys that are not here. A primary also deletes those that have expired, unless writes are paused."""
    return sum(not database.exists(key) for database, key in keys)


def _are_deleted(keys: list[DatabaseKey]) -> bool:
    """Return whether no value is stored for any of the keys, not even an expired one."""
    # 1. A key expires on the source, which answers ASK. 2. The client writes that key on the target. 3. The source's
    # clock is set back. If the source still had the old value, it would serve that instead of the target's.
    return all(database.get_raw(key) is None for database, key in keys)


@dataclass(eq=False)
class ClusterRouter:
    """The dispatcher's `Router` on a cluster node."""

    context: NodeContext
    blocking: Blocking
    dispatcher: Dispatcher
    core: ClusterCore
    pubsub: PubSub
    tracking: Tracking
    keyspace_listeners: KeyspaceListeners

    def __post_init__(self) -> None:
        self.on_refresh: list[Callable[[], None]] = []
        """Called after each `refresh`."""
        self._served = bytearray(SLOT_COUNT)
        self._served_pinned: dict[int, bytearray] = {}
        """For each slot that unsharded databases are pinned to, a table of all ones or all zeros."""
        self.on_slots_lost: list[Callable[[int], None]] = []
        """Called with a bitmap of slots whose keys may be written on another node from now on."""
        self._was_ok = False
        self._exclusive = self._held = 0
        """Bitmaps as of the last `refresh`: the slots with all of their keys here, and with any."""
        self._replicated = 0
        """On a replica, the bitmap of the slots whose writes all arrive from its primary."""

    @property
    def served_slots(self) -> int:
        """Bitmap of the slots whose keys are all here and may be used now."""
        core = self.core
        return self._exclusive & ~core.slot_map.unreleased if core.health.ok else 0

    def refresh(self) -> None:
        """Update the tables after a change of the slot map, role or state. O(open slots + blocked clients)."""
        core = self.core
        if core.health.ok and core.myself.is_primary:
            self._served[:] = core.slot_map.owned
            for slot in (*core.slot_map.migrating, *slot_set.slots_of(core.slot_map.unreleased)):
                self._served[slot] = 0
        else:
            self._served[:] = bytes(SLOT_COUNT)
        for pinned_slot, served in self._served_pinned.items():
            served[:] = bytes((self._served[pinned_slot],)) * SLOT_COUNT
        self._report_lost_slots()
        self.update_replicated_slots()
        self._redirect_blocked()
        for callback in self.on_refresh:
            callback()
        self.pubsub.close_shard_channels(lambda channel: self.is_in_shard(key_slot(channel)))

    def _report_lost_slots(self) -> None:
        """Invalidate caches and watches in the slots that another node may now write to, and run `on_slots_lost`."""
        myself, slot_map = self.core.myself, self.core.slot_map
        exclusive = held = 0
        if myself.is_primary:
            exclusive = myself.owned & ~slot_set.mask_of(slot_map.migrating)
            held = myself.owned | slot_set.mask_of(slot_map.importing)
        lost = (self._exclusive & ~exclusive) | (self._held & ~held)
        self._exclusive, self._held = exclusive, held
        if self._was_ok and not self.core.health.ok:
            self.tracking.invalidate_slots(range(SLOT_COUNT))  # The majority may be electing a successor.
        self._was_ok = self.core.health.ok
        if lost:
            self._invalidate_observers(lost)
            for callback in self.on_slots_lost:
                callback(lost)

    def update_replicated_slots(self) -> None:
        """On a replica, invalidate caches and watches in slots that have left its primary or begun to migrate."""
        primary, open_slots = self.core.my_primary(), self.context.journal.open_slots.by_slot
        replicated = 0 if primary is None else primary.owned & ~slot_set.mask_of(open_slots)
        lost, self._replicated = self._replicated & ~(replicated | self._exclusive), replicated
        if lost:
            self._invalidate_observers(lost)

    def _invalidate_observers(self, slots: int) -> None:
        """Invalidate the cached keys and fail the watches in `slots`, whose changes this node no longer sees."""
        has_pinned = any(slots >> pinned_slot & 1 for pinned_slot in self._served_pinned)
        self.tracking.invalidate_slots(range(SLOT_COUNT) if has_pinned else [*slot_set.slots_of(slots)])
        for database in self.context.keyspace.databases:
            for key, watches in database.watched.items():
                for watch in watches if slots >> database.slot_of(key) & 1 else ():
                    watch.failed = True

    def served_in(self, database: Database) -> bytearray:
        """Return the live table of slots for which commands in `database` need no routing check."""
        if database.pinned_slot is None:
            return self._served
        return self._served_pinned.setdefault(database.pinned_slot, bytearray(SLOT_COUNT))

    # Routing decisions

    def redirect(self, client: Client, command: Command, args: list[bytes]) -> RedirectError | None:
        """Return a MOVED, ASK, TRYAGAIN, CROSSSLOT or CLUSTERDOWN error, or None if the command may run here."""
        if client.flags & CLIENT_TRUSTED:
            return None
        if client.backend is not None and (error := client.backend.check_scope(command)) is not None:
            return error
        asking = bool(client.flags & CLIENT_ASKING) or "asking" in command.flags
        if command.name == "exec" and client.transaction is not None:
            return self._redirect_transaction(client, client.transaction, asking)
        if not command.check_mask & CHECK_KEYS:
            return None
        keys = [args[position] for position in command.key_positions(args)]
        if "pubsub" in command.flags:
            return self._redirect_channels(client, keys)
        moves_keys = command.name == "migrate"
        if not keys and command.group == "scripting" and client.db.pinned_slot is not None:
            # A script without declared keys may use any key, and all of them are in the pinned slot.
            keys, moves_keys = [b""], True
        located = [(client.db, key) for key in keys]
        error = self._route(client, located, command.is_write, asking, moves_keys=moves_keys)
        return error or self._check_implicit_keys(client.db, command, args)

    def _redirect_transaction(self, client: Client, transaction: Transaction, asking: bool) -> RedirectError | None:
        slots = {command.common_slot(args) for command, args in transaction.commands if command.key_specs}
        is_sharded = client.db.pinned_slot is None and not transaction.selections
        if is_sharded and len(slots) == 1 and (slot := slots.pop()) >= 0 and self._served[slot]:
            return None
        keys: list[DatabaseKey] = []
        channel_slots: set[int] = set()
        implicit_keys_error = None
        database = transaction.first_database
        for position, (command, args) in enumerate(transaction.commands):
            database = transaction.selections.get(position, database)
            if "pubsub" not in command.flags:
                keys += [(database, args[at]) for at in command.key_positions(args)]
                implicit_keys_error = implicit_keys_error or self._check_implicit_keys(database, command, args)
                continue
            names = [args[at] for at in command.key_positions(args)]
            if (error := self._redirect_channels(client, names)) is not None:
                return error
            if database.pinned_slot is None:  # Shard channels are not pinned to an unsharded database's slot.
                channel_slots.update(map(key_slot, names))
        if channel_slots and len(channel_slots | _slots_of(keys)) > 1:
            return CROSSSLOT
        has_write = any(command.is_write for command, _ in client.queued_commands())
        return self._route(client, keys, has_write, asking) or implicit_keys_error

    def _check_implicit_keys(self, database: Database, command: Command, args: list[bytes]) -> RedirectError | None:
        """Reject a command in a half-migrated slot if it uses keys besides its arguments, which may have moved.

        Those are the keys of SORT's patterns, the destination of MOVE or COPY in another database, and any that a
        module's write or listener may use, or that its values link to.
        """
        slot_map, context = self.core.slot_map, self.context
        of_primary = context.journal.open_slots.by_slot if context.state.is_replica else {}
        if not any(open_slots := (slot_map.migrating, slot_map.importing, of_primary)):
            return None
        keys = [args[position] for position in command.key_positions(args)]
        if not keys or not any(database.slot_of(keys[0]) in each for each in open_slots):
            return None
        if command.name in ("sort", "sort_ro"):
            has_implicit_keys = any(b"*" in arg for arg in args[2:])
        elif command.name in ("copy", "move"):
            has_implicit_keys = any(
                index != database.index for index, _ in databases_used(command, args, database.index)
            )
        elif command.group == "scripting":  # It would fail halfway if it called such a write.
            has_implicit_keys = command.may_write and self.keyspace_listeners.modules.has_writes_that_call_commands
        else:
            has_implicit_keys = command.calls_commands and command.is_write
        if command.module or command.group == "scripting" or command.name in ("rename", "renamenx"):
            linked = [(database, name) for key in keys for name in database.list_linked_keys(key)]
            has_implicit_keys |= _count_missing(linked) > 0
        return TRYAGAIN if has_implicit_keys or self.keyspace_listeners.may_react_to(command, keys) else None

    def _route(
        self, client: Client, keys: list[DatabaseKey], is_write: bool, asking: bool, *, moves_keys: bool = False
    ) -> RedirectError | None:
        """Route the keys of a command or a transaction."""
        if not keys:
            return None
        slots, slot_map = _slots_of(keys), self.core.slot_map
        if len(slots) > 1:
            return DOWN_UNBOUND if slot_map.owners[_slots_of(keys[:1]).pop()] is None else CROSSSLOT
        (slot,) = slots
        if self._served[slot]:
            return None
        if self.keyspace_listeners.is_running and self._exclusive >> slot & 1:
            return None  # Keys expire even while the cluster is down, and a listener cannot retry.
        # 1. B claims a slot, and is cut off. 2. A takes the slot back, and acknowledges a write. 3. B must not answer
        # a read with the keys that it has imported.
        is_unreleased = slot_map.unreleased >> slot & 1
        error = self._route_slot(client, slot, keys, is_write, asking, moves_keys=moves_keys)
        return error or (SLOT_UNRELEASED if is_unreleased else None)

    def _route_slot(
        self, client: Client, slot: int, keys: list[DatabaseKey], is_write: bool, asking: bool, *, moves_keys: bool
    ) -> RedirectError | None:
        core = self.core
        slot_map = core.slot_map
        owner = slot_map.owners[slot]
        if owner is None:
            return DOWN_UNBOUND
        if not core.health.ok:
            if not self.context.config.cluster_allow_reads_when_down:
                return DOWN
            if is_write:
                return DOWN_READS_ONLY
        migrating = owner is core.myself and slot in slot_map.migrating
        importing = not migrating and slot in slot_map.importing
        if migrating or importing:
            if moves_keys:
                return None
            is_script = bool(client.flags & CLIENT_SCRIPT)
            if is_script and (importing or client.called_from is not None or client.origin.backend is not None):
                keys = _drop_declared(client, keys)
            missing = _count_missing(keys)
            if migrating and missing:
                return self.ask(client, slot, slot_map.migrating[slot]) if _are_deleted(keys) else TRYAGAIN
            if importing and asking:
                if client.backend is not None:
                    return None  # A gateway asks only after the source has reported every key as missing.
                return TRYAGAIN if missing and (is_script or len(set(keys)) > 1) else None
        if client.flags & CLIENT_READONLY and not is_write and core.myself.primary_id == owner.id:
            return self._route_replica_read(client, slot, keys, owner)
        return None if owner is core.myself else self._redirect_to_owner(client, slot, owner)

    def _redirect_to_owner(self, client: Client, slot: int, owner: ClusterNode) -> RedirectError:
        """Return MOVED, or ASK from the end of a move by CLUSTER SETSLOT MIGRATING until CLUSTER SETSLOT NODE."""
        # A gateway would take ASK to mean that some of the slot's keys are still here.
        is_asking = slot in self.core.slot_map.leaving and client.origin.backend is None
        return self.ask(client, slot, owner) if is_asking else self.moved(client, slot, owner)

    def _route_replica_read(
        self, client: Client, slot: int, keys: list[DatabaseKey], owner: ClusterNode
    ) -> RedirectError | None:
        """Redirect a read if this replica is out of sync, or its primary may have moved the keys with MIGRATE."""
        # While the cluster is down, only `cluster-allow-reads-when-down` gets here, which accepts stale values.
        if self.core.health.ok and self.core.durability.is_sync and not self.core.durability.is_intact():
            return self.moved(client, slot, owner)
        move = self.context.journal.open_slots.by_slot.get(slot)
        if move is None or move.is_importing or not (missing := _count_missing(keys)):
            return None
        target = self.core.nodes.get(move.node_id)
        if target is None:
            return self.moved(client, slot, owner)
        return TRYAGAIN if missing < len(keys) else self.ask(client, slot, self.core.view.current_primary(target))

    def _redirect_channels(self, client: Client, channels: list[bytes]) -> RedirectError | None:
        """Route shard channels. Any node of the owning shard serves them, even during a key migration."""
        if not channels:
            return None
        slot = key_slot(channels[0])
        owner = self.core.slot_map.owners[slot]
        if owner is None:
            return DOWN_UNBOUND
        if any(key_slot(channel) != slot for channel in channels[1:]):
            return CROSSSLOT
        if not self.core.health.ok and not self.context.config.cluster_allow_pubsubshard_when_down:
            return DOWN
        return None if self.is_in_shard(slot) else self.moved(client, slot, owner)

    def is_in_shard(self, slot: int) -> bool:
        """Return whether this node or its primary owns `slot`."""
        owner, myself = self.core.slot_map.owners[slot], self.core.myself
        return owner is myself or (owner is not None and owner.id == myself.primary_id)

    # Redirect addresses

    def moved(self, client: Client, slot: int, node: ClusterNode) -> RedirectError:
        return RedirectError(f"{slot} {self.endpoint(node)}:{node.record.client_port(self.uses_tls(client))}", "MOVED")

    def ask(self, client: Client, slot: int, node: ClusterNode) -> RedirectError:
        return RedirectError(f"{slot} {self.endpoint(node)}:{node.record.client_port(self.uses_tls(client))}", "ASK")

    def uses_tls(self, client: Client) -> bool:
        """Return whether to give `client` TLS ports (Redis: shouldReturnTlsInfo). A script uses its caller's."""
        caller = self.dispatcher.caller
        connection = client.connection or (caller.connection if caller is not None else None)
        return connection.is_tls if connection is not None else self.context.config.tls_cluster

    def endpoint(self, node: ClusterNode) -> str:
        """Return the host that clients are given for `node` (`cluster-preferred-endpoint-type`)."""
        kind = self.context.config.cluster_preferred_endpoint_type
        if kind == "hostname":
            return node.record.hostname or "?"
        return "" if kind == "unknown-endpoint" else node.known_ip

    # Blocked clients

    def _redirect_blocked(self) -> None:
        """Redirect clients blocked on keys that have moved (Redis: clusterRedirectBlockedClientIfNeeded)."""
        core = self.core
        for client in self.blocking:
            blocked = client.blocked
            if blocked is not None and client.backend is not None:
                client.backend.reroute_blocked(blocked)
                continue
            if blocked is None or not blocked.keys:
                continue
            slot = client.db.slot_of(blocked.keys[0])
            owner = core.slot_map.owners[slot]
            error: RedirectError | None = None
            if not core.health.ok:
                error = DOWN
            elif owner is None:
                error = DOWN_UNBOUND
            elif owner is not core.myself and slot not in core.slot_map.importing:
                replica_reads = client.flags & CLIENT_READONLY and not blocked.command.is_write
                if not (replica_reads and core.myself.primary_id == owner.id):
                    error = self._redirect_to_owner(client, slot, owner)
            if error is not None:
                self.blocking.complete(client, error.encode())
