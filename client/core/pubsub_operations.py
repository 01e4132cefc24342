"""A subscriber's operations: choose nodes, check that they are alive, and resubscribe elsewhere when they are not.

Shard channels are subscribed on a node that serves their slot. All other subscriptions share one connection, which
keeps the messages of one publisher in order.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError, TransportError
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address
from .effects import Close, Listen, Open, Send, Sleep, Wakeup
from .operations import Operation, Operations, explain_failure
from .pubsub_state import Group, Message, NodeConnection, Rejection, SubscriptionState, Topic
from .ring import CHANNELS_KEY
from .routing import ERROR_RULES, Next, Request

MESSAGES_WAITING_MAX: Final = 10_000
"""`subscribe` stops reading while this many messages are unread."""

SLOTS_AGE_MAX_MS: Final = 30_000.0
"""An idle subscriber checks this often that its node is still part of the cluster."""


class Listener:
    """The operations of one subscriber.

    They must run one at a time. Setting `closed` ends them. If `node` is given, no other is used.
    """

    def __init__(
        self, operations: Operations, *, report_confirmations: bool = False, node: Address | None = None
    ) -> None:
        self.state = SubscriptionState(report_confirmations=report_confirmations)
        self.closed = False
        self._node = node
        self._operations = operations
        self._router = operations.router
        self._failures: list[ClientError] = []

    def copy_subscriptions(self) -> Listener:
        """Return a listener that will resubscribe to this one's topics on new connections."""
        copy = Listener(self._operations, node=self._node)
        copy.state, copy.closed = self.state.copy_topics(), self.closed
        return copy

    def connections(self) -> list[PushConnection]:
        """Return the open connections."""
        return [connection.push for connection in [*self.state.connections.values()]]

    def subscribe(self, topics: Sequence[Topic]) -> Operation[None]:
        """Subscribe and wait for the confirmations, unless MESSAGES_WAITING_MAX messages are unread.

        Raises:
            ClientError: If it fails. The topics that were new are then dropped.
        """
        state = self.state
        new = state.add_topics(topics)
        try:
            for topic in topics:
                while not self.closed and state.is_unconfirmed(topic) and state.unread_count < MESSAGES_WAITING_MAX:
                    yield from self._step(inf, Wakeup())
            if self.closed:
                raise ClientError("the subscription is closed")
        except BaseException:  # including cancellation
            state.drop(new)
            raise

    def unsubscribe(self, topics: Sequence[Topic], *prefixes: bytes) -> Operation[None]:
        """Unsubscribe from `topics`, or if that is empty, from all topics with one of `prefixes`."""
        self.state.drop(topics or [topic for prefix in prefixes for topic in self.state.topics(prefix)])
        yield Send(self.connections())

    def next_message(self, timeout_ms: float, wakeup: Wakeup | None = None) -> Operation[Message | None]:
        """Return the next message, or None on timeout, without subscriptions, or once `wakeup` is set."""
        clock_ms, wakeup = self._operations.clock_ms, wakeup or Wakeup()
        until_ms = clock_ms() + timeout_ms
        while not self.closed and self.state.groups:
            message = self.state.next_message()
            if message is not None:
                return message
            yield from self._step(until_ms, wakeup)
            if clock_ms() >= until_ms or wakeup.is_set:
                return None if self.closed else self.state.next_message()
        return None

    def _step(self, until_ms: float, wakeup: Wakeup) -> Operation[None]:
        """Assign nodes to unassigned groups, then wait for input once. Raise the first error that is final."""
        state, clock_ms = self.state, self._operations.clock_ms
        for group in [*state.unassigned]:
            if group.retry_at_ms <= clock_ms():
                yield from self._assign_node(group)
        for connection in [*state.connections.values()]:
            if not connection.groups and not connection.pending:
                state.remove_connection(connection)
                yield Close(connection.push)
        connections = [*state.connections.values()]
        waits_ms = [until_ms, *[group.retry_at_ms for group in state.unassigned]]
        for connection in connections:
            if connection.due_ms is None:
                connection.due_ms = clock_ms() + self._silence_max_ms(connection)
            waits_ms.append(connection.due_ms)
        pause_ms = 0.0 if self._failures or self.closed or wakeup.is_set else max(min(waits_ms) - clock_ms(), 0.0)
        if connections:
            yield Listen([connection.push for connection in connections], pause_ms, wakeup)
        elif pause_ms:
            yield Sleep(pause_ms)
        for connection in connections:
            yield from self._process_input(connection)
        if self._failures and not self.closed:
            failures, self._failures = self._failures, []
            raise failures[0]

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
        connection = state.connections.get(address)
        if connection is None:
            opening = Open(address)
            yield opening
            if opening.connection is None:
                assert opening.error is not None, "the driver must return a connection or an error"
                self._retry_or_fail(group, opening.error)
                return
            connection = NodeConnection(opening.connection)
            if self.closed:
                yield Close(connection.push)
                return
            state.connections[address] = connection
        request.target = address
        state.attach(group, connection)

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
        """Schedule a retry by the router's rules, or record the error for the caller."""
        router, now_ms = self._router, self._operations.clock_ms()
        request = self._request(group)
        next_step = router.on_failure(request, error, now_ms)
        group.retry_at_ms = now_ms
        if next_step is Next.LATER:
            request.target = None
            group.retry_at_ms += router.pause_ms(request)
        if next_step is Next.DONE or group.retry_at_ms > group.since_ms + router.options.retry_timeout_ms:
            self._failures.append(explain_failure(request, error) if isinstance(error, TransportError) else error)
            group.request = None
            group.retry_at_ms = now_ms

    # Receiving

    def _process_input(self, connection: NodeConnection) -> Operation[None]:
        """Process a connection's input. A silent one gets a PING, and is dropped if it stays silent."""
        push = connection.push
        limit_ms = self._router.options.request_timeout_ms
        now_ms = self._operations.clock_ms()
        replies, push.incoming = push.incoming, []
        error = push.error
        try:
            for reply in replies:
                rejection = self.state.on_reply(connection, reply)
                if rejection is not None:
                    self._on_rejection(connection, rejection)
        except ClientError as ended:
            error = ended
        if push.has_activity:
            push.has_activity = False
            connection.due_ms = None
        elif error is None and connection.due_ms is not None and now_ms >= connection.due_ms:
            host, port = push.address
            if connection.pending:
                error = RequestTimeoutError(f"no reply from {host}:{port} within {limit_ms:.0f} ms")
            elif not (yield from self._is_member(push.address)):
                error = ConnectionLostError(f"{host}:{port} no longer serves any slots")
            else:
                connection.send_command(b"PING")
        if error is not None:
            yield from self._drop_connection(connection, error)

    def _is_member(self, address: Address) -> Operation[bool]:
        """Return whether a node is in the slot map. A removed node still answers PING but receives no messages."""
        self._router.expire_slot_map(self._operations.clock_ms(), SLOTS_AGE_MAX_MS)
        yield from self._operations.refresh_if_due()
        nodes = self._router.slots.nodes()
        return address in nodes or not nodes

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
            state.drop(rejection.topics)
            self._failures.append(rejection.error)
        elif group.slot is None:
            raise rejection.error
        else:
            state.detach(group)
            self._retry_or_fail(group, rejection.error)

    def _drop_connection(self, connection: NodeConnection, error: ClientError) -> Operation[None]:
        """Close a failed connection and reroute its groups."""
        for group in connection.groups:
            self._request(group)  # record the failed node before the group is detached
        groups = self.state.remove_connection(connection)
        yield Close(connection.push)
        for group in groups:
            self._retry_or_fail(group, error)
