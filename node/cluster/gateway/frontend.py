"""The driver of a gateway session: the client's socket, its upstream connections and its pushes."""

import logging
from typing import TYPE_CHECKING, Final

from ...execution.acl.users import node_credentials
from ...execution.client import CLIENT_BLOCKED, CLIENT_CLOSING, CLIENT_FORWARDING, Client
from ...execution.command import Command
from ...execution.connection import TIME_SLICE_OUTPUT_BYTES, Connection
from ...host.logging import user_data
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import LARGE_REPLY_BYTES, RESP2
from ..catalog.edits import is_covered
from .effects import Batch, Disconnect, Wait
from .protocol import Args, Frame, Handshake, control
from .session import Session
from .upstream import Upstream

if TYPE_CHECKING:
    from .gateway import Gateway

log = logging.getLogger("pyredis")

CONNECT_TIMEOUT_MS: Final = 5000
HELD_PUSHES_MAX_BYTES: Final = 32 << 20
"""A client is disconnected if more pushes than this are waiting for a reply that must precede them."""

_WAITING: Final = CLIENT_FORWARDING | CLIENT_BLOCKED


class Frontend:
    """Carries out the effects of one client's `Session`.

    Like Redis, it runs everything that it has read before it writes the replies or reads more. A client that sends
    commands and then closes its socket therefore loses none of them. Only a blocked command ends with its client.
    """

    def __init__(self, gateway: Gateway, connection: Connection) -> None:
        self._gateway = gateway
        self._topology = gateway.topology
        self._connection = connection
        self._client = connection.client
        self.session = Session(
            gateway.dispatcher, self._client, self, gateway.topology, gateway.routes, gateway.eviction
        )
        self._operation = self.session.run()
        self._effect = next(self._operation)
        """What the session is waiting for."""
        self._unfinished_batches = 0
        self._unblocked_reply: bytes | None = None
        self._upstreams: dict[str, Upstream] = {}
        self._denied_by: set[str] = set()
        """Nodes without slots that have denied this client access. `check_upstreams` does not retry them."""
        self._password = b""
        self._held_pushes: list[bytes] | None = None
        self._held_bytes = 0
        self._collected_bytes = 0
        """The size of the replies that all nodes have sent for the current command, unless they are streamed."""
        self._size_error: CommandError | None = None
        """Set once those replies are too large. The rest is discarded, which keeps the upstream connections usable."""

    def is_running_through(self, client: Client) -> bool:
        """Return whether another client of this node is the upstream connection that runs this client's command."""
        upstream = self._upstreams.get(self._topology.own_id)
        return upstream is not None and upstream.remote_id == client.id

    # Running the session

    def run(self, client: Client, commands: list[Args]) -> int:
        """Accept commands from the client's connection."""
        self.session.queue += commands
        if self._effect is Wait.COMMANDS:
            self._advance()
        return len(commands)

    def on_time_slice(self) -> None:
        """Continue after `Wait.RETRY` or `Wait.UNBLOCKED`."""
        reply, self._unblocked_reply = self._unblocked_reply, None
        self._advance(reply)

    def on_unblocked(self, reply: bytes) -> None:
        """Take the reply to a local command that had blocked, such as a throttled AUTH."""
        if self._effect is not Wait.UNBLOCKED:
            self.disconnect("commands were sent before the handshake was answered")
            return
        self._unblocked_reply = reply
        self._client.flags |= CLIENT_FORWARDING
        self._gateway.reactor.continue_later(self)

    def _advance(self, result: bytes | None = None) -> None:
        client, connection = self._client, self._connection
        while not (connection.closed or connection.close_after_reply):
            client.flags &= ~_WAITING
            error, self._size_error = self._size_error, None
            try:
                effect = self._effect = self._operation.throw(error) if error else self._operation.send(result)
            except StopIteration:
                self.disconnect(client.close_reason or "access revoked")
                return
            except Disconnect as reason:
                self.disconnect(str(reason))
                return
            if type(effect) is list:
                client.flags |= CLIENT_FORWARDING
                self._submit(effect)
                if not self._unfinished_batches:
                    continue
            elif effect is Wait.RETRY:
                client.flags |= CLIENT_FORWARDING
                self._gateway.retry_soon(self)
                self._gateway.reactor.schedule(connection)
            else:
                connection.resume()
            return

    def _submit(self, batches: list[Batch]) -> None:
        for batch in batches:
            upstream = self._upstreams.get(batch.node) or self._connect(batch.node)
            if upstream is not None:
                self._unfinished_batches += 1
                upstream.submit(batch)

    def disconnect(self, reason: str) -> None:
        """Close the connection after the replies so far. Nothing more runs."""
        log.debug("Gateway: closing client id=%d: %s", self._client.id, reason)
        self.close()
        self._connection.finish(reason)

    def close(self) -> None:
        """Close the upstream connections, which cancels a blocked command."""
        while self._upstreams:
            self._upstreams.popitem()[1].close()

    def release(self) -> None:
        """Break the reference cycles of a closed session, so that it is freed without the garbage collector."""
        self._operation.close()
        self._connection.dispatcher = self._client.dispatcher
        self._client.frontend = None
        del self.session

    def on_fault(self) -> None:
        self._connection.on_fault()

    # Output

    def reply(self, data: bytes) -> None:
        client = self._client
        client.out += data
        self._collected_bytes = 0
        client.last_interaction_ms = self._client.clock.monotonic_ms
        if self._held_pushes is not None:
            for message in self._held_pushes:
                # The reply may be that of a HELLO which has changed the protocol.
                is_aggregate = message.startswith((b"*", b">"))
                client.out += (b"*" if client.resp is RESP2 else b">") + message[1:] if is_aggregate else message
            self._held_pushes, self._held_bytes = None, 0
        if len(client.out) > TIME_SLICE_OUTPUT_BYTES:
            self._gateway.reactor.schedule(self._connection)

    def hold_pushes(self) -> None:
        if self._held_pushes is None:
            self._held_pushes = []

    def push(self, message: bytes) -> None:
        """Send an out-of-band message to the client."""
        if self._held_pushes is None:
            self._connection.send(message)
            return
        self._held_pushes.append(message)
        self._held_bytes += len(message)
        if self._held_bytes > HELD_PUSHES_MAX_BYTES:
            self.disconnect("too many messages are waiting for a reply")

    def _invalidate(self, keys: bytes | None) -> None:
        if self._client.tracking is not None:
            self._gateway.tracking.invalidate(self._client.tracking, keys)

    # Upstream connections

    def _connect(self, node: str) -> Upstream | None:
        client = self._client
        if not self._topology.is_reachable(node) or not client.authenticated or client.flags & CLIENT_CLOSING:
            return None
        name, password = node_credentials(self._client.config)
        node_user = self._gateway.users.get(name)
        # An outdated masterauth would count as password guessing.
        node_login = (name, password) if password and node_user is not None and node_user.accepts(password) else None
        arguments = [client.peer, *self._credentials(), node.encode()]
        command = [self._gateway.routes.name("cluster"), b"GATEWAY", b"UPSTREAM", *arguments]
        upstream = Upstream(
            self._gateway.connector, self, node, self._topology.address(node), Handshake(node_login, command)
        )
        self._upstreams[node] = upstream
        upstream.connect()
        return self._upstreams.get(node)

    def _credentials(self) -> Args:
        return [self._client.user.name, self._password, self._client.user.credentials_digest()]

    def on_login(self, password: bytes) -> None:
        """Switch the upstream connections to the user as whom the client has just logged in."""
        self._password = password
        self._denied_by.clear()
        self.mirror([control(b"LOGIN", *self._credentials())])

    def mirror(self, controls: list[Args]) -> None:
        for upstream in [*self._upstreams.values()]:
            if upstream.is_ready:
                upstream.send_controls(controls)
            else:
                upstream.abort()  # Its handshake may carry the previous identity.

    def is_for_catalog(self, command: Command, args: Args) -> bool:
        return is_covered(self._gateway.catalog.catalog, self._client.config, command, args)

    def connected_nodes(self) -> list[str]:
        return [*self._upstreams]

    def find_blocked(self, client_id: int) -> dict[str, int]:
        other = self._gateway.clients.get(client_id)
        upstreams = other.frontend._upstreams.values() if other and isinstance(other.frontend, Frontend) else ()
        return {each.node: each.remote_id for each in upstreams if each.batch and each.is_ready}

    def check_upstreams(self) -> None:
        """Give up on unreachable nodes, and keep a client that relies on pushes connected to all others."""
        topology, oldest_ms = self._topology, self._client.clock.monotonic_ms - CONNECT_TIMEOUT_MS
        for node, upstream in [*self._upstreams.items()]:
            is_dead = not topology.is_reachable(node) or (not upstream.is_ready and upstream.created_ms < oldest_ms)
            if is_dead and self._upstreams.get(node) is upstream:
                upstream.abort()
        if not self.session.is_listening or self._client.flags & CLIENT_CLOSING:
            return
        for node in topology.nodes():
            if node in self._upstreams:
                continue
            if topology.slots(node) and not topology.has_failed(node):
                self._on_missed_messages()
            elif node not in self._denied_by:
                self._connect(node)

    def _on_missed_messages(self) -> None:
        if self.session.is_listening and self.session.is_broadcasting:
            # Close only after the reply: the running command may be the ACL change that closed the connection.
            self._client.flags |= CLIENT_CLOSING
        elif self.session.is_listening:
            self.disconnect("messages from a primary may have been missed")

    # Callbacks of `Upstream`

    def initial_state(self) -> list[Args]:
        return self.session.state()

    def on_replies(self, batch: Batch, replies: bytes) -> None:
        if batch.is_streamed:
            batch.has_streamed = True
            self.reply(replies)
            return
        self.hold_pushes()  # An invalidation must not overtake the value that it invalidates.
        self._collected_bytes += len(replies)
        if self._admit_collected(self._collected_bytes):
            batch.chunks.append(replies)

    def on_partial_replies(self, upstream: Upstream) -> None:
        if upstream.batch is None or upstream.batch.is_streamed:
            self._gateway.dispatcher.output_limits.check(self._connection, upstream.buffered_bytes)
        elif not self._admit_collected(
            self._collected_bytes + sum(each.buffered_bytes for each in self._upstreams.values())
        ):
            upstream.discard_replies()

    def _admit_collected(self, size_bytes: int) -> bool:
        """Return whether the current command's replies may reach this size. As on a node, only a read can fail."""
        if self._size_error is None and size_bytes >= LARGE_REPLY_BYTES:
            limits, command = self._gateway.dispatcher.output_limits, self._client.command
            try:
                limits.admit_reply(self._client, size_bytes)
            except CommandError as error:
                self._size_error = error.with_traceback(None)
                if command is None or not command.is_interruptible:
                    limits.disconnect(self._connection)
        return self._size_error is None

    def on_frame(self, upstream: Upstream, kind: bytes, payload: bytes) -> None:
        match kind:
            case Frame.PUSH:
                self.push(payload)
            case Frame.INVALIDATE:
                self._invalidate(payload or None)
            case Frame.BLOCKED:
                assert upstream.batch is not None
                upstream.batch.has_blocked = True
                self._client.flags = self._client.flags & ~CLIENT_FORWARDING | CLIENT_BLOCKED
                self._connection.resume()  # Send the earlier replies, and notice if the client leaves.
            case Frame.RESTORED if payload == b"1":
                self._on_missed_messages()
            case Frame.DENIED:
                address = self._topology.describe(upstream.node)
                log.warning(
                    "Gateway: %s denied client id=%d: %s", address, self._client.id, user_data(as_text(payload))
                )
                if self._topology.slots(upstream.node):
                    self.disconnect("a primary denied access")
                else:
                    self._denied_by.add(upstream.node)
                    upstream.abort()

    def on_batch_ended(self) -> None:
        self._unfinished_batches -= 1
        if not self._unfinished_batches:
            self._advance()

    def on_upstream_lost(self, upstream: Upstream) -> None:
        del self._upstreams[upstream.node]
        if not upstream.is_ready:
            return
        self.session.on_upstream_lost(upstream.node)
        self._invalidate(None)
        if self._topology.is_primary(upstream.node):
            self._on_missed_messages()
