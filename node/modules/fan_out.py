"""Cluster-wide commands: coroutines that call functions on the owners of a database's slots.

The node that receives the command coordinates it. Each request names the slots that are still missing, and each answer
those that it covers, so a slot counts exactly once however slots move. Each request also carries the version of the
coordinator's metadata. If a shard has another, the command starts again.

A long read of local keys is a coroutine too, but can only pause.
"""

from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

import msgpack
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..execution.client import CLIENT_TRUSTED, Client
from ..execution.command import Command
from ..execution.scope import SPANS_SHARDS, database_slots, served_slots, serves_database
from ..host.system import HOST
from ..protocol.errors import READONLY, CommandError
from ..protocol.reply import NO_REPLY, encode_message
from ..storage.keyspace import metadata
from ..storage.keyspace.metadata import Changes, Metadata
from . import shard_functions
from .context import Context
from .execution import reply_to_exception
from .replies import encode_reply
from .services import PendingReply, Services
from .shard_functions import (
    COMPARE_METADATA,
    NOT_SERVED,
    Answer,
    Outcome,
    ShardContext,
    ShardFunction,
)

RETRY_DELAY_MAX_MS: Final = 64
_LOST: Final = Answer(Outcome.RETRY, "A shard has not answered")
_OUTDATED: Final = "OUTDATED"
_PARTIAL: Final = "The command may have run in part"
_METADATA_DIFFERS: Final = "The nodes' metadata differs. Check that all have the same modules and their libraries."


class Request(NamedTuple):
    """The payload of CLUSTER FANOUT. `args` is as much of the client's request as ACL rules can refer to."""

    user: bytes
    credentials: bytes
    database: int
    protocol: int
    command: str
    args: list[bytes]
    version: int
    function: str
    argument: Any


def pack(message: object) -> bytes:
    packed: bytes = msgpack.packb(message, unicode_errors="surrogatepass")
    return packed


def unpack(data: bytes) -> Any:
    return msgpack.unpackb(data, strict_map_key=False, unicode_errors="surrogatepass")


@dataclass(slots=True)
class _Wait:
    """Suspends a command until its task has the results of these functions."""

    pending: list[PendingReply]

    def __await__(self) -> Generator[_Wait, list[object], list[object]]:
        return (yield self)


class _Restart(BaseException):
    """Unwinds the module's coroutine, whose view of the metadata or the cluster is outdated."""


class _GiveUp(BaseException):
    """Unwinds the module's coroutine, because the command can neither finish nor start again."""


class _RecordedEntries(Mapping[bytes, bytes]):
    """A module's metadata, which records the names that are looked up. None stands for all of them."""

    def __init__(self, entries: Mapping[bytes, bytes]) -> None:
        self._entries = entries
        self.names: set[bytes | None] = set()

    def __getitem__(self, name: bytes) -> bytes:
        self.names.add(name)
        return self._entries[name]

    def __iter__(self) -> Iterator[bytes]:
        self.names.add(None)
        return iter(self._entries)

    def __len__(self) -> int:
        self.names.add(None)
        return len(self._entries)

    def select(self, names: Iterable[bytes | None]) -> dict[bytes | None, object]:
        return {name: self._entries if name is None else self._entries.get(name) for name in names}


class ReadContext(Context):
    """The context of an in-place read that may pause. Its reply describes the keys as they were before any pause."""

    __slots__ = ()

    async def pause(self) -> None:
        state = self._caller.context.state
        was_replica = state.is_replica
        await _let_others_run(self._services, self._caller)
        if state.is_replica and not was_replica:  # What it has read may never be committed.
            raise _GiveUp

    def explain_failure(self) -> CommandError:
        """Return the error for a command that ends unfinished."""
        return CommandError("This node has stalled or become a replica during a long read", "TRYAGAIN")


async def _let_others_run(services: Services, caller: Client) -> None:
    caller.blocking.extend_timeout(caller, caller.config.fan_out_timeout_ms)
    if caller.may_block:
        await _Wait([partial(services.reactor.sleep, 1)])


