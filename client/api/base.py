"""The base class of the blocking and async clients."""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Self, Unpack

from pyredis_cluster.gossip.model.slots import key_slot
from redis.cluster import ClusterNode
from redis.connection import Encoder  # type: ignore[attr-defined]

from ..core.cache import CachingOperations, ReplyCache
from ..core.operations import Operation, Operations
from ..core.plans import Command
from ..core.routing import ALL_NODES, PRIMARIES, REPLICAS, Router
from ..core.scan import ScanState, scan_options
from ..core.sentinel import SentinelRouter
from ..protocol.resp import Argument
from ..transport import clock
from ..transport.options import DEFAULT_PORT, ClientOptions, ClientSettings, parse_url, seed_addresses
from ..transport.socket_stream import Address
from .codec import Codec
from .commands import CommandFactory, MultiSlotCommands, address_of, nodes_of
from .modules import ModuleNamespaces
from .retry import RedisPyRetry
from .scripts import RegisteredScript

if TYPE_CHECKING:
    from .tracing import OperationTracer


class ClientCore(MultiSlotCommands, ModuleNamespaces, ABC):
    """The methods that all clients share: construction, node lookup and reply callbacks.

    Attributes:
        ALL_NODES: A `target_nodes` value that selects every primary and replica.
        PRIMARIES: A `target_nodes` value that selects every primary.
        REPLICAS: A `target_nodes` value that selects every replica.
        RANDOM: Accepted for compatibility with redis-py. The command is routed as usual.
        DEFAULT_NODE: Accepted for compatibility with redis-py. The command is routed as usual.
        options: The client's `ClientOptions`.
    """

    ALL_NODES = ALL_NODES
    PRIMARIES = PRIMARIES
    REPLICAS = REPLICAS
    RANDOM = "random"
    DEFAULT_NODE = "default-node"

    def __init__(
        self,
        host: str = "127.0.0.1",
        port: int = DEFAULT_PORT,
        *,
        startup_nodes: Iterable[str | Address | ClusterNode] = (),
        **options: Unpack[ClientSettings],
    ) -> None:
        url_options: dict[str, Any] = {}
        if host and "://" in host:
            (host, port), url_options = parse_url(host, port)
        self.options = ClientOptions.from_keywords(options | url_options)
        retry = None if self.options.retry is None else RedisPyRetry(self.options.retry)
        seeds = seed_addresses(host, port, startup_nodes)
        if not self.options.sentinels:
            router = Router(seeds, self.options, random.Random(), retry)
        elif seeds == [("127.0.0.1", DEFAULT_PORT)]:
            router = SentinelRouter(self.options, random.Random(), retry, self._clock_ms)
        else:
            raise ValueError("pass either sentinels or the addresses of servers")
        self.operations = (
            Operations(router, self._clock_ms)
            if self.options.cache_config is None
            else CachingOperations(router, self._clock_ms, self.options.cache_config)
        )
        self.codec = Codec(self.options)
        self.commands = CommandFactory(self.options.protocol, self.codec)
        self._tracer = _create_tracer(self.options)
        self.encoder = Encoder(self.options.encoding, self.options.encoding_errors, self.options.decode_responses)  # type: ignore[no-untyped-call]
        self._open_pools()

    @classmethod
    def from_url(cls, url: str, **options: Unpack[ClientSettings]) -> Self:
        """Create a client from a URL such as `rediss://user:password@host:7000?ssl_ca_certs=ca.crt`.

        Args:
            url: A `redis://` or `rediss://` URL. Its path is the database, and its query string may set any scalar
                field of `ClientOptions`.
            **options: Fields of `ClientOptions`. As in redis-py, the URL overrides them.

        Returns:
            A client that has not connected yet.

        Raises:
            ValueError: If the URL is malformed or names an unsupported option.
        """
        (host, port), found = parse_url(url)
        settings: Any = options | found
        return cls(host, port, **settings)

    @staticmethod
    def _clock_ms() -> float:
        # Not Trio's clock, which has another offset in each `trio.run`.
        return clock.monotonic() * 1000

    @abstractmethod
    def _open_pools(self) -> None:
        """Create the connection pools."""

    @abstractmethod
    def run(self, operation: Operation[Any]) -> Any:
        """Run an operation of the routing core and return its result, or an awaitable of it. For internal use."""

    @abstractmethod
    def execute_command(self, *args: Any, **options: Any) -> Any:
        """Run a command. Subclasses return its result or an awaitable of it."""

    def run_script(self, script: RegisteredScript, arguments: list[Argument]) -> Any:
        """Run a registered script, sending its source only to nodes that lack it. For internal use."""
        source, *args = self.codec.encode_all([script.script, *arguments])
        operation = self.operations.run_script(script.sha.encode(), source, args, self.codec.decode_before(None))
        return self.run(self.trace(operation, b"EVALSHA"))

    def trace[T](self, operation: Operation[T], command: bytes, queue: Sequence[Command] = ()) -> Operation[T]:
        """Wrap an operation in a span if tracing is on. For internal use."""
        return operation if self._tracer is None else self._tracer.trace(operation, command, queue)

    def _start_scan(self, match: Argument | None, count: int | None, type_name: str | None, targets: Any) -> ScanState:
        options = self.codec.encode_all(scan_options(match, count, type_name))
        return ScanState(self.operations, options, None if targets is None else nodes_of(targets))

    def _scan_page(self, state: ScanState) -> Operation[list[Any]]:
        keys = yield from self.trace(state.next_page(), b"SCAN")
        return [self.codec.decode(key) for key in keys]

    def get_cache(self) -> ReplyCache | None:
        """Return the client-side cache, or None if `cache_config` is not set."""
        return self.operations.cache if isinstance(self.operations, CachingOperations) else None

    def set_response_callback(self, command: str, callback: Callable[..., Any]) -> None:
        """Replace the function that converts a command's reply to its result.

        Args:
            command: The command name, such as `"GET"` or `"CONFIG GET"`.
            callback: A function that takes the reply and returns the result.
        """
        self.commands.set_callback(command, callback)

    # Nodes

    def _router(self) -> Router:
        return self.operations.router

    def get_nodes(self) -> list[ClusterNode]:
        """Return the primaries and replicas in the cached slot map."""
        return [self._node(address) for address in self._router().addresses(ALL_NODES)]

    def get_primaries(self) -> list[ClusterNode]:
        """Return the primaries in the cached slot map."""
        return [self._node(address) for address in self._router().addresses(PRIMARIES)]

    def get_replicas(self) -> list[ClusterNode]:
        """Return the replicas in the cached slot map."""
        return [self._node(address) for address in self._router().addresses(REPLICAS)]

    def get_random_node(self) -> ClusterNode:
        """Return a random primary or replica."""
        return random.choice(self.get_nodes())

    def get_default_node(self) -> ClusterNode:
        """Return the primary that receives commands without a key."""
        return self._node(self._router().default_node(self._clock_ms()))

    def set_default_node(self, node: ClusterNode) -> bool:
        """Choose the primary that receives commands without a key.

        Returns:
            False if `node` is not a primary in the cached slot map. The default node is then unchanged.
        """
        return self._router().set_default(address_of(node))

    def get_node(
        self, host: str | None = None, port: int | None = None, node_name: str | None = None
    ) -> ClusterNode | None:
        """Look up a node by `host` and `port`, or by a `node_name` such as `"127.0.0.1:7000"`.

        Returns:
            The node, or None if it is not in the cached slot map.
        """
        wanted = node_name or f"{host}:{port}"
        return next((node for node in self.get_nodes() if node.name == wanted), None)

    def get_node_from_key(self, key: Argument, replica: bool = False) -> ClusterNode | None:
        """Look up the node that serves a key.

        Args:
            key: The key.
            replica: Whether to return a replica instead of the primary.

        Returns:
            The node, or None if the cached slot map has none.
        """
        shard = self._router().slots.shards[self.keyslot(key)]
        if shard is None or (replica and not shard.replicas):
            return None
        return self._node(shard.replicas[0] if replica else shard.primary)

    def keyslot(self, key: Argument) -> int:
        """Return the hash slot of a key, from 0 to 16383."""
        return key_slot(self.codec.encode(key))

    def _node(self, address: Address) -> ClusterNode:
        is_primary = self._router().slots.is_primary(address)
        return ClusterNode(*address, "primary" if is_primary else "replica")  # type: ignore[no-untyped-call]

    # Required by redis-py's locks and scripts

    def get_encoder(self) -> Encoder:
        """Return a redis-py encoder with this client's settings."""
        return self.encoder

    def get_connection_kwargs(self) -> dict[str, Any]:
        """Return the connection settings that redis-py's command methods read."""
        names = ("db", "decode_responses", "encoding", "encoding_errors", "protocol")
        return {name: getattr(self.options, name) for name in names}


def _create_tracer(options: ClientOptions) -> OperationTracer | None:
    if options.tracer_provider is None:
        return None
    from .tracing import OperationTracer  # OpenTelemetry is an optional dependency.

    return OperationTracer(options.tracer_provider, options.db)
