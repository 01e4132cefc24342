"""Runs one client's commands on the nodes. Every decision to retry is made here.

A client's data commands are outstanding on one node at a time, so they run in the order sent even across shards.
"""

from collections.abc import Callable, Sequence
from itertools import takewhile
from random import Random
from typing import Any, Final

import hiredis
from pyredis_cluster.client.protocol.command_table import Combine
from pyredis_cluster.client.protocol.multi_slot import combine_replies, split_by_slot
from pyredis_cluster.gossip.model import slot_set

from ...config.config import Config
from ...execution.command import Command
from ...host.clock import Clock
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import LARGE_REPLY_BYTES, OK, Resp2, array, bulk_array, integer
from .effects import Batch, Disconnect, Operation, Outcome, SlotOwners, Wait
from .protocol import Args, control
from .routes import Route

REDIRECTS_MAX: Final = 3
"""Redirects followed in a row before the gateway waits and consults its own slot map again."""

Controls = Callable[[str], list[Args]]
"""Returns the control commands that start a batch for the given node."""

_ASKING, _CACHING, _DRY_RUN = control(b"ASKING"), control(b"CACHING"), control(b"DRYRUN")
_PARTLY_APPLIED: Final = "a write was applied on only some shards"


def scope(required: int = 0, wanted: int = 0) -> Args:
    """Build the control command that restricts a batch to a primary that serves the `required` slots."""
    return control(b"SCOPE", slot_set.encode(required), slot_set.encode(wanted))


def is_error(reply: bytes) -> bool:
    """Return whether an encoded reply is an error."""
    return reply.startswith(b"-")