class Coordinator(Context):
    """The context of a cluster-wide command."""

    __slots__ = (
        "_delay_ms",
        "_entries",
        "_has_effects",
        "_is_validated",
        "_keys",
        "_may_restart",
        "_obstacle",
        "_premises",
        "_version",
        "_was_local",
        "_was_replica",
    )

    def __init__(self, services: Services, caller: Client, args: list[bytes]) -> None:
        caller.module_calls += 1
        super().__init__(services, caller, args)
        self._delay_ms = 1
        self._keys = caller.db.slots
        self._obstacle = _LOST.value
        self._has_effects = False
        """Whether a function that writes, or that must not be repeated, may have run."""
        self._may_restart = True
        self._premises: dict[bytes | None, object] = {}
        """The metadata that led to its writes. It can start again only if it would make the same ones."""

    async def run(self, start: Callable[[Coordinator], Coroutine[Any, Any, Any]]) -> Any:
        """Return the result of the first attempt whose metadata and permissions prove to be current."""
        while True:
            while self._services.catalog and not self._services.catalog.is_current(self._caller.db):
                self._obstacle = _METADATA_DIFFERS
                await self._back_off()
            self._begin_attempt()
            permissions_id = self.permissions_id
            try:
                try:
                    result = await start(self)
                except CommandError:
                    await self._validate_metadata()  # "No such index" may be outdated too.
                    raise
                await self._validate_metadata()
                if self._has_effects or permissions_id is self.permissions_id:
                    return result
                self._obstacle = "The user's permissions have changed"
            except _Restart:
                if not self._may_restart:
                    raise _GiveUp from None
            await self._back_off()

    def _begin_attempt(self) -> None:
        self._version, self._entries = self._caller.db.metadata.version, super().metadata
        self._is_validated = self._was_local = super().is_local
        self._was_replica = self._caller.context.state.is_replica
        if self._command.is_write:
            self._entries = _RecordedEntries(self._entries)
            is_replaced = self._has_effects and self._keys is not self._caller.db.slots  # by a flush or SWAPDB
            self._keys = self._caller.db.slots
            if is_replaced or self._entries.select(self._premises) != self._premises:
                self._obstacle = "Another command has changed its database or metadata"
                raise _GiveUp

    def explain_failure(self) -> CommandError:
        """Return the error for a command that ends unfinished."""
        if self._has_effects:
            return CommandError(f"{_PARTIAL}: {self._obstacle}")
        return CommandError(self._obstacle, "TRYAGAIN" if self.can_wait else "ERR")

    @property
    def is_local(self) -> bool:
        return self._was_local

    @property
    def metadata(self) -> Mapping[bytes, bytes]:
        return self._entries

    async def update_metadata(self, changes: Mapping[bytes, bytes | None]) -> None:
        await self.apply_changes({self._command.module: dict(changes)})

    async def pause(self) -> None:
        await _let_others_run(self._services, self._caller)
        self._check_role()

    async def apply_changes(self, changes: Changes) -> None:
        """Change the metadata of any modules, and wait until every reachable node has it."""
        database, node, catalog = self._caller.db, self._caller.context, self._services.catalog
        if not self._command.is_write:
            raise TypeError(f"'{self._command.name}' is read-only, so it cannot update metadata")
        # A shard that is away does not matter. The others may reject the command, or have flushed the database.
        await self.fan_out(COMPARE_METADATA, None, skips_unserved=True)
        if node.state.is_replica:  # Even a writable one: its primary sends only differences.
            raise CommandError(READONLY.message)
        self._is_validated = True
        if catalog is None:
            metadata.replace(database, database.metadata.apply(changes, metadata.next_version(database)), node.journal)
            self._has_effects = True
            return
        pending = catalog.change_metadata(self._caller, changes, self._check_premises)
        had_effects, self._has_effects, self._obstacle = self._has_effects, True, "The catalog has not been saved"
        [error] = await _Wait([pending])
        if isinstance(error, CommandError):
            self._has_effects, self._obstacle = had_effects, error.message
            raise _Restart if error.code == _OUTDATED else error

    def _check_premises(self, latest: Metadata) -> None:
        """Raise CommandError if an entry that the command has read has changed. The server's own may read any."""
        read, module = self._entries, self._command.module
        assert isinstance(read, _RecordedEntries)
        now = _RecordedEntries(latest.entries.get(module, {}))
        if now.select(read.names) != read.select(read.names) or not (module or latest.version == self._version):
            raise CommandError("The metadata has changed", _OUTDATED)

    async def _validate_metadata(self) -> None:
        if self._may_restart and not self._is_validated:
            await self.fan_out(COMPARE_METADATA, None)

    async def fan_out[A, R](
        self, function: ShardFunction[A, R], argument: A, *, slot: int | None = None, skips_unserved: bool = False
    ) -> list[R]:
        if function.is_write and not self._command.is_write:
            raise TypeError(f"'{self._command.name}' is read-only, so it cannot {function.name}")
        if function.is_write:
            await self._validate_metadata()  # Every shard must admit the command before any runs it.
        pinned_slot = self._caller.db.pinned_slot
        missing = database_slots(pinned_slot) if slot is None or pinned_slot is not None else 1 << slot % SLOT_COUNT
        results = []
        while True:
            if self._was_local and not super().is_local:
                self._obstacle = NOT_SERVED
                raise _Restart
            had_effects = self._has_effects
            answers = await self._ask_owners(function, argument, missing)
            self._obstacle = NOT_SERVED
            for answer in sorted(answers, key=lambda each: -each.outcome):
                if answer.outcome is Outcome.STALE:
                    self._obstacle = _METADATA_DIFFERS
                    raise _Restart
                if answer.outcome is Outcome.FAILED:
                    message, code = answer.value
                    is_partial = function.is_write and (had_effects or len(answers) > 1)
                    raise CommandError(f"{_PARTIAL}: {message}" if is_partial else message, code)
                if answer.outcome is Outcome.RETRY:
                    self._obstacle = answer.value
                elif answer.outcome is Outcome.UNFINISHED:
                    self._obstacle, self._delay_ms = answer.value, 0
                else:
                    results.append(answer.value)
                    missing &= ~answer.slots
            if not missing or (skips_unserved and self._obstacle == NOT_SERVED):
                self._is_validated |= slot is None and not missing
                return results
            await self._back_off()

    async def _ask_owners[A](self, function: ShardFunction[A, Any], argument: A, slots: int) -> list[Answer]:
        client, shards = self._caller, self._services.shards
        before = self._has_effects, self._may_restart
        self._has_effects |= function.is_write or not function.is_repeatable
        self._may_restart &= function.is_repeatable
        answers = []
        if local := slots & served_slots(client):
            rejection = None if client.blocked is None else shard_functions.check_admission(client, self._args)
            answers.append(
                rejection
                or shard_functions.call(self._services, client, self._args, function, argument, local, self._version)
            )
        if shards is not None and slots != local and (by_owner := shards.split(slots & ~local)):
            head = [b"CLUSTER", b"FANOUT", self._encode_request(function.name, argument)]
            pending = [
                shards.send(node, [*head, slot_set.encode(each), node.encode()]) for node, each in by_owner.items()
            ]
            answers += map(_decode_answer, await _Wait(pending))
        if _LOST not in answers and all(answer.outcome not in (Outcome.DONE, Outcome.FAILED) for answer in answers):
            self._has_effects, self._may_restart = before
        elif function.is_write and isinstance(self._entries, _RecordedEntries):
            self._premises |= self._entries.select(self._entries.names)
        if _LOST in answers and not function.is_repeatable:
            self._obstacle = _LOST.value
            raise _GiveUp
        self._check_role()
        return answers

    def _check_role(self) -> None:
        if self._caller.context.state.is_replica and not self._was_replica:
            self._obstacle = "This node has become a replica"  # Its own results may never be committed.
            raise _Restart

    def _encode_request(self, function: str, argument: object) -> bytes:
        user, name, version = self._caller.user, self._command.name, self._version
        caller = user.name, user.credentials_digest(), self.database, self.protocol
        return pack(Request(*caller, name, self._args[:2], version, function, argument))

    async def _back_off(self) -> None:
        self._delay_ms = min(2 * self._delay_ms or 1, RETRY_DELAY_MAX_MS)
        await _Wait([partial(self._services.reactor.sleep, self._delay_ms)])

    def _check_nesting(self, command: Command) -> CommandError | None:
        return CommandError("A cluster-wide command can call other commands only in its shard functions")


