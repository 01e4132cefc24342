"""A connection that follows redirects between nodes, as `redis-cli -c` does.

The user, RESP version and database are restored on each new node. A command is resent only if it certainly did not
run. Commands such as KEYS and FLUSHALL cover all shards, and those such as MGET are split by slot.
"""

import select
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice

from pyredis_cluster.client.protocol.catalog import lacks_catalog, may_edit_catalog
from pyredis_cluster.client.protocol.error_texts import UNKNOWN_COMMAND
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError
from pyredis_cluster.client.protocol.resp import Argument, encode_command, to_args
from pyredis_cluster.client.transport.connection import open_socket
from pyredis_cluster.client.transport.socket_stream import configure_socket

from .._util.closeable import Closeable
from ..admin.connections import Access
from ..admin.plan import Address
from ..admin.topology import ClusterIdentity, parse_cluster_nodes
from ..errors import NodeRefused, NodeUnreachable, OperatorError
from .cluster_wide import find_primaries, is_cluster_wide, run_by_slot, run_cluster_wide
from .replies import LimitedStream, Reply, ReplyError, read_reply

REDIRECTS_MAX = 16
CONNECT_TIMEOUT_MS = 3_000.0
# Commands that start a stream of messages. In RESP3, subscription commands are answered with pushes.
STREAMING = frozenset({b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE", b"MONITOR"})
_ANSWERED_BY_PUSH = STREAMING | {b"UNSUBSCRIBE", b"PUNSUBSCRIBE", b"SUNSUBSCRIBE"}
_SCRIPT_COMMANDS = frozenset({b"EVAL", b"EVALSHA", b"FCALL", b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO"})


class Session(Closeable):
    """A shell's connection to the cluster. It connects on first use, to the first seed that responds.

    `on_redirect` and `on_push` are called for each redirect and push message. With `follow=False`, every command
    runs on the first seed alone, and a redirect is returned like any other reply. With `reply_max_bytes`,
    a reply fails if it is larger, or if the node is silent for CONNECT_TIMEOUT_MS. A server that does not match
    `identity`, by default the cluster of the first node reached, counts as unreachable.
    """

    def __init__(
        self,
        seeds: Sequence[Address],
        access: Access,
        *,
        database: int = 0,
        resp: int = 2,
        follow: bool = True,
        reply_max_bytes: int | None = None,
        identity: ClusterIdentity | None = None,
        on_redirect: Callable[[int, Address], None] = lambda _slot, _address: None,
        on_push: Callable[[Reply], None] = lambda _reply: None,
    ) -> None:
        self._known = list(seeds)
        self.access = access
        self._resp = resp
        self._follow = follow
        self._reply_max_bytes = reply_max_bytes
        self._learns_nodes = identity is None
        self._identity = identity or ClusterIdentity()
        self._on_redirect = on_redirect
        self._on_push = on_push
        self._socket: socket.socket | None = None
        self._node_id: str | None = None
        self.is_standalone = False
        """Whether the connected server is known to be a standalone server or a gateway."""
        self.address = seeds[0]
        self.database = database
        # Commands queued since MULTI; None outside of a transaction.
        self.queued: list[Sequence[bytes]] | None = None
        self._is_watching = False
        self._has_failed = False
        """Whether a command has been rejected since MULTI."""

    @property
    def is_transactional(self) -> bool:
        """Whether a transaction or a watch is open."""
        return self._is_watching or self.queued is not None

    def run(self, args: Sequence[bytes]) -> Reply:
        """Run a command on the node that serves it and return the reply. By default there is no timeout.

        Raises:
            NodeUnreachable: If no node can be reached, or the connection broke and the command may have run. Also if a
                transaction or a watch has ended with its connection.
        """
        if [arg.upper() for arg in args[:3]] in ([b"CLIENT", b"REPLY", b"OFF"], [b"CLIENT", b"REPLY", b"SKIP"]):
            return Reply("-", b"ERR CLIENT REPLY is not supported here, because the shell waits for each reply")
        is_transactional = self.is_transactional
        if self._socket is not None and self._is_closed() and is_transactional:
            raise self._close_as_lost("the transaction was discarded, and this command was not sent")
        self.connect()
        if self._follow and self.queued is None and is_cluster_wide(args):
            nodes = self._exchange([b"CLUSTER", b"NODES"])
            if not nodes.is_error:
                primaries = find_primaries(parse_cluster_nodes(nodes.text), self.address)
                return run_cluster_wide(args, primaries, self.ask) if primaries else self._exchange(args)
            if not _is_standalone(nodes):
                return Reply("-", nodes.data + b" (this command needs CLUSTER NODES to find all shards)")
        reply = self._run_with_redirects(args)
        if self._follow and not is_transactional and reply.is_error and reply.data.startswith(b"CROSSSLOT "):
            reply = run_by_slot(args, self._run_with_redirects) or reply
        self._track_state(args, reply)
        if args[0].upper() in (b"AUTH", b"HELLO") and self.queued is None and not reply.is_error:
            self._verify_identity()  # The previous user may have lacked the permission.
        return reply

    def _run_with_redirects(self, args: Sequence[bytes]) -> Reply:
        reply = self._exchange(args)
        for _ in range(REDIRECTS_MAX):
            target = self._redirect(reply)
            if target is None or self._is_script_output(args, reply):
                break
            self._move(*target, asking=reply.data.startswith(b"ASK "))
            reply = self._exchange(args)
        return reply

    def run_in_catalog(self, args: Sequence[bytes]) -> Reply | None:
        """Run a command that is meant for all nodes as a change of the catalog, or return None if it is not one."""
        self.connect()
        if self.is_standalone or not may_edit_catalog(args):
            return None
        covers = self._exchange([b"CATALOG", b"COVERS", *args])
        if covers.is_error:
            return None if lacks_catalog(ResponseError(covers.text)) else covers
        return self._exchange([b"CATALOG", b"RUN", *args]) if covers.data == b"1" else None

    def ask(self, address: Address, args: Sequence[bytes], node_id: str | None = None) -> Reply:
        """Run a command on one node, on a new connection with this session's user, RESP version and database.

        A failure to connect, to log in or to find `node_id` there is returned as an error reply. Thread-safe.
        """
        try:
            with Session(
                [address],
                self.access,
                database=self.database,
                resp=self._resp,
                follow=False,
                reply_max_bytes=self._reply_max_bytes,
                identity=self._identity,
            ) as session:
                session.connect()
                if node_id and session._node_id not in (None, node_id):
                    return Reply("-", f"a different node is listening on {address}".encode())
                return session.run(args)
        except OperatorError as error:
            return Reply("-", str(error).encode())

    def messages(self) -> Iterator[Reply]:
        """Yield the messages of a subscription or MONITOR forever."""
        while True:
            yield self._read()

    def close(self) -> None:
        """Disconnect, ending any transaction, watch or subscription. The next command reconnects."""
        if self._socket is not None:
            self._stream.close()
            self._socket.close()
            self._socket = None
        self.queued, self._is_watching = None, False

    def connect(self) -> None:
        """Unless connected, connect to the last node or else to any other known one, or raise OperatorError."""
        if self._socket is not None:
            return
        failures = []
        for address in dict.fromkeys([self.address, *self._known]):
            try:
                self._connect(address)
                return
            except NodeUnreachable as error:
                failures.append(str(error))
                if not self._follow:
                    break
        raise NodeUnreachable("; ".join(failures[:1] if len(failures) == 1 else ["no node is reachable", *failures]))

    def _connect(self, address: Address) -> None:
        tls = self.access.context
        try:
            connected = open_socket(address.endpoint, address.port, CONNECT_TIMEOUT_MS)
            if tls is not None:
                connected = tls.wrap_socket(connected, server_hostname=address.hostname or address.host)
        except ClientError as error:
            raise NodeUnreachable(str(error)) from error
        except OSError as error:
            raise NodeUnreachable(f"TLS with {address} failed: {error}") from error
        configure_socket(connected)
        connected.settimeout(CONNECT_TIMEOUT_MS / 1000)
        self.close()
        self._socket, self._stream, self.address = connected, connected.makefile("rb"), address
        if address not in self._known:
            self._known.append(address)
        commands: list[tuple[Argument, ...]] = []
        if self.access.password is not None or self.access.username != "default":
            commands.append(("AUTH", self.access.username, self.access.password or ""))
        if self._resp == 3:
            commands.append(("HELLO", 3))
        if self.database:
            commands.append(("SELECT", self.database))
        for command in commands:
            reply = self._exchange(to_args(command))
            if reply.is_error:
                self.close()
                raise NodeRefused(address, str(command[0]), reply.text)
        # Check that the node responds, because a frozen process still accepts connections. Any reply will do.
        self._exchange([b"PING"])
        self._verify_identity()
        if self._reply_max_bytes is None:
            connected.settimeout(None)

    def _verify_identity(self) -> None:
        nodes = self._exchange([b"CLUSTER", b"NODES"])
        self.is_standalone = nodes.is_error and _is_standalone(nodes)
        if nodes.is_error and not self.is_standalone:
            return  # A restricted user must be able to work, and SCRIPT KILL must reach a busy node.
        try:
            views = [] if nodes.is_error else parse_cluster_nodes(nodes.text)
            self._identity.verify(self.address, [view.node_id for view in views])
        except OperatorError:
            self.close()
            raise
        if self._learns_nodes:
            self._known += [view.address for view in views if view.address and view.address not in self._known]
        self._node_id = next((view.node_id for view in views if "myself" in view.flags), None)

    def _is_closed(self) -> bool:
        """Return whether the node closed the idle connection. Pending push messages are reported first."""
        assert self._socket is not None
        with suppress(NodeUnreachable):
            while select.select([self._socket], [], [], 0)[0]:
                self._on_push(self._read())
            return False
        return True

    def _exchange(self, args: Sequence[bytes]) -> Reply:
        assert self._socket is not None
        try:
            self._socket.sendall(encode_command(args))
        except OSError as error:
            raise self._close_as_lost(str(error.strerror)) from error
        while (reply := self._read()).kind == ">" and args[0].upper() not in _ANSWERED_BY_PUSH:
            self._on_push(reply)
        return reply

    def _read(self) -> Reply:
        try:
            limit = self._reply_max_bytes
            return read_reply(self._stream if limit is None else LimitedStream(self._stream, limit))
        except ReplyError as error:
            raise self._close_as_lost(str(error)) from error
        except TimeoutError as error:
            raise self._close_as_lost(f"no reply within {CONNECT_TIMEOUT_MS:.0f} ms") from error
        except OSError as error:
            raise self._close_as_lost(str(error.strerror)) from error

    def _close_as_lost(self, reason: str) -> NodeUnreachable:
        self.close()
        return NodeUnreachable(f"connection to {self.address} lost: {reason}")

    def _redirect(self, reply: Reply) -> tuple[int, Address] | None:
        """Return the slot and target of a redirect to follow. A transaction stays on the node of its first key."""
        is_aborted = self.queued is not None and self._has_failed  # Another node would not know, and would commit.
        is_pinned = not self._follow or self.queued or self._is_watching or is_aborted
        if is_pinned or not reply.is_error or not reply.data.startswith((b"MOVED ", b"ASK ")):
            return None
        try:
            _, slot, endpoint = reply.text.split(" ")
            host, _, port = endpoint.rpartition(":")
            # An empty host means the host that replied.
            return int(slot), Address(host or self.address.host, int(port))
        except ValueError:
            return None

    def _is_script_output(self, args: Sequence[bytes], redirect: Reply) -> bool:
        """Return whether a redirect may come from a script, whose author must not choose where the password goes."""
        if args[0].upper() not in _SCRIPT_COMMANDS or self.queued is not None:
            return False
        # "(" is no valid script, digest or function name, so only the node itself can answer this.
        return self._exchange([args[0], b"(", *args[2:]]).data != redirect.data

    def _move(self, slot: int, address: Address, *, asking: bool) -> None:
        in_transaction = self.queued is not None
        self._on_redirect(slot, address)
        self._connect(address)
        if asking:
            self._exchange([b"ASKING"])
        if in_transaction:
            self._exchange([b"MULTI"])
            self.queued = []

    def _track_state(self, args: Sequence[bytes], reply: Reply) -> None:
        """Track the transaction, and the connection state that must be restored after a reconnect."""
        name, queued = args[0].upper(), self.queued
        if queued is not None and name == b"EXEC":
            self.queued, self._is_watching = None, False
            for command, result in zip(queued, reply.items, strict=False):
                self._track_state(command, result)
        elif reply.is_error:
            self._has_failed = True
        elif queued is not None and reply.data == b"QUEUED":
            queued.append(args)
        elif name == b"MULTI":
            self.queued, self._has_failed = [], False
        elif name in (b"WATCH", b"UNWATCH", b"DISCARD"):
            self.queued, self._is_watching = None, name == b"WATCH"
        elif name == b"SELECT":
            self.database = int(args[1])
        elif name == b"RESET":
            self.database, self._resp, self.queued, self._is_watching = 0, 2, None, False
            self.access = replace(self.access, username="default", password=None)
        elif name == b"AUTH":
            self._log_in(*args[1:])
        elif name == b"HELLO" and len(args) > 1:
            self._resp = int(args[1])
            options = iter(args[2:])
            for option in options:
                if option.upper() == b"AUTH":
                    self._log_in(*islice(options, 2))
                else:
                    next(options, None)  # The value of SETNAME.

    def _log_in(self, *login: bytes) -> None:
        *user, password = (word.decode("utf-8", "surrogateescape") for word in login)
        self.access = replace(self.access, username=user[0] if user else "default", password=password)


def _is_standalone(error: Reply) -> bool:
    """Return whether an error reply to CLUSTER NODES comes from a standalone server or a gateway."""
    return ResponseError(error.text).is_cluster_disabled or UNKNOWN_COMMAND in error.text
