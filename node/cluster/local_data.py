"""What the cluster core may ask about this node's data."""

from collections.abc import Callable
from typing import Protocol

from pyredis_cluster.gossip.model.interfaces import LocalReplication, OpenSlot

from ..execution.context import NodeContext
from ..replication.replication import Replication
from .driver import CoreDriver


class Handoffs(Protocol):
    """What the cluster core needs to know about outgoing slot migrations."""

    @property
    def is_handing_off(self) -> bool: ...

    @property
    def has_stranded_keys(self) -> bool: ...


class LocalData(LocalReplication):
    """Reads the state of the keyspace, the journal and replication.

    Attributes:
        has_loaded: Whether the load at startup has ended.
    """

    def __init__(self, context: NodeContext, replication: Replication, get_handoffs: Callable[[], Handoffs]) -> None:
        self.has_loaded = False
        self._context = context
        self._journal = context.journal
        self._replication = replication
        self._get_handoffs = get_handoffs

    def offset(self) -> int:
        return self._replication.offset

    def sent_offset(self) -> int:
        return self._replication.primary.sendable_offset

    def durable_offset(self) -> int:
        return self._replication.append_only.durable_offset()

    def position(self) -> tuple[str, int, int, int]:
        return self._journal.epoch.position(self.offset())

    def loading(self) -> bool:
        # The first datagrams are sent before loading starts.
        return not self.has_loaded or self._context.state.is_loading

    def in_sync(self) -> bool:
        return self._replication.link_up

    def is_receiving(self) -> bool:
        return self._replication.link is not None and self._replication.link.has_sent_psync

    def is_handing_off(self) -> bool:
        # The core may ask before the migrations exist.
        return self.has_loaded and self._get_handoffs().is_handing_off

    def has_stranded_keys(self) -> bool:
        return self._get_handoffs().has_stranded_keys

    def open_slots(self) -> dict[int, OpenSlot]:
        return self._journal.open_slots.by_slot

    def is_damaged(self) -> bool:
        return self._context.state.is_damaged

    def is_persistent(self) -> bool:
        return bool(self._context.config.appendonly or self._context.config.save)

    def has_disk_error(self) -> bool:
        return self._replication.has_disk_error()

    def has_partial_transaction(self) -> bool:
        return self._journal.has_partial_transaction

    def age_ms(self) -> float:
        link = self._replication.link
        if link is None:
            return 0.0
        since_ms = link.last_io_ms if self._replication.link_up else link.down_since_ms
        return max(0.0, CoreDriver.now_ms() - since_ms)

    def count_keys(self, slot: int | None) -> int:
        keyspace = self._context.keyspace
        return sum(map(len, keyspace.databases)) if slot is None else keyspace.count_in_slot(slot)