class Forwarder:
    """Operations that send commands and return encoded replies.

    An operation raises CommandError only if the command had no effect, and Disconnect if its effect is unknown.
    """

    def __init__(self, topology: SlotOwners, clock: Clock, config: Config, rng: Random) -> None:
        self._topology = topology
        self._clock = clock
        self._config = config
        self._rng = rng
        self.is_caching = False
        """Whether CLIENT CACHING applies to the current command."""
        self.failing_since_ms: int | None = None
        """When retries began. The commands of a pipeline share one `gateway-retry-ms`."""
        self._written: dict[str, int] = {}
        """The slots that the client has written on each node."""
        self._has_lost_writes = False

    def send(
        self,
        slot: int,
        commands: list[Args],
        *,
        is_repeatable: bool,
        controls: Controls | None = None,
        is_streamed: bool = False,
    ) -> Operation[tuple[int, Batch]]:
        """Run the first command, which belongs to `slot`, and as many of the following as its node accepts.

        Returns:
            The number of commands that ran, at least one, and the batch that ran them.
        """
        node, is_asking, is_retry, redirects = self._topology.owner(slot), False, False, 0
        while True:
            payload = [each for args in commands for each in (_CACHING, args)] if self.is_caching else commands
            if controls is not None:
                payload = [*controls(node), *payload]
            batch = Batch(node, [_ASKING, *payload] if is_asking else payload, is_streamed)
            yield [batch]
            rejection = batch.rejection
            if batch.outcome is Outcome.ANSWERED:
                count = len(commands) - (rejection.skipped if rejection else 0)
                if batch.has_blocked or (count and is_retry):
                    self.failing_since_ms = None
                if rejection is not None and rejection.resume_args is not None:
                    commands[count][:] = rejection.resume_args  # In place: the caller still has it queued.
                if count:
                    return count, batch
            elif batch.outcome is Outcome.UNKNOWN:
                if not is_repeatable or batch.has_streamed:
                    raise Disconnect("a node was lost before it replied")
                is_repeatable = False
            is_retry = True
            if rejection is not None:
                commands = commands[:1]  # A redirect says nothing about the others.
            if rejection is not None and rejection.redirect and redirects < REDIRECTS_MAX:
                node, is_asking, redirects = rejection.redirect, rejection.code == "ASK", redirects + 1
            elif (yield from self._back_off()):
                node, is_asking, redirects = self._topology.owner(slot), False, 0
            elif rejection is None or rejection.code in ("MOVED", "ASK"):
                detail = f" by {self._topology.describe(node)}: {batch.connect_error}" if batch.connect_error else ""
                raise CommandError(f"Hash slot not served{detail}", "CLUSTERDOWN")
            else:
                raise CommandError(rejection.message, rejection.code)

    def _back_off(self) -> Operation[bool]:
        """Wait before a retry, or return False if `gateway-retry-ms` has passed."""
        if self.failing_since_ms is None:
            self.failing_since_ms = self._clock.monotonic_ms
        if self._clock.monotonic_ms - self.failing_since_ms >= self._config.gateway_retry_ms:
            return False
        yield Wait.RETRY
        return True

    # Commands that span shards

    def split(self, command: Command, args: Args, resp: Resp2) -> Operation[bytes]:
        """Run a `SPLITTABLE` command as one command per slot."""
        if (len(args) - 1) % command.key_step:
            raise command.arity_error()
        keys_end = len(args) - 1 if command.name == "json.mget" else len(args)
        parts, order = split_by_slot(args[:keys_end], command.key_step)
        for part in parts.values():
            part += args[keys_end:]
        replies: dict[int, Any] = {}
        if command.is_write:
            yield from self._send_parts(command, parts, {}, is_dry_run=True)
        try:
            yield from self._send_parts(command, parts, replies, is_dry_run=False)
        except CommandError:
            if command.is_write and not all(isinstance(each, hiredis.ReplyError) for each in replies.values()):
                raise Disconnect(_PARTLY_APPLIED) from None
            raise
        if command.name in ("mget", "json.mget", "ts.madd"):
            values = combine_replies(Combine.ORDER, [replies[slot] for slot in parts], order)
            if command.name == "ts.madd":
                return array([integer(each) if isinstance(each, int) else _to_error(each).encode() for each in values])
            return resp.bulks(values)
        return OK if command.name == "mset" else integer(sum(replies.values()))

    def _send_parts(
        self, command: Command, parts: dict[int, Args], replies: dict[int, Any], *, is_dry_run: bool
    ) -> Operation[None]:
        owner, is_write = self._topology.owner, command.is_write and not is_dry_run
        pending = sorted(parts, key=owner)
        while pending:
            slots = [*takewhile(lambda slot: owner(slot) == owner(pending[0]), pending)]
            count, batch = yield from self.send(
                slots[0],
                [parts[slot] for slot in slots],
                is_repeatable=not is_write,
                controls=lambda node: [_DRY_RUN] if is_dry_run else [],
            )
            values = _decode(batch.chunks)
            batch.chunks.clear()
            replies.update(zip(slots[:count], values, strict=True))
            if is_write:
                self.record_writes(batch.node, slot_set.mask_of(slots[:count]))
            _raise_first_error(values)
            del pending[:count]

    def read_keyspace(
        self, command: Command, args: Args, slots: int, resp: Resp2, *, rules: list[Args]
    ) -> Operation[bytes]:
        """Run DBSIZE, KEYS or RANDOMKEY so that each slot counts exactly once, even while slots move."""
        values: list[Any] = []

        def controls(node: str) -> list[Args]:
            return [scope(1 << _first(slots), slots), *rules]

        while slots:
            _, batch = yield from self.send(_first(slots), [args], is_repeatable=True, controls=controls)
            if is_error(batch.replies):
                return batch.replies
            values += _decode(batch.chunks)
            batch.chunks.clear()
            slots &= ~batch.covered_slots
        if command.name == "dbsize":
            return integer(sum(values))
        if command.name == "keys":
            return bulk_array([key for keys in values for key in keys])
        keys = [key for key in values if key is not None]
        return resp.bulk_or_null(self._rng.choice(keys) if keys else None)

    def flush(self, args: Args, slots: int) -> Operation[bytes]:
        """Run FLUSHDB or FLUSHALL on the owners of `slots`, after checking that all of them would accept it."""
        flushed: set[str] = set()

        def controls(node: str) -> list[Args]:
            if node in flushed:
                raise Disconnect(_PARTLY_APPLIED)  # Slots have moved there, and a node must not be flushed twice.
            required = (pending & self._topology.slots(node)) | 1 << _first(pending)
            return [scope(required, pending), *([_DRY_RUN] if is_dry_run else [])]

        for is_dry_run in (True, False):
            pending = slots
            while pending:
                try:
                    _, batch = yield from self.send(
                        _first(pending), [args], is_repeatable=is_dry_run, controls=controls
                    )
                    _raise_first_error(_decode(batch.chunks))
                except CommandError:
                    if flushed:
                        raise Disconnect(_PARTLY_APPLIED) from None
                    raise
                pending &= ~batch.covered_slots
                if not is_dry_run:
                    flushed.add(batch.node)
                    self.record_writes(batch.node, batch.covered_slots)
        return OK

    # Commands for many nodes

    def reach_nodes(self) -> Operation[bool]:
        """Make a round trip to every node, and return whether all live slot owners answered in time."""
        topology = self._topology
        while True:
            batches = [Batch(node, []) for node in topology.nodes()]
            yield batches
            missing = [batch.node for batch in batches if not batch.has_run]
            if all(topology.has_failed(node) or not topology.slots(node) for node in missing):
                return True
            if not (yield from self._back_off()):
                return False

    def broadcast(self, command: Command, args: Args, route: Route) -> Operation[bytes]:
        """Run a command on several nodes at once. If it succeeds on only some, the error reply names the others."""
        topology = self._topology
        nodes = topology.nodes()
        if route is not Route.PRIMARIES:
            batches = [Batch(node, [args]) for node in nodes]
            yield batches
        else:
            batches = [Batch(node, [scope(), args]) for node in nodes if topology.is_primary(node)]
            yield batches
            successors = {each.node: each.rejection.redirect for each in batches if each.rejection}
            repeated = [Batch(node, [scope(), args]) for node in {*successors.values()} - {""} - _nodes(batches)]
            if repeated:
                yield repeated
            batches = [each for each in batches if not successors.get(each.node)] + repeated
        if route is not Route.ALL_NODES:
            batches = [each for each in batches if each.has_run or topology.slots(each.node)]
        succeeded = [each for each in batches if each.has_run and not is_error(each.replies)]
        for batch in succeeded if command.is_write else ():
            self.record_writes(batch.node, topology.slots(batch.node))
        if command.name in ("script|kill", "function|kill"):
            batches = succeeded or [each for each in batches if not each.replies.startswith(b"-NOTBUSY")] or batches
        elif command.is_write and succeeded:
            # A primary without slots has no functions yet. It receives them with its first slot.
            batches = [each for each in batches if each in succeeded or topology.slots(each.node)]
        if not batches:
            raise CommandError("The cluster is down", "CLUSTERDOWN")
        if len(succeeded) == len(batches):
            return _merge(command, [each.replies for each in batches])
        if not succeeded and all(each.has_run for each in batches):
            return batches[0].replies
        failures = ", ".join(
            f"{topology.describe(each.node)} ({_failure(each)})" for each in batches if each not in succeeded
        )
        name = command.name.upper().replace("|", " ")
        summary = f"{name} succeeded on {len(succeeded)} of {len(batches)} nodes"
        return CommandError(f"{summary}. Repeat it on: {failures}").encode()

    # WAIT and WAITAOF

    def record_writes(self, node: str, slots: int) -> None:
        """Remember that the client has written to these slots on a node."""
        if slots:
            self._written[node] = self._written.get(node, 0) | slots

    def on_upstream_lost(self, node: str) -> None:
        """Note that the offset of the client's last write on a node is gone."""
        if self._written.pop(node, 0):
            self._has_lost_writes = True

    def wait(self, command: Command, args: Args, slot: int) -> Operation[bytes]:
        """Run WAIT or WAITAOF wherever the client has written, or else on the owner of `slot`."""
        if self._has_lost_writes:
            raise Disconnect("the node that took the client's writes was lost")
        if not self._written:
            _, batch = yield from self.send(slot, [args], is_repeatable=True, controls=lambda node: [scope()])
            return batch.replies
        batches = [
            Batch(node, [control(b"WRITTEN", slot_set.encode(slots)), args]) for node, slots in self._written.items()
        ]
        yield batches
        if not all(batch.has_run for batch in batches):
            raise Disconnect("the client's writes have moved to another node")
        replies = [batch.replies for batch in batches]
        return next(filter(is_error, replies), None) or _merge(command, replies)


