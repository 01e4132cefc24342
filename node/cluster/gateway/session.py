"""One gateway client's session, without I/O.

The connection's state (user, database, protocol, MULTI queue, subscriptions, tracking) lives in an ordinary `Client`
on the gateway's node and is changed by the ordinary command handlers. Each upstream connection holds a copy. Every
command passes the usual admission checks here, as a whole, before any part of it is sent to a node.
"""

from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final

from pyredis_cluster.client.protocol.error_texts import CLUSTER_DISABLED
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...execution.client import (
    CLIENT_AUTH,
    CLIENT_CACHING,
    CLIENT_CLOSING,
    CLIENT_MONITOR,
    CLIENT_MULTI,
    CLIENT_NO_LISTENERS,
    CLIENT_NO_TOUCH,
    CLIENT_PUBSUB,
    CLIENT_REPLY,
    Client,
    Transaction,
)
from ...execution.command import NO_MULTI, Command
from ...execution.dispatch.dispatcher import Dispatcher
from ...execution.memory.eviction import Eviction
from ...execution.scope import database_slots
from ...protocol.arguments.numbers import parse_cursor, parse_integer
from ...protocol.errors import CommandError, RedirectError
from ...protocol.reply import OK, ZERO
from ...storage.keyspace.slots import key_slot
from ..routing import CROSSSLOT
from .backend import STATE_COMMANDS
from .effects import Batch, Disconnect, Driver, Operation, SlotOwners, Wait
from .forwarder import Forwarder, is_error, scope
from .protocol import Args, control
from .routes import SPLITTABLE, Route, Routes, can_use_undeclared_keys, route_of, slots_of

BATCH_COMMANDS_MAX: Final = 512

_ONE_AT_A_TIME: Final = CLIENT_AUTH | CLIENT_MULTI | CLIENT_REPLY | CLIENT_CACHING | CLIENT_PUBSUB | CLIENT_MONITOR
"""A client with any of these flags has its commands forwarded one by one instead of in batches."""
_ENDS_PUSHES: Final = frozenset({"unsubscribe", "punsubscribe", "sunsubscribe", "reset"})