class ReplayedCoordinator(Coordinator):
    """The context of a cluster-wide command that another kind of server has logged. It concerns only this node."""

    __slots__ = ()

    async def run(self, start: Callable[[Coordinator], Coroutine[Any, Any, Any]]) -> Any:
        self._begin_attempt()
        return await start(self)

    async def apply_changes(self, changes: Changes) -> None:
        database = self._caller.db
        metadata.replace(database, database.metadata.apply(changes, metadata.next_version(database)), None)

    async def fan_out[A, R](
        self, function: ShardFunction[A, R], argument: A, *, slot: int | None = None, skips_unserved: bool = False
    ) -> list[R]:
        slots = database_slots(self._caller.db.pinned_slot)
        context = ShardContext(self._services, self._caller, self._args, slots, is_write=function.is_write)
        return [function.function(context, argument)]


def encode_answer(answer: Answer) -> bytes:
    return pack((answer.outcome, answer.value, slot_set.encode(answer.slots)))


def _decode_answer(reply: object) -> Answer:
    if isinstance(reply, CommandError):
        return shard_functions.answer_rejection(reply)
    if not isinstance(reply, bytes):
        return _LOST
    outcome, value, slots, *_ = unpack(reply)
    return Answer(Outcome(outcome), value, slot_set.decode(slots))


