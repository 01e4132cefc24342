"""Apply the cluster's agreed `cluster-unsharded-databases` to the keyspace, the router and the configuration."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.effects import KeepEmpty, UnshardedDatabasesDecided
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..config.kinds import ConfigError
from ..execution.acl.database_rules import databases_used
from ..execution.admission import Admission
from ..execution.client import Client
from ..execution.command import CHECK_WRITE, Command
from ..protocol.errors import CommandError, as_text
from ..protocol.reply import OK

if TYPE_CHECKING:
    from .bus import Bus

log = logging.getLogger("pyredis")

DIRECTIVE: Final = "cluster-unsharded-databases"
DECISION_TIMEOUT_MS: Final = 5000


def database_bitmap(databases: Iterable[int]) -> int:
    """Return the bitmap of the given database numbers."""
    return sum(1 << number for number in databases)


class UnshardedDatabases:
    """Handles CONFIG SET of the directive, and the core's effects that concern it."""

    def __init__(self, bus: Bus) -> None:
        self._context = bus.context
        self._blocking = bus.blocking
        self._bus = bus
        self._failure: str | None = None
        """The outcome of this node's last change: an error, "" on success, or None while it is pending."""
        self._kept_empty = KeepEmpty(0, 0.0)
        self.apply()

    def apply(self) -> None:
        """Apply the agreed value. O(databases)."""
        agreed = self._bus.core.unsharded_databases.databases
        unsharded = tuple(slot_set.slots_of(agreed))
        self._context.config.cluster_unsharded_databases = unsharded
        changed = self._context.keyspace.set_unsharded(frozenset(unsharded))
        for database in changed:
            database.served = self._bus.router.served_in(database)
            if database.size:
                log.warning("Database %d had keys when its sharding changed. They may be inaccessible.", database.index)
        self._kept_empty = KeepEmpty(0, 0.0)
        self.expire_write_block()
        if changed:
            self._bus.router.refresh()
            self._invalidate_observers(database_bitmap(database.index for database in changed))

    def _invalidate_observers(self, databases: int) -> None:
        """Fail watches and invalidate caches: the keys of these databases may now be written on another node."""
        self._bus.tracking.invalidate_slots(range(SLOT_COUNT))
        for client in self._bus.clients.values():
            if client.watch is not None and any(databases >> database.index & 1 for database, _ in client.watch.keys):
                client.watch.failed = True

    def keep_empty(self, effect: KeepEmpty) -> None:
        """Reject writes to the databases that this node has promised to keep empty."""
        self._kept_empty = effect
        if effect.databases:
            self._context.admission.add(Admission.UNSHARDED_DATABASES, CHECK_WRITE, self._reject_write)
        self.expire_write_block()

    def expire_write_block(self) -> None:
        if self._kept_empty.databases and self._bus.now_ms() >= self._kept_empty.until_ms:
            self._kept_empty = KeepEmpty(0, 0.0)
        if not self._kept_empty.databases:
            self._context.admission.remove(Admission.UNSHARDED_DATABASES)

    def _reject_write(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        used = {client.db.index, *(index for index, _ in databases_used(command, args, client.db.index))}
        if (transaction := client.transaction) is not None:
            used.update(each.index for each in (transaction.first_database, *transaction.selections.values()))
        if not used.isdisjoint(slot_set.slots_of(self._kept_empty.databases)):
            return CommandError("cluster-unsharded-databases is being changed", "TRYAGAIN")
        return None

    # CONFIG SET

    def change(self, client: Client, args: list[bytes]) -> bytes:
        """Run CONFIG SET, blocking the client until all slot owners have agreed."""
        try:
            wanted = self._context.config.table[DIRECTIVE].parse([as_text(args[3])], None)
        except ConfigError as error:
            raise _error(str(error)) from None
        if wanted and wanted[-1] >= len(self._context.keyspace.databases):
            raise _error("there is no such database")
        if not client.may_block:
            raise _error("not possible in a transaction or a script")
        core, self._failure = self._bus.core, None
        self._bus.operate(lambda: admin.set_unsharded_databases(core, database_bitmap(wanted), self._bus.now_ms()))
        reply = self._reply()
        if reply is not None:
            return reply
        timeout_reply = _error("the other nodes do not answer").encode()
        return self._blocking.block_until(client, args, DECISION_TIMEOUT_MS, self._reply, lambda client: timeout_reply)

    def _reply(self) -> bytes | None:
        if self._failure is None:
            return None
        return _error(self._failure).encode() if self._failure else OK

    def on_decided(self, effect: UnshardedDatabasesDecided) -> None:
        """Unblock the client that requested the change."""
        self._failure = effect.failure
        self._blocking.check_conditions()


def _error(reason: str) -> CommandError:
    return CommandError(f"CONFIG SET failed (possibly related to argument '{DIRECTIVE}') - {reason}")
