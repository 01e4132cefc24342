"""Administrative connections to individual nodes.

Every call has a timeout, and raises NodeUnreachable or NodeRefused with the node's address in the message.
"""

import reprlib
import ssl
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import islice
from math import ceil
from typing import Any

from pyredis_cluster.client.protocol.errors import ResponseError, TransportError
from pyredis_cluster.client.protocol.resp import Argument, encode_commands, to_args
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.client.transport.options import ClientOptions
from pyredis_cluster.client.transport.tls import ReloadingContext

from .._util.closeable import Closeable
from ..errors import NodeRefused, NodeUnreachable, OperatorError
from .plan import Address

CALL_TIMEOUT_MS = 3_000.0
# A pipeline gets the default timeout once for each of this many commands.
COMMANDS_PER_TIMEOUT = 256
# These subcommands of CLUSTER may wait for fsyncs or for other nodes, and get the default timeout several times.
_SAVING_SUBCOMMANDS = (
    "ADDSLOTS", "ADDSLOTSRANGE", "BUMPEPOCH", "DELSLOTS", "FAILOVER", "FORGET", "GETSLOTMIGRATIONS", "MEET",
    "MIGRATESLOTS", "REPLICATE", "RESET", "SET-CONFIG-EPOCH", "SETSLOT",
)  # fmt: skip
_SAVING_TIMEOUTS = 5
# Any command can queue behind the saves of the AOF, nodes.conf and the catalog.
_BLOCKING_FSYNCS_MAX = 8
# Limits the replies that the node and this process buffer.
PIPELINE_COMMANDS_MAX = 2_048
# Nodes are queried in parallel, so that the timeouts of unreachable nodes overlap.
PARALLEL_NODES_MAX = 16


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """TLS settings, named after redis-cli's options.

    Without `cacert` the system's CAs are trusted. `insecure` disables certificate verification.
    """

    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    insecure: bool = False

    @property
    def client_options(self) -> dict[str, Any]:
        """The equivalent `ClusterClient` options. They check the host name only if the system's CAs are trusted."""
        return {
            "ssl": True,
            "ssl_ca_certs": self.cacert,
            "ssl_certfile": self.cert,
            "ssl_keyfile": self.key,
            "ssl_cert_reqs": "none" if self.insecure else "required",
            "ssl_check_hostname": False,
        }

    @property
    def arguments(self) -> list[str]:
        """The equivalent arguments for redis-cli and redis-benchmark."""
        named = (("--cacert", self.cacert), ("--cert", self.cert), ("--key", self.key))
        given = [word for name, path in named if path is not None for word in (name, path)]
        return ["--tls", *given, *(["--insecure"] if self.insecure else [])]


@lru_cache
def _context_of(files: TlsFiles) -> ReloadingContext:
    """Build the TLS context. It is cached because loading the system's CAs is slow."""
    try:
        return ReloadingContext(lambda: ClientOptions(**files.client_options).tls, files.cacert, files.cert, files.key)
    except OSError as error:
        raise OperatorError(f"cannot load the TLS files: {error}. Check --cacert, --cert and --key.") from error


@dataclass(frozen=True, slots=True)
class Access:
    """The credentials, per-call timeout and TLS settings for connecting to nodes."""

    username: str = "default"
    password: str | None = field(default=None, repr=False)
    timeout_ms: float = CALL_TIMEOUT_MS
    tls: TlsFiles | None = None

    @property
    def context(self) -> ssl.SSLContext | None:
        """The TLS context, or None for plaintext. Raises OperatorError if the files cannot be loaded."""
        return _context_of(self.tls).get() if self.tls is not None else None

    def connect(self, address: Address) -> Connection:
        """Open a connection and log in, or raise NodeUnreachable or NodeRefused."""
        try:
            return Connection(
                address.endpoint,
                address.port,
                self.timeout_ms,
                username=self.username,
                password=self.password,
                tls=self.context,
                tls_name=address.hostname,
            )
        except ResponseError as error:
            if self.password and "without any password configured" in error.message:  # It has been removed.
                return replace(self, password=None).connect(address)
            raise NodeRefused(address, "AUTH", error.message) from error
        except TransportError as error:
            raise NodeUnreachable(str(error)) from error


