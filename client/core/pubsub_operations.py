"""A subscriber's operations: choose nodes, check that they are alive, and resubscribe elsewhere when they are not.

Shard channels are subscribed on a node that serves their slot. All other subscriptions share one connection, which
keeps the messages of one publisher in order.

Several callers can be inside one subscriber: a *reader* that waits for messages, and others that subscribe. One of them
at a time polls the connections for all. Each opens the connections that it needs itself, so it delays no other caller.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError, TransportError
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address
from .effects import Close, Listen, Open, Send, Wakeup
from .operations import Operation, Operations, explain_failure
from .pubsub_state import Group, Message, NodeConnection, Rejection, SubscriptionState, Topic, slot_of
from .ring import CHANNELS_KEY
from .routing import ERROR_RULES, Next, Request

MESSAGES_WAITING_MAX: Final = 10_000
"""`subscribe` and `unsubscribe` stop reading while this many messages are unread."""

SLOTS_AGE_MAX_MS: Final = 30_000.0
"""An idle subscriber checks this often that its node is still part of the cluster."""


@dataclass(slots=True, eq=False)
class _Caller:
    """A call in progress. A call of `subscribe` has `topics`, and connects the groups of their `slots`."""

    wakeup: Wakeup
    topics: frozenset[Topic] = frozenset()
    slots: frozenset[int | None] = frozenset()
    error: ClientError | None = None
    is_reader: bool = False


class Listener:
    """The operations of one subscriber.

    They may overlap, but only one at a time may run between two effects. If `node` is given, no other is used.
    """

    def __init__(
        self, operations: Operations, *, report_confirmations: bool = False, node: Address | None = None
    ) -> None:
        self.state = SubscriptionState(report_confirmations=report_confirmations)
        self.closed = False
        self._node = node
        self._operations = operations
        self._router = operations.router
        self._callers: dict[_Caller, None] = {}
        self._is_polling = False
        self._tentative: set[Topic] = set()
        """The topics for which no call of `subscribe` has returned yet."""
        self._reader_error: ClientError | None = None

    def copy_subscriptions(self) -> Listener:
        """Return a listener that will resubscribe to this one's topics on new connections."""
        copy = Listener(self._operations, node=self._node)
        copy.state, copy.closed = self.state.copy_topics(), self.closed
        return copy

    def connections(self) -> list[PushConnection]:
        """Return the open connections."""
        return [connection.push for connection in [*self.state.connections.values()]]

    @property
    def has_callers(self) -> bool:
        return bool(self._callers)

    def close(self) -> None:
        """End all operations. Any thread may call this at any time. The driver closes the connections."""
        self.closed = True
        self._wake()

    def subscribe(self, topics: Sequence[Topic], wakeup: Wakeup) -> Operation[None]:
        """Subscribe and wait for the confirmations, unless MESSAGES_WAITING_MAX messages are unread.

        Raises:
            ClientError: If it fails. The topics that were new are then dropped, unless another call waits for them.
        """
        caller = _Caller(wakeup, frozenset(topics), frozenset(map(slot_of, topics)))
        return self._run_as(caller, self._subscribe(caller, topics))

    def unsubscribe(self, topics: Sequence[Topic], wakeup: Wakeup, *prefixes: bytes) -> Operation[None]:
        """Unsubscribe from `topics`, or if that is empty, from all topics with one of `prefixes`.

        It waits for the confirmations as `subscribe` does. The messages that precede them can still be read.
        """
        caller = _Caller(wakeup)
        topics = topics or [topic for prefix in prefixes for topic in self.state.topics(prefix)]
        yield from self._run_as(caller, self._unsubscribe(caller, topics))

    def next_message(self, timeout_ms: float, wakeup: Wakeup) -> Operation[Message | None]:
        """Return the next message, or None on timeout or without subscriptions.

        Raises:
            ClientError: If there is another reader, or a lost subscription cannot be restored.
        """
        if any(caller.is_reader for caller in self._callers):
            raise ClientError("another thread or task is waiting for a message of this subscription")
        caller = _Caller(wakeup, is_reader=True)
        return (yield from self._run_as(caller, self._read(caller, self._operations.clock_ms() + timeout_ms)))

    # Callers

    def _run_as[T](self, caller: _Caller, operation: Operation[T]) -> Operation[T]:
        try:
            self._callers[caller] = None
            return (yield from operation)
        finally:
            del self._callers[caller]
            self._wake()

    def _wake(self, *, but: _Caller | None = None) -> None:
        """Make the waiting callers look at the state again."""
        for caller in [*self._callers]:
            if caller is not but:
                caller.wakeup.set()

    def _report(self, error: ClientError, topics: Collection[Topic]) -> None:
        """Pass a final error to the calls that are subscribing to these topics. The reader gets it for the others."""
        unclaimed = set(topics)
        for caller in self._callers:
            if not caller.topics.isdisjoint(topics):
                caller.error = caller.error or error
                unclaimed -= caller.topics
        if unclaimed:
            self._reader_error = self._reader_error or error

    def _subscribe(self, caller: _Caller, topics: Sequence[Topic]) -> Operation[None]:
        state = self.state
        try:
            self._tentative.update(state.add_topics(topics))
            self._wake(but=caller)
            for topic in topics:
                while (
                    self._can_wait(caller) and state.is_unconfirmed(topic) and state.unread_count < MESSAGES_WAITING_MAX
                ):
                    yield from self._step(caller, inf)
            if self.closed:
                raise ClientError("the subscription is closed")
            if caller.error:
                raise caller.error
            self._tentative -= caller.topics
        except BaseException:  # including cancellation
            others = [other.topics for other in self._callers if other is not caller]
            unwanted = (self._tentative & caller.topics).difference(*others)
            self._tentative -= unwanted
            state.drop(topic for topic in topics if topic in unwanted)
            raise

    def _unsubscribe(self, caller: _Caller, topics: Sequence[Topic]) -> Operation[None]:
        state = self.state
        connections = state.drop(topics)
        self._wake(but=caller)
        yield from self._flush()
        for connection in connections:
            while (
                self._can_wait(caller) and connection.is_unsubscribing() and state.unread_count < MESSAGES_WAITING_MAX
            ):
                yield from self._step(caller, inf)

    def _read(self, caller: _Caller, until_ms: float) -> Operation[Message | None]:
        is_late = False
        while not self.closed:
            if error := self._reader_error:
                self._reader_error = None
                raise error
            message = self.state.next_message()
            if message is not None or is_late or not self.state.expects_messages:
                return message
            yield from self._step(caller, until_ms)
            is_late = self._operations.clock_ms() >= until_ms
        return None

    def _can_wait(self, caller: _Caller) -> bool:
        """Return False if a caller has a result or an error to return."""
        if caller.is_reader:
            return not (self.closed or self._reader_error or self.state.unread_count) and self.state.expects_messages
        return not (self.closed or caller.error)

    def _step(self, caller: _Caller, until_ms: float) -> Operation[None]:
        """Assign nodes to the caller's unassigned groups, and then wait for input once."""
        state, clock_ms = self.state, self._operations.clock_ms
        for group in [*state.unassigned]:
            if self._is_responsible(caller, group) and group.retry_at_ms <= clock_ms() and self._can_wait(caller):
                try:
                    group.is_connecting = True
                    yield from self._assign_node(group)
                finally:
                    group.is_connecting = False
                self._wake(but=caller)
                until_ms = -inf  # The caller may have missed a wakeup meanwhile.
        retries_ms = [group.retry_at_ms for group in state.unassigned if self._is_responsible(caller, group)]
        until_ms = min([until_ms, *retries_ms])
        if self._is_polling:
            yield Listen([], max(until_ms - clock_ms(), 0.0), caller.wakeup)
            return
        try:
            self._is_polling = True
            has_pinged = yield from self._poll(until_ms, caller.wakeup)
        finally:
            self._is_polling = False
        yield from self._flush()
        self._wake(but=caller)
        if has_pinged:
            self._router.expire_slot_map(clock_ms(), SLOTS_AGE_MAX_MS)
            yield from self._operations.refresh_if_due()

    def _is_responsible(self, caller: _Caller, group: Group) -> bool:
        """Return whether a caller has to connect a group. The reader takes those that no other caller waits for."""
        if group.is_connecting or group not in self.state.unassigned:
            return False
        if caller.is_reader:
            return not any(group.slot in other.slots for other in self._callers)
        return group.slot in caller.slots

    def _poll(self, until_ms: float, wakeup: Wakeup) -> Operation[bool]:
        """Wait for input on all connections, and process it. Return whether an idle connection got a PING."""
        state, clock_ms = self.state, self._operations.clock_ms
        connections = [*state.connections.values()]
        for connection in connections:
            if connection.due_ms is None:
                connection.due_ms = clock_ms() + self._silence_max_ms(connection)
            until_ms = min(until_ms, connection.due_ms)
        yield Listen([connection.prepare_push() for connection in connections], max(until_ms - clock_ms(), 0.0), wakeup)
        has_pinged = False
        for connection in connections:
            try:
                self._process_input(connection)
                has_pinged |= self._ping_if_silent(connection)
                if connection.groups or connection.pending:
                    continue
                state.remove_connection(connection)
            except ClientError as error:
                self._reroute(connection, error)
            yield Close(connection.push)
        return has_pinged

    def _flush(self) -> Operation[None]:
        """Send the queued commands, unless another caller is polling and will send them."""
        connections = self.state.connections.values()
        while not self._is_polling and (pushes := [each.prepare_push() for each in connections if each.unsent]):
            try:
                self._is_polling = True
                yield Send(pushes)
            finally:
                self._is_polling = False

    def _silence_max_ms(self, connection: NodeConnection) -> float:
        """Return how long to wait for a pending reply, or before an idle connection gets a PING."""
        options = self._router.options
        if connection.pending or not options.health_check_interval:
            return options.request_timeout_ms
        return min(options.request_timeout_ms, options.health_check_interval * 1000)

    # Choosing nodes

    def _assign_node(self, group: Group) -> Operation[None]:
        """Subscribe a group on its node, reusing an open connection if there is one."""
        state, router, clock_ms = self.state, self._router, self._operations.clock_ms
        if router.has_slot_map:
            yield from self._operations.refresh_if_due()
        else:
            yield from self._operations.connect()
        request = self._request(group)
        if request.slot is None and self._node is None and state.connections:
            request.target = next(iter(state.connections))
        address = request.target or router.choose(request, clock_ms())
        opening = Open(address)
        if address not in state.connections:
            yield opening
        spare = opening.connection
        # Meanwhile, another caller may have dropped the group or connected to the same node.
        if group in state.unassigned and not self.closed:
            if spare is not None and address not in state.connections:
                state.connections[address], spare = NodeConnection(spare), None
            if opening.error is None:
                state.attach(group, state.connections[address])
            else:
                self._retry_or_fail(group, opening.error)
        if spare is not None:
            yield Close(spare)

    def _request(self, group: Group) -> Request:
        """Return the request that tracks a group's redirects and retries, creating it if needed."""
        if group.request is None:
            target: Address | None = None if group.connection is None else group.connection.push.address
            slot = key_slot(CHANNELS_KEY) if group.slot is None and self._router.is_ring else group.slot
            group.request = Request(b"", slot=slot, fixed=self._node, replica=True, repeatable=True)
            group.request.target = target
            group.since_ms = group.retry_at_ms = self._operations.clock_ms()
        return group.request

    def _retry_or_fail(self, group: Group, error: ClientError) -> None:
        """Schedule a retry by the router's rules, or report the error."""
        router, now_ms = self._router, self._operations.clock_ms()
        request = self._request(group)
        next_step = router.on_failure(request, error, now_ms)
        group.retry_at_ms = now_ms
        if next_step is Next.LATER:
            request.target = None
            group.retry_at_ms += router.pause_ms(request)
        if next_step is Next.DONE or group.retry_at_ms > group.since_ms + router.options.retry_timeout_ms:
            self._report(explain_failure(request, error) if isinstance(error, TransportError) else error, group.topics)
            group.request = None
            group.retry_at_ms = now_ms

    # Receiving

    def _process_input(self, connection: NodeConnection) -> None:
        """Process a connection's input. Raise ClientError if the connection has failed."""
        push = connection.push
        replies, push.incoming = push.incoming, []
        for reply in replies:
            if rejection := self.state.on_reply(connection, reply):
                self._on_rejection(connection, rejection)
        if push.error is not None:
            raise push.error
        if push.has_activity:
            push.has_activity = False
            connection.due_ms = None

    def _ping_if_silent(self, connection: NodeConnection) -> bool:
        """Return whether a connection needed a PING. Raise TransportError if its node is of no more use."""
        if connection.due_ms is None or self._operations.clock_ms() < connection.due_ms:
            return False
        host, port = address = connection.push.address
        if connection.pending:
            limit_ms = self._router.options.request_timeout_ms
            raise RequestTimeoutError(f"no reply from {host}:{port} within {limit_ms:.0f} ms")
        # A removed node still answers PING but receives no messages.
        if (nodes := self._router.slots.nodes()) and address not in nodes:
            raise ConnectionLostError(f"{host}:{port} no longer serves any slots")
        connection.send_command(b"PING")
        return True

    def _on_rejection(self, connection: NodeConnection, rejection: Rejection) -> None:
        """Reroute a group after a routing error, or drop its topics after any other error.

        Raises:
            ResponseError: If the connection must close, because the node would keep the group's other subscriptions.
        """
        state = self.state
        group = state.group_of(rejection.topics[0]) if rejection.topics else None
        if group is None or group.connection is not connection:
            return
        if type(rejection.error) not in ERROR_RULES:
            if len(rejection.topics) > 1:  # They may belong to different callers.
                state.ask_separately(connection, rejection.topics)
            else:
                state.drop(rejection.topics)
                self._report(rejection.error, rejection.topics)
        elif group.slot is None:
            raise rejection.error
        else:
            self._request(group)  # record the node before the group is detached
            state.detach(group)
            self._retry_or_fail(group, rejection.error)

    def _reroute(self, connection: NodeConnection, error: ClientError) -> None:
        """Forget a failed connection and reroute its groups."""
        for group in connection.groups:
            self._request(group)  # record the failed node before the group is detached
        for group in self.state.remove_connection(connection):
            self._retry_or_fail(group, error)
