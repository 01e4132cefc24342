"""Keyspace listeners.

A change is recorded while its command runs. The listeners are called when blocked clients are served, which is after
the outermost transaction and never while writes are paused.
"""

from dataclasses import dataclass
from typing import Final

from ..execution.blocking import Blocking
from ..execution.client import CLIENT_NO_LISTENERS, CLIENT_TRUSTED, Client
from ..execution.command import Command
from ..execution.context import NodeContext
from ..execution.dispatch.dispatcher import Dispatcher
from ..host.internal_errors import report
from ..protocol.arguments.glob import matches
from ..scripting.functions import CHECKPOINT_PREFIX
from ..storage.keyspace.database import Database
from ..storage.keyspace.observer import Event
from .context import Context
from .loader import Modules
from .module import Listener
from .services import Services

_MOVING_COMMANDS: Final = frozenset({"migrate", "restore-asking"})
"""These commands move a key to another node of the cluster, which does not change it."""

_REPLAYING: Final = CLIENT_TRUSTED | CLIENT_NO_LISTENERS
"""These clients copy another server's writes, including those of its listeners."""

_SERVER_EVENTS: Final = frozenset({b"expired", b"hexpired", b"evicted"})
"""These changes are the server's own, even if they happen during a client's command."""


@dataclass(eq=False)
class KeyspaceListeners:
    """Observes the keyspace while any loaded module has a listener."""

    context: NodeContext
    blocking: Blocking
    dispatcher: Dispatcher
    modules: Modules
    services: Services

    def __post_init__(self) -> None:
        self._listeners: list[Listener] = []
        self._pending: dict[tuple[int, bytes], dict[tuple[Listener, bytes], None]] = {}
        """For each changed key, the listeners to call and their events, in the order of their last occurrence."""
        self.is_running = False
        self.modules.on_change.append(self.reload)
        self.reload()

    def reload(self) -> None:
        """Adopt the listeners of the modules that are loaded now."""
        self._listeners = listeners = self.modules.listeners
        self.context.keyspace.observe(self, wanted=bool(listeners))
        self.blocking.on_key_ready = self._run if listeners or self._pending else None

    def may_react_to(self, command: Command, keys: list[bytes]) -> bool:
        """Return whether a command with these keys may trigger a listener."""
        if self.is_running or not command.may_write or command.name in _MOVING_COMMANDS:
            return False
        return any(matches(listener.pattern, key) for listener in self._listeners for key in keys)

    def on_key_changed(self, database: Database, key: bytes, created: bool, event: Event) -> None:
        """Record a change, unless it is a copy of one that the listeners have seen elsewhere."""
        caller = self.dispatcher.caller
        command = None if caller is None else caller.command
        if self.context.state.is_loading or self.context.state.is_replica or key.startswith(CHECKPOINT_PREFIX):
            return
        is_hidden = self.is_running or (caller is not None and caller.origin.flags & _REPLAYING)
        if is_hidden and event not in _SERVER_EVENTS:
            return
        if command is not None and command.is_write:
            if command.name in _MOVING_COMMANDS and self.context.config.cluster_enabled and event not in _SERVER_EVENTS:
                return
            event = command.event if event is None else event
        for listener in self._listeners if event else ():
            assert event is not None
            if (not listener.events or event in listener.events) and matches(listener.pattern, key):
                calls = self._pending.setdefault((database.index, key), {})
                calls.pop((listener, event), None)
                calls[listener, event] = None
                self.blocking.mark_ready(database, key)

    def on_db_emptied(self, database: Database) -> None:
        """Do nothing, because FLUSHDB and related commands have no events."""

    def _run(self, database: Database, key: bytes) -> None:
        calls = self._pending.pop((database.index, key), None)
        if not calls or self.context.state.is_replica:
            return
        client = Client(self.context, self.dispatcher, self.services.users.superuser)
        client.db = database
        outer, self.dispatcher.caller = self.dispatcher.caller, client
        self.is_running = True
        self.context.journal.begin()
        try:
            for listener, event in calls:
                try:
                    listener.function(Context(self.services, client, []), event.decode(), key)
                except BaseException as error:
                    report(f"the keyspace listener {listener.function.__qualname__}", error)
        finally:
            self.context.journal.commit()
            self.is_running = False
            self.dispatcher.caller = outer