def run_cluster_wide(
    services: Services, client: Client, args: list[bytes], start: Callable[[Coordinator], Coroutine[Any, Any, Any]]
) -> bytes:
    """Run a cluster-wide command and return its reply, or block the client. `start` begins one attempt."""
    is_replayed = client.silent and client.flags & CLIENT_TRUSTED
    coordinator = (ReplayedCoordinator if is_replayed else Coordinator)(services, client, args)
    if client.config.cluster_witness:
        raise CommandError("This node is a witness, which has no data. Send the command to another node.")
    if not (is_replayed or client.may_block or serves_database(client)):
        raise CommandError(SPANS_SHARDS.message)
    return _Execution(client, coordinator, coordinator.run(start)).start(services, args)


def run_long_read(
    services: Services, client: Client, args: list[bytes], start: Callable[[Context], Coroutine[Any, Any, Any]]
) -> bytes:
    """Run an `async` in-place read and return its reply, or block the client."""
    client.module_calls += 1
    context = ReadContext(services, client, args)

    async def run() -> Any:
        return await start(context)  # Parsing the arguments may fail too.

    return _Execution(client, context, run()).start(services, args)


class _Execution:
    """A running command. Trio cannot own its coroutine, because that must start at once, even in a transaction."""

    def __init__(self, client: Client, context: Coordinator | ReadContext, steps: Coroutine[Any, Any, Any]) -> None:
        self._client = client
        self._context = context
        self._steps = steps
        self._command = context._command
        self._spent_ns = 0

    def start(self, services: Services, args: list[bytes]) -> bytes:
        """Return the reply, or block the client and continue in a task."""
        client, dirty = self._client, self._client.db.keyspace.dirty
        outcome = self.advance(None)
        if client.db.keyspace.dirty != dirty:
            client.propagate_as()
        if not isinstance(outcome, _Wait):
            return outcome
        task = services.reactor.start_task(self, partial(self.finish, outcome))
        client.blocking.defer(client, args, client.config.fan_out_timeout_ms, task.cancel, self.give_up)
        return NO_REPLY

    def advance(self, results: list[object] | None) -> bytes | _Wait:
        """Run the coroutine until it has a reply or must wait."""
        client, began_ns = self._client, HOST.monotonic_ns()
        try:
            try:
                wait = self._steps.send(results)
            except StopIteration as stop:
                if isinstance(stop.value, CommandError):
                    return reply_to_exception(client, stop.value)
                return encode_reply(stop.value, client.resp)
            if not isinstance(wait, _Wait):
                raise TypeError("A command can await only the methods of its Context")
            return wait if client.may_block else self.give_up(client)
        except _GiveUp:
            return self.give_up(client)
        except BaseException as error:
            return reply_to_exception(client, error)
        finally:
            self._spent_ns += HOST.monotonic_ns() - began_ns

    async def finish(self, outcome: bytes | _Wait) -> None:
        """Carry out the waits of a blocked client's command, and reply."""
        client, dispatcher, journal = self._client, self._client.dispatcher, self._client.context.journal
        while isinstance(outcome, _Wait) and client.blocked is not None:
            results = [await each() for each in outcome.pending]
            offset = journal.offset
            dispatcher.caller, client.command, client.running = client, self._command, True
            try:
                outcome = self.advance(results)
            finally:
                dispatcher.caller, client.running = None, False
            if journal.offset != offset:
                client.waiting_offset = journal.offset
            if not isinstance(outcome, _Wait) and client.blocked is not None:
                dispatcher.count_unblocked(client, client.blocked, self._spent_ns, len(outcome))
                client.blocking.complete(client, outcome)
                self._invalidate_reply()
            client.blocking.serve_ready()

    def _invalidate_reply(self) -> None:
        """Keep a late reply out of the client's cache: an invalidation of its keys may have overtaken it."""
        tracked, args = self._client.tracking, self._context._args
        if tracked is not None and (keys := [args[position] for position in self._command.key_positions(args)]):
            self._context._services.tracking.invalidate(tracked, encode_message(keys))

    def give_up(self, client: Client) -> bytes:
        return client.dispatcher.fail(self._command, self._context.explain_failure())
