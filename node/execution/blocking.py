"""Blocked clients: commands that wait for keys, for a replication offset or for the end of a pause.

A blocked client runs nothing else until it is served, times out or is unblocked. When a key changes, the commands that
wait for it are simply run again, in order of arrival, and stay blocked if they block again. Deadlines are on
`Clock.monotonic_ms`.
"""

from collections.abc import Callable, Iterator
from itertools import count

import trio
from sortedcontainers import SortedList

from ..networking.reactor import Reactor
from ..protocol.errors import CommandError
from ..protocol.reply import NO_REPLY
from ..storage.keyspace.database import Database
from ..storage.types.packed import kind_of
from .admission import Admission
from .client import (
    CLIENT_ASKING,
    CLIENT_BLOCKED,
    CLIENT_CLOSING,
    CLIENT_FORWARDING,
    CLIENT_REPLICA,
    CLIENT_TRUSTED,
    BlockedState,
    Client,
)
from .command import CHECK_ANY, Command
from .context import NodeContext
from .interfaces import Executor
from .pausing import PausePurpose, Pauses

UNBLOCKED = CommandError("client unblocked via CLIENT UNBLOCK", "UNBLOCKED")
Condition = Callable[[], bytes | None]
"""Returns the reply once the wait is over, and None until then."""

_NEVER_PAUSED = frozenset({"client|unpause", "cluster|gateway"})

SERVED_KEYS_MAX = 1000
"""The most keys served in one go. Serving one key can make others ready, as in a chain of BLMOVEs."""


