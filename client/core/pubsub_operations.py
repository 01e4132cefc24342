"""The operations of a subscriber: find nodes to listen to, hear that they live, and go elsewhere when they don't.

Generators that yield effects, as in `operations`. Shard channels are asked for at the node that serves their slot, all
else at any primary, on one connection, so that the messages of one publisher stay in order.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError, TransportError
from ..transport.push_connection import Link
from ..transport.socket_stream import Address
from .effects import Close, Listen, Open, Send, Sleep
from .operations import Operation, Operations, explain
from .pubsub_state import Group, Line, Message, Refusal, SubscriptionState, Topic
from .routing import ERROR_RULES, Next, Request

MESSAGES_WAITING_MAX: Final = 10_000
"""While so many wait to be fetched, `subscribe` reads no further."""

SLOTS_AGE_MAX_MS: Final = 30_000.0
"""Who hears nothing looks so often whether his node still belongs to the cluster."""


class Listener:
    """Listener(operations, tell_confirmations=False): one subscriber.

    Its operations run one at a time; `closed` ends them. With `node` it listens there only.
    """

    def __init__(
        self, operations: Operations, *, tell_confirmations: bool = False, node: Address | None = None
    ) -> None:
        self.state = SubscriptionState(tell_confirmations=tell_confirmations)
        self.closed = False
        self._node = node
        self._operations = operations
        self._router = operations.router
        self._failures: list[ClientError] = []

    def links(self) -> list[Link]:
        """links() -> the open connections."""
        return [line.link for line in [*self.state.lines.values()]]

    def subscribe(self, topics: Sequence[Topic]) -> Operation[None]:
        """subscribe(topics): once a node has confirmed them, so that what is published from then on is heard.

        It does not wait for that while MESSAGES_WAITING_MAX messages are waiting. Raises ClientError; then those of the
        topics that were new are not subscribed to.
        """
        state = self.state
        new = state.want(topics)
        try:
            for topic in topics:
                while not self.closed and state.awaits(topic) and state.waiting < MESSAGES_WAITING_MAX:
                    yield from self._step(inf)
            if self.closed:
                raise ClientError("the subscription is closed")
        except BaseException:  # a task that was cancelled, too
            state.drop(new)
            raise

    def unsubscribe(self, topics: Sequence[Topic], *prefixes: bytes) -> Operation[None]:
        """unsubscribe(topics, *prefixes): no more messages of these; without topics, of none with such a prefix."""
        self.state.drop(topics or [topic for prefix in prefixes for topic in self.state.topics(prefix)])
        yield Send(self.links())

    def next_message(self, timeout_ms: float) -> Operation[Message | None]:
        """next_message(timeout_ms) -> the next one, or None: none in time, or none to wait for. Raises ClientError."""
        clock_ms = self._operations.clock_ms
        until_ms = clock_ms() + timeout_ms
        while not self.closed and self.state.groups:
            message = self.state.next_message()
            if message is not None:
                return message
            yield from self._step(until_ms)
            if clock_ms() >= until_ms:
                return None if self.closed else self.state.next_message()
        return None

    def _step(self, until_ms: float) -> Operation[None]:
        """Look for a place for what has none, then listen once. Raises the first error that is for the caller."""
        state, clock_ms = self.state, self._operations.clock_ms
        for group in [*state.homeless]:
            if group.retry_at_ms <= clock_ms():
                yield from self._place(group)
        for line in [*state.lines.values()]:
            if not line.groups and not line.asked:
                state.lose(line)
                yield Close(line.link)
        lines = [*state.lines.values()]
        waits_ms = [until_ms, *[group.retry_at_ms for group in state.homeless]]
        for line in lines:
            if line.due_ms is None:
                line.due_ms = clock_ms() + self._router.options.request_timeout_ms
            waits_ms.append(line.due_ms)
        pause_ms = 0.0 if self._failures or self.closed else max(min(waits_ms) - clock_ms(), 0.0)
        if lines:
            yield Listen([line.link for line in lines], pause_ms)
        elif pause_ms:
            yield Sleep(pause_ms)
        for line in lines:
            yield from self._hear(line)
        if self._failures and not self.closed:
            failures, self._failures = self._failures, []
            raise failures[0]

    # -- places

    def _place(self, group: Group) -> Operation[None]:
        """Ask for the group at the node it belongs to, on the link that is there, or on a new one."""
        state, router, clock_ms = self.state, self._router, self._operations.clock_ms
        if router.known:
            yield from self._operations.refresh_if_due()
        else:
            yield from self._operations.connect()
        request = self._request(group)
        if group.slot is None and self._node is None and state.lines:
            request.target = next(iter(state.lines))
        address = request.target or router.choose(request, clock_ms())
        line = state.lines.get(address)
        if line is None:
            opening = Open(address)
            yield opening
            if opening.link is None:
                assert opening.error is not None, "a driver gives a link or an error"
                self._go_on(group, opening.error)
                return
            line = Line(opening.link)
            if self.closed:
                yield Close(line.link)
                return
            state.lines[address] = line
        request.target = address
        state.settle(group, line)

    def _request(self, group: Group) -> Request:
        """The group's way through the cluster: a new one if it was at home until now."""
        if group.request is None:
            target: Address | None = None if group.line is None else group.line.link.address
            group.request = Request(b"", slot=group.slot, fixed=self._node, replica=True, repeatable=True)
            group.request.target = target
            group.since_ms = group.retry_at_ms = self._operations.clock_ms()
        return group.request

    def _go_on(self, group: Group, error: ClientError) -> None:
        """The group's request has met an error: by the client's rules it goes on, or that is the caller's matter."""
        router, now_ms = self._router, self._operations.clock_ms()
        request = self._request(group)
        following = router.on_failure(request, error, now_ms)
        group.retry_at_ms = now_ms
        if following is Next.LATER:
            request.target = None
            group.retry_at_ms += router.backoff_ms(request.failures)
        if following is Next.DONE or group.retry_at_ms > group.since_ms + router.options.retry_timeout_ms:
            self._failures.append(explain(request, error) if isinstance(error, TransportError) else error)
            group.request = None
            group.retry_at_ms = now_ms

    # -- what comes

    def _hear(self, line: Line) -> Operation[None]:
        """Take what the link has received. One that is silent for long is asked if it's there, and then given up."""
        link = line.link
        limit_ms = self._router.options.request_timeout_ms
        now_ms = self._operations.clock_ms()
        replies, link.incoming = link.incoming, []
        error = link.error
        try:
            for reply in replies:
                refusal = self.state.on_reply(line, reply)
                if refusal is not None:
                    self._on_refusal(line, refusal)
        except ClientError as ended:
            error = ended
        if link.heard:
            link.heard = False
            line.due_ms = None
        elif error is None and line.due_ms is not None and now_ms >= line.due_ms:
            host, port = link.address
            if line.asked:
                error = RequestTimeoutError(f"no reply from {host}:{port} within {limit_ms:.0f} ms")
            elif not (yield from self._is_member(link.address)):
                error = ConnectionLostError(f"{host}:{port} serves no slots any more")
            else:
                line.ask(b"PING")
        if error is not None:
            yield from self._give_up(line, error)

    def _is_member(self, address: Address) -> Operation[bool]:
        """Whether the node has slots, or is a replica. One that was removed would answer for ever, and tell nothing."""
        self._router.doubt(self._operations.clock_ms(), SLOTS_AGE_MAX_MS)
        yield from self._operations.refresh_if_due()
        nodes = self._router.slots.nodes()
        return address in nodes or not nodes

    def _on_refusal(self, line: Line, refusal: Refusal) -> None:
        """MOVED and its like send the group elsewhere. What a node won't have at all is not wanted any more.

        Raises the error if the link has to end: the node would go on with the rest of the group.
        """
        state = self.state
        group = state.group_of(refusal.topics[0]) if refusal.topics else None
        if group is None or group.line is not line:
            return
        if type(refusal.error) not in ERROR_RULES:
            state.drop(refusal.topics)
            self._failures.append(refusal.error)
        elif group.slot is None:
            raise refusal.error
        else:
            state.leave(group)
            self._go_on(group, refusal.error)

    def _give_up(self, line: Line, error: ClientError) -> Operation[None]:
        """The link has ended, or has to: its groups go elsewhere."""
        for group in line.groups:
            self._request(group)  # it knows where it was
        groups = self.state.lose(line)
        yield Close(line.link)
        for group in groups:
            self._go_on(group, error)