class AdminConnection(Closeable):
    """A connection to one node that opens on first use and reopens after a failure or a fork."""

    __slots__ = ("_connection", "access", "address", "fsync_ms")

    def __init__(self, address: Address, access: Access) -> None:
        self.address = address
        self.access = access
        self.fsync_ms = 0
        """How long the node's fsyncs take, if it has reported that."""
        self._connection: Connection | None = None

    def __repr__(self) -> str:
        return f"AdminConnection({self.address})"

    def call(self, *args: Argument, timeout_ms: float | None = None) -> Any:
        """Run a command and return its reply. An error reply raises NodeRefused."""
        reply = self.pipeline([args], timeout_ms)[0]
        if isinstance(reply, ResponseError):
            raise NodeRefused(self.address, command_text(args), reply.message)
        return reply

    def text(self, *args: Argument) -> str:
        """Run a command and return its reply as a string."""
        reply = self.call(*args)
        return reply.decode() if isinstance(reply, bytes) else str(reply)

    def pipeline(self, commands: Iterable[Sequence[Argument]], timeout_ms: float | None = None) -> list[Any]:
        """Run commands and return their replies in order. Error replies are returned as ResponseError objects."""
        replies: list[Any] = []
        remaining = iter(commands)
        while batch := list(islice(remaining, PIPELINE_COMMANDS_MAX)):
            default_ms = self.access.timeout_ms * ceil(len(batch) / COMMANDS_PER_TIMEOUT)
            if any(len(args) > 1 and args[0] == "CLUSTER" and args[1] in _SAVING_SUBCOMMANDS for args in batch):
                default_ms *= _SAVING_TIMEOUTS
            default_ms += _BLOCKING_FSYNCS_MAX * self.fsync_ms
            try:
                replies += self._connect().pipeline(batch, default_ms if timeout_ms is None else timeout_ms)
            except TransportError as error:
                self.close()
                raise NodeUnreachable(str(error)) from error
        return replies

    def begin(self, commands: Sequence[Sequence[Argument]]) -> None:
        """Send commands without waiting, so that several nodes can work concurrently."""
        try:
            self._connect().begin(encode_commands(map(to_args, commands)), len(commands))
        except TransportError as error:
            self.close()
            raise NodeUnreachable(str(error)) from error

    def finish(self, timeout_ms: float | None = None) -> list[Any]:
        """Return the replies to `begin`. Error replies are returned as ResponseError objects."""
        try:
            return self._connect().finish(timeout_ms)
        except TransportError as error:
            self.close()
            raise NodeUnreachable(str(error)) from error

    def peer_ip(self) -> str:
        """Return the IP address at which the node answers, among those that its name may have."""
        try:
            return str(self._connect().wire.sock.getpeername()[0])
        except OSError as error:
            raise NodeUnreachable(f"{self.address} has closed the connection") from error

    def drop_if_closed(self) -> None:
        """Let the next call reconnect if the node has closed this idle connection."""
        if self._connection is not None and not self._connection.wire.is_inherited and self._connection.wire.is_stale():
            self.close()

    def _connect(self) -> Connection:
        if self._connection is None or self._connection.wire.is_inherited:
            self._connection = self.access.connect(self.address)
        return self._connection

    def close(self) -> None:
        """Close the connection. The next call reopens it."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def command_text(args: Sequence[Argument]) -> str:
    """Format the first four words of a command for an error message."""
    words = (arg.decode(errors="replace") if isinstance(arg, bytes) else str(arg) for arg in args[:4])
    shown = " ".join(word if word.isprintable() else reprlib.repr(word) for word in words)
    return shown if len(args) <= 4 else f"{shown} ..."


def in_parallel[Item, Result](function: Callable[[Item], Result], items: Sequence[Item]) -> list[Result]:
    """Map `function` over `items` in threads. Results keep their order, and the first exception is raised."""
    if len(items) <= 1:
        return [function(item) for item in items]
    with ThreadPoolExecutor(min(len(items), PARALLEL_NODES_MAX)) as pool:
        return list(pool.map(function, items))