class Blocking:
    """The blocked clients of a node."""

    def __init__(self, context: NodeContext, dispatcher: Executor, reactor: Reactor) -> None:
        self._context = context
        self._dispatcher = dispatcher
        self._keyspace = context.keyspace
        self._reactor = reactor
        self._clock = reactor.clock
        self._expiry_rule = context.expiry_rule
        self._timers: SortedList[tuple[int, int, Client]] = SortedList()
        self._sequence = count()
        self._serving = False
        self._served: list[Client] = []
        """The clients to resume, in order, once all ready keys have been served."""
        self.clients: dict[Client, None] = {}
        self.pauses = Pauses()
        self._postponed: dict[Client, None] = {}
        self._postponed_keys: dict[tuple[int, bytes], None] = {}
        """The keys, with their database numbers, whose blocked commands were due to run again during a pause."""
        self.read_pauses: set[PausePurpose] = set()
        """The pauses of writes that apply to all commands that read data too. `unpause` removes its purpose."""
        self._conditions: dict[Client, Condition] = {}
        self._wake_at_ms: int | None = None
        self._timer_moved = trio.Event()
        """Set when the next deadline may have moved closer."""
        self.on_key_ready: Callable[[Database, bytes], None] | None = None
        """If set, called with each ready key before its clients are served, and not during a pause."""

    @property
    def keys_watched_for_deletion(self) -> int:
        """The number of keys on which a client is blocked that also wakes when the key is deleted."""
        waits = (client.blocked for client in self.clients)
        return len(
            {
                (blocked.database, key)
                for blocked in waits
                if blocked and blocked.wakes_on_delete
                for key in blocked.keys
            }
        )

    # Blocking and unblocking

    def block(
        self,
        client: Client,
        args: list[bytes],
        keys: list[bytes],
        timeout_ms: int,
        on_timeout: Callable[[Client], bytes],
        kind: str = "keys",
        value_type: type | None = None,
        wakes_on_delete: bool = False,
    ) -> bytes:
        """Block the client until one of `keys` changes, then run `args` again. Return `NO_REPLY`.

        The caller must have checked `client.may_block`. A command that blocks again keeps its place and its deadline.

        Args:
            timeout_ms: How long to wait, or 0 for no limit.
            on_timeout: Returns the reply if the time runs out.
            value_type: If set, only a value of this class wakes the client.
            wakes_on_delete: Also wake the client when the key is deleted or changes its type.
        """
        if client.blocked is not None:
            return NO_REPLY
        assert client.command is not None
        deadline_ms = self._clock.monotonic_ms + timeout_ms if timeout_ms else None
        blocked = BlockedState(
            kind,
            client.command,
            args,
            client.db,
            keys,
            deadline_ms,
            on_timeout,
            value_type,
            wakes_on_delete,
        )
        self._enter(client, blocked)
        for key in keys:
            client.db.add_waiter(key, client)
        return NO_REPLY

    def block_until(
        self,
        client: Client,
        args: list[bytes],
        timeout_ms: int,
        condition: Condition,
        on_timeout: Callable[[Client], bytes],
    ) -> bytes:
        """Block the client until `condition` returns a reply, as for WAIT. See `check_conditions`."""
        self.block(client, args, [], timeout_ms, on_timeout, kind="wait")
        self._conditions[client] = condition
        return NO_REPLY

    def defer(
        self,
        client: Client,
        args: list[bytes],
        timeout_ms: int,
        cancel: Callable[[], None],
        on_timeout: Callable[[Client], bytes],
    ) -> None:
        """Block the client while a task runs its command. Only `complete` or the timeout ends that."""
        self.block(client, args, [], timeout_ms, on_timeout, kind="deferred")
        assert client.blocked is not None
        client.blocked.cancel = cancel
        client.flags |= CLIENT_FORWARDING  # The command goes on even if the client has closed its socket.

    def check_conditions(self) -> None:
        """Complete the waits whose condition now holds."""
        for client in [*self._conditions]:
            # Removed while it runs, because a condition with side effects may cause a nested call.
            if (condition := self._conditions.pop(client, None)) is None:
                continue
            try:
                reply = condition()
            finally:
                if client.blocked is not None:
                    self._conditions[client] = condition
            if reply is not None and client.blocked is not None:
                self.complete(client, reply)

    def _enter(self, client: Client, blocked: BlockedState) -> None:
        client.blocked = blocked
        client.flags |= CLIENT_BLOCKED
        self.clients[client] = None
        self._set_timer(client, blocked, blocked.deadline_ms)

    def _set_timer(self, client: Client, blocked: BlockedState, when_ms: int | None) -> None:
        if blocked.timer is not None:
            self._timers.remove(blocked.timer)
        blocked.timer = None if when_ms is None else (when_ms, next(self._sequence), client)
        if blocked.timer is not None:
            self._timers.add(blocked.timer)
            if self._wake_at_ms is None or blocked.timer[0] < self._wake_at_ms:
                self._wake_at_ms = when_ms
                self._timer_moved.set()

    def extend_timeout(self, client: Client, timeout_ms: int) -> None:
        """Let a client that is blocked wait for `timeout_ms` from now."""
        if (blocked := client.blocked) is not None:
            blocked.deadline_ms = self._clock.monotonic_ms + timeout_ms
            self._set_timer(client, blocked, blocked.deadline_ms)

    def run_again_at(self, client: Client, when_ms: int) -> None:
        """Run a blocked client's command again at `when_ms`, unless it is due to retry or time out sooner."""
        blocked = client.blocked
        assert blocked is not None
        if blocked.timer is None or when_ms < blocked.timer[0]:
            self._set_timer(client, blocked, when_ms)

    def release(self, client: Client) -> None:
        """Remove a client's blocked state without sending a reply. O(keys)."""
        blocked = client.blocked
        if blocked is None:
            return
        self._set_timer(client, blocked, None)
        if blocked.cancel is not None:
            blocked.cancel()
        client.blocked = None
        client.flags &= ~(CLIENT_BLOCKED | CLIENT_FORWARDING)
        self.clients.pop(client, None)
        self._postponed.pop(client, None)
        self._conditions.pop(client, None)
        for key in blocked.keys:
            blocked.database.remove_waiter(key, client)

    def complete(self, client: Client, reply: bytes) -> None:
        """End a blocked command with `reply`, and resume the client."""
        args = client.blocked.args if client.blocked is not None else []
        self.release(client)
        client.await_all_writes()
        if client.frontend is not None:
            client.frontend.on_unblocked(reply)
            return
        client.flags &= ~CLIENT_ASKING
        client.out += client.answer(self._dispatcher.filter_reply(client, args, reply))
        if client.flags & CLIENT_CLOSING and client.connection is not None:
            client.connection.finish(client.close_reason)  # The command has deleted its own user, for example.
        elif self._serving:
            self._served.append(client)
        else:
            client.resume()

    def unblock(self, client: Client, with_error: bool) -> bool:
        """End a blocked command with a timeout or an error (CLIENT UNBLOCK). Return whether there was one."""
        blocked = client.blocked
        if blocked is None or blocked.kind in ("pause", "deferred"):
            return False
        dispatcher = self._dispatcher
        dispatcher.count_unblocked(client, blocked)
        failed = dispatcher.fail(blocked.command, UNBLOCKED) if with_error else None
        self.complete(client, failed or blocked.on_timeout(client))
        return True

    def abort_all(self, error: CommandError, keep: Callable[[Client], bool] = lambda client: False) -> None:
        """Fail the commands of all blocked clients except those for which `keep` is true."""
        for client in [*self.clients]:
            blocked = client.blocked
            if blocked is not None and blocked.kind not in ("pause", "shutdown", "deferred") and not keep(client):
                self._dispatcher.count_unblocked(client, blocked)
                self.complete(client, self._dispatcher.fail(blocked.command, error))

    # Serving ready keys

    def mark_ready(self, database: Database, key: bytes) -> None:
        """Have a key served after the running command, or in the next iteration at the latest."""
        self._keyspace.ready[database.index, key] = None
        self._reactor.continue_later(self)

    def serve_after(self, client: Client) -> None:
        """Serve the keys that became ready during the client's command."""
        if client.blocked is None:
            self.serve_ready()
        else:  # It must not be woken before its batch has ended.
            self._reactor.continue_later(self)

    def serve_ready(self) -> None:
        """Run the blocked commands whose keys have changed, unless a transaction or script is running."""
        if self._serving or self._context.journal.held is not None:
            return
        self._serving = True
        ready = self._keyspace.ready
        try:
            for _ in range(SERVED_KEYS_MAX):
                if not ready:
                    break
                index, key = next(iter(ready))
                del ready[index, key]
                self._clock.update_if_stale()
                self._serve_key(index, key)
        finally:
            self._serving = False
            served, self._served = self._served, []
            for client in served:
                client.resume()
            if ready:
                self._reactor.continue_later(self)

    def on_time_slice(self) -> None:
        self.serve_ready()

    def _serve_key(self, index: int, key: bytes) -> None:
        database = self._keyspace.databases[index]
        if self.on_key_ready is not None and self.pauses.active:
            self._postponed_keys[index, key] = None
        elif self.on_key_ready is not None:
            self.on_key_ready(database, key)
        for client in [*database.blocked.get(key, ())]:
            value = None if database.is_expired(key) else database.get_raw(key)
            blocked = client.blocked
            if blocked is None or blocked.database is not database:
                continue
            if blocked.wakes_on_delete or (value is not None and blocked.value_type in (None, kind_of(value))):
                self._rerun(client, blocked)

    def _rerun(self, client: Client, blocked: BlockedState) -> None:
        if blocked.keys and self.pauses.active and self.is_paused(client, blocked.command):
            self._postponed_keys.update({(blocked.database.index, key): None for key in blocked.keys})
            return
        client.running = True  # so that pushes are queued after the reply
        try:
            reply = self._dispatcher.run_again(client, blocked.command, blocked.args)
        finally:
            client.running = False
        if reply and client.blocked is blocked:
            self.complete(client, reply)
        elif client.pushed:
            client.answer(NO_REPLY)

    # Timeouts

    def next_deadline_ms(self) -> int | None:
        """Return the time at which `expire` must next be called, or None."""
        deadlines_ms = [self.pauses.next_end_ms(), self._timers[0][0] if self._timers else None]
        return min((each for each in deadlines_ms if each is not None), default=None)

    async def run_timer(self) -> None:
        """Call `expire` at each deadline, until cancelled."""
        while True:
            self._timer_moved = trio.Event()
            deadline_ms = self._wake_at_ms = self.next_deadline_ms()
            wait_seconds = max(0.0, (deadline_ms - self._clock.update()) / 1000) if deadline_ms else float("inf")
            with trio.move_on_after(wait_seconds):
                await self._timer_moved.wait()
            self._reactor.update_clock()  # A retried command must pass the fence, like any other.
            self._reactor.batch(lambda: self.expire(self._clock.monotonic_ms))

    def expire(self, now_ms: int) -> None:
        """Time out the blocked clients and end the pauses whose deadlines have passed."""
        if self.pauses.active:
            self.pauses.drop_ended(now_ms)
            self._pauses_changed()
        while self._timers and self._timers[0][0] <= now_ms:
            client = self._timers[0][2]
            blocked = client.blocked
            assert blocked is not None
            if blocked.deadline_ms is None or blocked.deadline_ms > now_ms:
                self._set_timer(client, blocked, blocked.deadline_ms)
                self._rerun(client, blocked)
                self.serve_ready()
                continue
            self._set_timer(client, blocked, None)
            self._dispatcher.count_unblocked(client, blocked)
            self.complete(client, blocked.on_timeout(client))

    # Pauses

    def pause(self, purpose: PausePurpose, until_ms: int, writes_only: bool) -> None:
        """Hold back all commands, or only writes, until `until_ms`."""
        self.pauses.set(purpose, until_ms, writes_only)
        self._pauses_changed()
        self._timer_moved.set()

    def unpause(self, purpose: PausePurpose) -> None:
        """End one pause. Once none applies, the postponed commands run in order."""
        self.pauses.drop(purpose)
        self.read_pauses.discard(purpose)
        self._pauses_changed()

    def _pauses_changed(self) -> None:
        if self.pauses.active:  # The check suspends all permits, so that every command reaches `postpone`.
            self._context.admission.add(Admission.PAUSE, CHECK_ANY, lambda client, command, args: None)
        else:
            self._context.admission.remove(Admission.PAUSE)
        self._expiry_rule.is_paused = self.pauses.active
        self._expiry_rule.update()
        if self._postponed_keys:  # They are served later, because the caller may be in a transaction.
            self._keyspace.ready.update(self._postponed_keys)
            self._postponed_keys.clear()
            self._reactor.continue_later(self)
        for client in [*self._postponed]:
            blocked = client.blocked
            if blocked is not None and not self.is_paused(
                client, blocked.command.with_effective_flags(client, blocked.args)
            ):
                self.release(client)
                client.resume([blocked.args])

    def is_paused(self, client: Client, command: Command) -> bool:
        """Return whether a pause applies to the command."""
        pauses = self.pauses
        if self.read_pauses and ("readonly" in command.flags or command.name in ("exec", "watch")):
            return pauses.active
        return pauses.active and (not pauses.writes_only or self._may_write(client, command))

    def postpone(self, client: Client, command: Command, args: list[bytes], *, even_if_read: bool = False) -> bool:
        """Block the client if a pause applies to the command. Return whether it was blocked."""
        if client.flags & (CLIENT_TRUSTED | CLIENT_REPLICA):
            return False
        is_paused = even_if_read or self.is_paused(client, command.with_effective_flags(client, args))
        if not is_paused or command.name in _NEVER_PAUSED:
            return False
        self._enter(client, BlockedState("pause", command, args, client.db, [], None, lambda _: NO_REPLY))
        self._postponed[client] = None
        return True

    @staticmethod
    def _may_write(client: Client, command: Command) -> bool:
        if command.name == "exec":
            return any(each.may_write for each, _ in client.queued_commands())
        return command.may_write

    def __iter__(self) -> Iterator[Client]:
        return iter([*self.clients])