def _first(slots: int) -> int:
    return next(slot_set.slots_of(slots))


def _nodes(batches: Sequence[Batch]) -> set[str]:
    return {batch.node for batch in batches}


def _decode(chunks: list[bytes]) -> list[Any]:
    reader = hiredis.Reader(notEnoughData=Ellipsis)
    values: list[Any] = []
    for chunk in chunks:
        for start in range(0, len(chunk), LARGE_REPLY_BYTES):  # The reader copies all that it is fed.
            reader.feed(chunk[start : start + LARGE_REPLY_BYTES])
            values += iter(reader.gets, Ellipsis)
    return values


def _raise_first_error(values: list[Any]) -> None:
    for value in values:
        if isinstance(value, hiredis.ReplyError):
            raise _to_error(value)


def _to_error(reply: hiredis.ReplyError) -> CommandError:
    code, _, message = str(reply).partition(" ")
    return CommandError(message, code)


def _merge(command: Command, replies: list[bytes]) -> bytes:
    """Combine the successful replies of several nodes to the same command."""
    values = _decode(replies)
    match command.name:
        case "wait":
            return integer(min(values))
        case "waitaof" | "script|exists":
            return array([integer(min(column)) for column in zip(*values, strict=True)])
    return replies[0]


def _failure(batch: Batch) -> str:
    if batch.rejection is not None:
        return batch.rejection.code
    return as_text(batch.replies[1:-2]) or batch.connect_error or "not reached"
