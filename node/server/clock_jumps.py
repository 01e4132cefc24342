"""What a node does after a test has moved its data clock."""

from ..execution.blocking import Blocking
from ..execution.memory.reclaiming import Reclaimer
from ..host.controlled_clock import ControlledClock
from ..modules.observers import Observers
from ..storage.keyspace.keyspace import Keyspace


class ClockJumps:
    """Does at once the background work that a jump of the clock has made due, so that a test need not wait for it."""

    def __init__(
        self, clock: ControlledClock, keyspace: Keyspace, blocking: Blocking, reclaimer: Reclaimer, observers: Observers
    ) -> None:
        self._clock = clock
        self._keyspace = keyspace
        self._blocking = blocking
        self._reclaimer = reclaimer
        self._observers = observers
        self._setting = clock.setting

    def catch_up(self) -> None:
        """Handle a change of the clock since the last call, if there was one. O(keys)."""
        old, new = self._setting, self._clock.setting
        if old == new:
            return
        self._setting, real_us = new, self._clock.uncached_unix_us()
        if new.to_data_us(real_us) < old.to_data_us(real_us):
            for database in self._keyspace.databases:
                if database.expires or database.subexpires:
                    self._observers.on_db_emptied(database)  # An index may have dropped keys that are alive again.
        self._reclaimer.expire_all()
        for client in self._blocking:
            if client.blocked is not None and client.blocked.command.name == "xreadgroup":  # It may wait to CLAIM.
                for key in client.blocked.keys:
                    self._blocking.mark_ready(client.blocked.database, key)
