"""MULTI/EXEC transactions, with or without WATCH. In a cluster or a ring, their keys must be in one slot.

Without WATCH, a transaction is one request, and is resent after a redirect because none of it has run. With WATCH, it
uses one leased connection and is never resent. A watch that cannot be kept raises WatchError, as a changed key does.
"""

from collections.abc import Sequence
from typing import Any

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.command_table import COMMAND_TABLE, Target, find_spec, first_key
from ..protocol.errors import AskError, ClientError, CrossSlotError, MovedError, NotRoutableError, WatchError
from ..protocol.resp import encode_command
from .effects import Batch, Exchange, Lease, Release, Sleep
from .multi import TransactionRequest
from .operations import CROSS_SLOT, Operation, Operations, confirm_shared
from .plans import Command, is_wait
from .routing import ERROR_RULES, Next, Request, last_reply


class TransactionState:
    """A transaction's slot and its watching connection, if any."""

    def __init__(self, operations: Operations) -> None:
        self._slots: set[int] = set()
        self.lease: Any = None
        self._operations = operations
        self._target: tuple[str, int] | None = None

    @property
    def slot(self) -> int | None:
        """The slot to route by, or None if there is no key yet."""
        return next(iter(self._slots), None)

    def check(self, args: Sequence[bytes]) -> None:
        """Raise CrossSlotError or NotRoutableError if a command cannot join this transaction.

        Commands that only the nodes know are checked when they are about to be sent.
        """
        spec = find_spec(args, COMMAND_TABLE)
        if spec is None:
            return
        if spec.target is Target.OWN_CONNECTION:
            name = args[0].decode("utf-8", "replace").upper()
            raise NotRoutableError(f"{name} cannot be used in a transaction")
        if spec.target is Target.SPLIT:
            self._claim_keys(args[1 :: spec.step])
        elif (key := first_key(spec, args)) is not None:
            self._claim_keys((key,))

    def _claim_keys(self, keys: Sequence[bytes]) -> None:
        router = self._operations.router
        slots = {key_slot(key) for key in keys}
        if router.has_slot_map and not router.is_standalone and len(slots | self._slots) > 1:
            raise CrossSlotError(CROSS_SLOT)
        self._slots |= slots

    def _claim_remaining_keys(self, commands: Sequence[Command]) -> Operation[None]:
        """Claim the keys of commands that only the nodes know, and reject those for all nodes. A ring checks all."""
        if self._operations.router.is_standalone:
            return
        for command in commands:
            spec = find_spec(command.args, COMMAND_TABLE)
            if self._operations.router.is_ring or spec is None or spec.target in (Target.PRIMARIES, Target.NODES):
                key = yield from self._operations.find_key(command.args, self._ask)
                self._claim_keys(() if key is None else (key,))

    def _ask(self, payload: bytes) -> Operation[Any]:
        """Use the watching connection if there is one, because the pool may have no other."""
        if self._target is None:
            return (yield from self._operations.ask(payload))
        return (yield from self._exchange_leased(payload, 1))[0]

    def _connect(self) -> Operation[None]:
        """Connect if needed, and check the keys that were queued before the client knew whether it has a cluster."""
        if not self._operations.router.has_slot_map:
            yield from self._operations.connect()
        self._claim_keys(())

    def execute(self, queue: Sequence[Command]) -> Operation[list[Any]]:
        """Run the transaction and return each command's result or ResponseError.

        Raises:
            CrossSlotError: If the keys are in different slots of a cluster.
            WatchError: If a watched key changed or its slot moved.
            TransportError: If no reply arrived.
            ResponseError: If a command was rejected while it was being queued.
        """
        is_watched = self._target is not None
        if not queue and not is_watched:
            return []
        yield from self._connect()
        try:
            yield from self._claim_remaining_keys(queue)
        except ClientError:
            yield from self.release()
            raise
        request = TransactionRequest([command.args for command in queue], self.slot)
        if not is_watched:
            yield from self._operations.run([request])
            reply = request.reply
        else:
            reply = yield from self._execute_leased(request.payload, request.count)
        if isinstance(reply, ClientError):
            raise reply
        if reply is None:
            raise WatchError("a watched key was changed")
        return [command.result(item) for item, command in zip(reply, queue, strict=True)]

    def _execute_leased(self, payload: bytes, count: int) -> Operation[Any]:
        replies = yield from self._exchange_leased(payload, count)
        reply = last_reply(replies)
        # After an accepted MULTI, EXEC ends the watch whatever it answers.
        yield from self.release(reusable=not isinstance(replies[0], ClientError))
        if isinstance(reply, (MovedError, AskError)):
            return WatchError(f"the watched slot has moved: {reply}")
        return reply

    def _exchange_leased(self, payload: bytes, count: int) -> Operation[list[Any]]:
        if self.lease is None or self._target is None:
            raise WatchError("the watching connection was lost: call watch() again")
        # The driver closes and releases the connection if the exchange fails or is cancelled.
        lease, self.lease = self.lease, None
        batch = Batch(self._target, payload, count, self._operations.router.options.request_timeout_ms, lease)
        yield Exchange([batch])
        if batch.error is not None:
            raise batch.error
        self.lease = lease
        return batch.replies

    def watch(self, keys: Sequence[bytes]) -> Operation[None]:
        """WATCH keys on a leased connection."""
        yield from self._connect()
        self._claim_keys(keys)
        payload = encode_command([b"WATCH", *keys])
        if self.lease is not None:
            reply = (yield from self._exchange_leased(payload, 1))[0]
            if isinstance(reply, ClientError):
                yield from self.release()
                if type(reply) not in ERROR_RULES:  # Retrying would not help with, for example, NOPERM.
                    raise reply
                raise WatchError(f"the watched slot has moved: {reply}") from reply
            return
        operations = self._operations
        router = operations.router
        request = Request(payload, slot=self.slot, repeatable=True)
        yield from operations.refresh_if_due(request)
        deadline_ms = operations.clock_ms() + router.options.retry_timeout_ms
        attempts = 0
        while (next_step := (yield from self._try_watch(request))) is not Next.DONE:
            # A slot that moves key by key cannot be watched. Wait for the migration to finish.
            attempts += 1
            pause_ms = router.pause_ms(request) if next_step is Next.LATER else router.backoff_ms(attempts)
            if operations.clock_ms() + pause_ms >= deadline_ms:
                break
            yield Sleep(pause_ms)
            yield from operations.refresh_if_due()
        if isinstance(request.reply, ClientError):
            raise request.reply

    def _try_watch(self, request: Request) -> Operation[Next]:
        operations = self._operations
        router = operations.router
        # The node that ASK names accepts WATCH without ASKING if it has the whole slot, and redirects it otherwise.
        asked, request.asking = request.target if request.asking else None, False
        target = asked or router.choose(request, operations.clock_ms())
        lease = Lease(target)
        yield lease
        if lease.error is not None:
            return router.on_failure(request, lease.error, operations.clock_ms())
        batch = Batch(target, request.payload, 1, router.options.request_timeout_ms, lease.connection)
        yield Exchange([batch])
        if batch.error is not None:
            return router.on_failure(request, batch.error, operations.clock_ms())
        next_step = router.on_reply(request, batch.replies[0], operations.clock_ms())
        if isinstance(request.reply, ClientError):
            yield Release(lease.connection, reusable=True)
        else:
            self.lease, self._target = lease.connection, target
        return next_step

    def execute_now(self, command: Command) -> Operation[Any]:
        """Run a command now on the watching connection and return its result."""
        self.check(command.args)
        yield from self._claim_remaining_keys([command])
        started_ms = self._operations.clock_ms()
        try:
            reply = (yield from self._exchange_leased(encode_command(command.args), 1))[0]
        finally:
            self._operations.invalidate([command])
        if is_wait(command) and self._target is not None:
            reply = yield from confirm_shared(self._target, command.args, reply, since_ms=started_ms)
        # Callers retry on WatchError, so a script's own output must not become one.
        spec = find_spec(command.args, COMMAND_TABLE)
        if isinstance(reply, (MovedError, AskError)) and not (spec and spec.runs_script):
            yield from self.release()
            raise WatchError(f"the watched slot has moved: {reply}") from reply
        result = command.result(reply)
        if isinstance(result, ClientError):
            raise result
        return result

    def release(self, *, reusable: bool = False) -> Operation[None]:
        """Return the leased connection, if any. Unless it is `reusable` it is closed, which ends the watch."""
        lease, self.lease = self.lease, None
        if lease is not None:
            yield Release(lease, reusable)