class Session:
    """Runs the commands in `queue`, in order. `run` is the generator that the driver advances."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        client: Client,
        driver: Driver,
        topology: SlotOwners,
        routes: Routes,
        eviction: Eviction,
    ) -> None:
        self.queue: deque[Args] = deque()
        self.is_listening = False
        """Whether the client relies on pushes from every node: subscriptions, MONITOR or BCAST tracking."""
        self.is_broadcasting = False
        """Whether a command of this client is running on several nodes."""
        self._client = client
        self._driver = driver
        self._topology = topology
        self._routes = routes
        self._eviction = eviction
        self._context = client.context
        self._dispatcher = dispatcher
        self._forwarder = Forwarder(topology, client.clock, client.config, client.db.keyspace.rng)
        self._batch_size = BATCH_COMMANDS_MAX
        self._queued_slots: set[int] = set()
        self._watched_slots: set[int] = set()
        self._watching_nodes: set[str | None] = set()
        """The nodes that hold the client's watches. None stands for a connection that was lost."""

    def run(self) -> Operation[None]:
        """Serve the client until it quits.

        Raises:
            Disconnect: If a command's outcome is unknown.
        """
        client = self._client
        while not client.flags & CLIENT_CLOSING:
            if not self.queue:
                self._forwarder.failing_since_ms = None
                yield Wait.COMMANDS
            elif client.flags & _ONE_AT_A_TIME or not (yield from self._run_pipelined()):
                yield from self._run_one(self.queue.popleft())

    def on_upstream_lost(self, node: str) -> None:
        """Account for the state that was lost with the connection to a node."""
        self._forwarder.on_upstream_lost(node)
        if node in self._watching_nodes:
            self._watching_nodes.add(None)

    @property
    def _default_slot(self) -> int:
        """The slot whose owner answers commands without keys."""
        return self._client.db.home_slot

    def _run_pipelined(self) -> Operation[bool]:
        """Send the queue's leading data commands for one node as a batch. Return False if there are none."""
        client, queue, owner = self._client, self.queue, self._topology.owner
        pipelined, pinned_slot, user = self._routes.pipelined, client.db.pinned_slot, client.user
        is_restricted = not user.is_unrestricted
        commands: list[Command] = []
        slots: list[int] = []
        for args in islice(queue, self._batch_size):
            command = pipelined.get(args[0])
            if command is None or not command.args_min <= len(args) <= command.args_max:
                break
            if is_restricted and user.denial(command, args, client.db.index) is not None:
                break
            if self._context.admission.mask and self._eviction.check_request_size(command, args) is not None:
                break
            if pinned_slot is not None and command.group != "pubsub":
                slot = pinned_slot
            elif command.single_key:
                slot = key_slot(args[command.single_key])
            else:
                slot, *others = slots_of(command, args, pinned_slot) or [self._default_slot]
                if others:
                    break
            if slots and slot != slots[0] and owner(slot) != owner(slots[0]):
                break
            commands.append(command)
            slots.append(slot)
        if not commands:
            return False
        client.command = commands[-1]
        controls = self._rules_for(commands)
        try:
            count, batch = yield from self._forwarder.send(
                slots[0],
                [*islice(queue, len(commands))],
                is_repeatable=self._routes.repeatable.issuperset(commands),
                controls=(lambda node: controls) if controls else None,
                is_streamed=True,
            )
        except CommandError as error:
            count = 1
            self._driver.reply(self._dispatcher.reject(client, commands[0], error))
        else:
            client.commands_processed += count
            if not self._routes.writes.isdisjoint(commands):
                self._forwarder.record_writes(batch.node, sum(1 << slot for slot in {*slots[:count]}))
        # While a slot is migrating, most of a large batch would be sent only to be skipped.
        if count < len(commands):
            self._batch_size = count
        elif self._batch_size < BATCH_COMMANDS_MAX:
            self._batch_size = min(2 * self._batch_size, BATCH_COMMANDS_MAX)
        for _ in range(count):
            queue.popleft()
        return True

    def _rules_for(self, commands: Iterable[Command]) -> list[Args]:
        """Return the control command that keeps a more permissive node from revealing keys to a restricted user."""
        user = self._client.user
        if user.is_unrestricted or not any(map(can_use_undeclared_keys, commands)):
            return []
        return [control(b"RULES", user.rules_digest())]

    def _run_one(self, args: Args) -> Operation[None]:
        client, dispatcher = self._client, self._dispatcher
        was_in_transaction = client.transaction is not None
        self._forwarder.is_caching = bool(client.flags & CLIENT_CACHING)
        client.command = command = None
        try:
            client.last_command = command = client.context.table.resolve(args)
            if not command.takes(len(args)):
                raise command.arity_error()
            rejection = dispatcher.check_admission(client, command, args, runs_here=False)
            # Forwarding a request that could never fit would evict this node's keys for its copies.
            rejection = rejection or self._eviction.check_request_size(command, args)
            if rejection is None:
                client.command = command
                reply = yield from self._execute(command, args)
            else:
                reply = dispatcher.reject(client, command, rejection)
        except CommandError as error:
            if command is None:
                reply = dispatcher.reject_unknown(client, args, error)
            else:
                reply = dispatcher.reject(client, command, error)
        self._forwarder.is_caching = False
        if client.transaction is None:
            if was_in_transaction or (command is not None and command.name == "exec" and client.command is None):
                self._end_transaction()
            if client.command is None or client.command.parent is None:
                client.flags &= ~CLIENT_CACHING
        self._driver.reply(dispatcher.filter_reply(client, args, reply))

    def _execute(self, command: Command, args: Args) -> Operation[bytes]:
        client, name = self._client, command.name
        route = route_of(command, args)
        if name == "script|exists" and client.db.pinned_slot is not None:
            route = Route.PRIMARY
        if route is Route.CLUSTER:
            raise CommandError(CLUSTER_DISABLED)
        if route is Route.UNSUPPORTED:
            what = "Changing a setting that belongs to one node" if name == "config|set" else f"'{name}'"
            raise CommandError(f"{what} is not supported through the gateway. Connect to a node instead.")
        if client.transaction is not None:
            if name not in NO_MULTI:
                return self._queue(client.transaction, command, args, route)
            if name == "exec" and not client.transaction.aborted:
                return (yield from self._exec(client.transaction, args))
        elif name == "watch":
            return (yield from self._watch(command, args))
        if route is Route.LOCAL:
            return (yield from self._run_locally(command, args))
        if route is Route.ALL_NODES and self._driver.is_for_catalog(command, args):
            return (yield from self._change_catalog(args))
        reply = yield from self._forward(command, args, route)
        client.commands_processed += 1
        return reply

    def _forward(self, command: Command, args: Args, route: Route) -> Operation[bytes]:
        forwarder = self._forwarder
        match route:
            case Route.SLOT | Route.PRIMARY:
                return (yield from self._run_on_owner(command, args, route))
            case Route.KEYSPACE:
                return (yield from self._run_on_keyspace(command, args))
            case Route.WRITTEN:
                return (yield from forwarder.wait(command, args, self._default_slot))
        yield from forwarder.reach_nodes()  # Log in everywhere first: the command may change this client's password.
        self.is_broadcasting = True
        try:
            return (yield from forwarder.broadcast(command, args, route))
        finally:
            self.is_broadcasting = False

    def _change_catalog(self, args: Args) -> Operation[bytes]:
        login, command = self._client.login, self._context.table.original[b"catalog|run"]
        self.is_broadcasting = True
        try:
            reply = yield from self._run_locally(command, [b"CATALOG", b"RUN", *args])
            if self._client.login is not login:
                # The nodes have closed the connections of the old login. A write sent on one would have no outcome.
                yield [Batch(node, []) for node in self._driver.connected_nodes()]
        finally:
            self.is_broadcasting = False
        return reply

    def _run_on_owner(self, command: Command, args: Args, route: Route) -> Operation[bytes]:
        slots = slots_of(command, args, self._client.db.pinned_slot)
        if len(slots) > 1 and command.name in SPLITTABLE:
            return (yield from self._forwarder.split(command, args, self._client.resp))
        slot = self._only_slot(slots)
        controls = [scope()] if route is Route.PRIMARY else self._rules_for([command])
        _, batch = yield from self._forwarder.send(
            slot, [args], is_repeatable=command in self._routes.repeatable, controls=lambda node: controls
        )
        if command in self._routes.writes:
            self._forwarder.record_writes(batch.node, 1 << slot)
        return batch.replies

    def _run_on_keyspace(self, command: Command, args: Args) -> Operation[bytes]:
        slots, slot = self._keyspace_slots(command), self._client.db.pinned_slot
        if command.is_write:
            return (yield from self._forwarder.flush(args, slots))
        rules = self._rules_for([command])
        if slot is None:
            if command.name != "scan":
                return (yield from self._forwarder.read_keyspace(command, args, slots, self._client.resp, rules=rules))
            slot = parse_cursor(args[1]) % SLOT_COUNT
        controls = [scope(1 << slot, slots), *rules]
        _, batch = yield from self._forwarder.send(slot, [args], is_repeatable=True, controls=lambda node: controls)
        return batch.replies

    def _keyspace_slots(self, command: Command) -> int:
        return database_slots(None if command.name == "flushall" else self._client.db.pinned_slot)

    def _only_slot(self, slots: set[int]) -> int:
        if len(slots) > 1:
            raise RedirectError(f"{CROSSSLOT.message}. {self._suggest_one_slot()}", CROSSSLOT.code)
        return next(iter(slots), self._default_slot)

    def _suggest_one_slot(self) -> str:
        if self._client.db.pinned_slot is not None:
            return "Shard channels have their own slots, even in an unsharded database."
        unsharded = next((db.index for db in self._context.keyspace.databases if db.pinned_slot is not None), None)
        remedy = (
            "Use" if unsharded is None else f"Use the unsharded database {unsharded} (end the URL with /{unsharded}),"
        )
        return f"{remedy} a common {{hash tag}} or a plain server (pyredis-cluster create --standalone)."

    # Transactions

    def _watch(self, command: Command, args: Args) -> Operation[bytes]:
        slot = self._only_slot(slots_of(command, args, self._client.db.pinned_slot))
        _, batch = yield from self._forwarder.send(slot, [args], is_repeatable=True)
        self._client.commands_processed += 1
        if batch.replies == OK:
            self._watched_slots.add(slot)
            self._watching_nodes.add(batch.node)
        return batch.replies

    def _queue(self, transaction: Transaction, command: Command, args: Args, route: Route) -> bytes:
        pinned_slot, topology = self._client.db.pinned_slot, self._topology
        slots = self._queued_slots | slots_of(command, args, pinned_slot)
        if route is Route.KEYSPACE or command.is_cluster_wide:
            runs_on_one_node = not self._keyspace_slots(command) & ~topology.slots(topology.owner(self._default_slot))
            if pinned_slot is not None:
                slots.add(pinned_slot)
        else:
            runs_on_one_node = route in (Route.SLOT, Route.PRIMARY) or command.name == "unwatch"
        if not runs_on_one_node:
            raise CommandError(f"'{command.name}' is not supported in a transaction through the gateway")
        self._only_slot(slots)
        self._queued_slots = slots
        return self._client.queue(command, args)

    def _exec(self, transaction: Transaction, args: Args) -> Operation[bytes]:
        slots = self._queued_slots | self._watched_slots
        if len(slots) > 1:
            raise CommandError(
                f"the watched keys and the transaction's keys are not all in one slot. {self._suggest_one_slot()}"
            )
        slot, commands = self._only_slot(slots), {command for command, _ in transaction.commands}
        required = 0
        for command in commands:
            if route_of(command) is Route.KEYSPACE or command.is_cluster_wide:
                required |= self._keyspace_slots(command)
        queued = [scope(required, required), *self._rules_for(commands), control(b"MULTI")]
        queued += [control(b"QUEUE", *each) for _, each in transaction.commands]

        def controls(node: str) -> list[Args]:
            return queued if self._watching_nodes <= {node} else [control(b"FAILWATCH"), *queued]

        _, batch = yield from self._forwarder.send(
            slot, [args], is_repeatable=commands <= self._routes.repeatable, controls=controls
        )
        if commands & self._routes.writes:
            self._forwarder.record_writes(batch.node, required | 1 << slot)
        count = len(transaction.commands)
        self._client.commands_processed += 1 + (count if batch.replies.startswith(b"*%d\r" % count) else 0)
        self._client.end_transaction()
        return batch.replies

    def _end_transaction(self) -> None:
        if self._watching_nodes:
            self._driver.mirror([control(b"UNWATCH")])
        self._queued_slots, self._watched_slots, self._watching_nodes = set(), set(), set()

    # Connection state

    def _run_locally(self, command: Command, args: Args) -> Operation[bytes]:
        client, name = self._client, command.name
        if name == "client|unblock" and (blocked := self._driver.find_blocked(parse_integer(args[2]))):
            return (yield from self._unblock(args, blocked))
        known_prefixes = {*client.tracking.prefixes} if client.tracking is not None else set()
        client.clock.update_if_stale()
        client.running = True
        try:
            reply = self._dispatcher.call(client, command, args)
            if client.db.keyspace.ready:
                client.blocking.serve_after(client)
        finally:
            client.running = False
        if client.blocked is not None:
            reply = yield Wait.UNBLOCKED
        if is_error(reply):
            return reply
        if name in ("unwatch", "reset"):
            self._end_transaction()
        if name in ("hello", "client|setname"):
            self._driver.mirror([self._hello()])
        elif name == "client|tracking":
            self._driver.mirror(self._tracking_state(known_prefixes))
        elif name in STATE_COMMANDS:
            self._driver.mirror([control(b"STATE", client.user.rules_digest(), *args)])
        else:
            return reply
        yield from self._confirm_state(name)
        return reply

    def _confirm_state(self, name: str) -> Operation[None]:
        """Delay the reply to a client that relies on pushes until every node has its new state.

        A subscriber then gets every message published after the confirmation, and none after unsubscribing.
        """
        client = self._client
        is_tracking_all = client.tracking is not None and client.tracking.is_broadcast
        will_listen = bool(client.flags & (CLIENT_PUBSUB | CLIENT_MONITOR)) or is_tracking_all
        if will_listen:
            if name not in _ENDS_PUSHES:
                self._driver.hold_pushes()
            if not (yield from self._forwarder.reach_nodes()):
                raise Disconnect("a primary cannot be reached, so messages would be missed")
        elif self.is_listening:
            self.is_listening = False
            yield [Batch(node, []) for node in self._driver.connected_nodes()]
        self.is_listening = will_listen

    def _unblock(self, args: Args, remote_ids: dict[str, int]) -> Operation[bytes]:
        batches = [Batch(node, [[*args[:2], b"%d" % each, *args[3:]]]) for node, each in remote_ids.items()]
        yield batches
        if not all(batch.has_run for batch in batches):
            raise Disconnect("a node was lost before it replied")
        return next((batch.replies for batch in batches if batch.replies != ZERO), ZERO)

    def state(self) -> list[Args]:
        """Return the control commands that give a new upstream connection the client's state."""
        client = self._client
        controls = [self._hello()]
        if client.db.index:
            controls.append(self._state("select", b"%d" % client.db.index))
        if client.flags & CLIENT_NO_TOUCH:
            controls.append(self._state("client", b"NO-TOUCH", b"ON"))
        if client.flags & CLIENT_NO_LISTENERS:
            controls.append(self._state("client", b"NO-LISTENERS", b"ON"))
        if client.no_evict:
            controls.append(self._state("client", b"NO-EVICT", b"ON"))
        if client.tracking is not None:
            controls += self._tracking_state(set())
        for kind, names in client.subscriptions.items():
            controls.append(self._state(kind.decode() + "subscribe", *names))
        if client.flags & CLIENT_MONITOR:
            controls.append(self._state("monitor"))
        return controls

    def _state(self, command: str, *args: bytes) -> Args:
        return control(b"STATE", self._client.user.rules_digest(), self._routes.name(command), *args)

    def _hello(self) -> Args:
        return control(b"HELLO", b"%d" % self._client.resp.version, self._client.name)

    def _tracking_state(self, known_prefixes: set[bytes]) -> list[Args]:
        """Describe the client's tracking mode without REDIRECT, which the gateway applies itself."""
        tracking = self._client.tracking
        if tracking is None:
            return [self._state("client", b"TRACKING", b"OFF")]
        options = [flag for flag in tracking.flags if flag in (b"bcast", b"optin", b"optout", b"noloop")]
        enable = self._state("client", b"TRACKING", b"ON", *options)
        # The empty prefix is what BCAST means without PREFIX. Spelled out, it would overlap with the others.
        added = [prefix for prefix in tracking.prefixes if prefix not in known_prefixes]
        return [[*enable, b"PREFIX", prefix] if prefix else enable for prefix in added] or [enable]
