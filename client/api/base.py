"""What the clients have in common, whichever way they wait: `run` gives a result, or an awaitable of it."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Any, Final, Self, Unpack

from pyredis_cluster.gossip.model.slots import key_slot
from redis.cluster import ClusterNode
from redis.connection import Encoder  # type: ignore[attr-defined]

from ..core.cache import CachingOperations, ReplyCache
from ..core.operations import Operation, Operations
from ..core.routing import ALL_NODES, PRIMARIES, REPLICAS, Router
from ..protocol.resp import Argument, to_args, to_bytes
from ..transport.options import DEFAULT_PORT, ClientOptions, ClientSettings, parse_url, seed_addresses
from ..transport.socket_stream import Address
from .commands import CommandMaker, ScatteredCommands, address_of
from .scripts import RunsScript


class ClientCore(ScatteredCommands, ABC):
    """Routing, the nodes as redis-py's `RedisCluster` shows them, and scripts."""

    ALL_NODES: Final = ALL_NODES
    PRIMARIES: Final = PRIMARIES
    REPLICAS: Final = REPLICAS
    RANDOM: Final = "random"
    DEFAULT_NODE: Final = "default-node"

    def __init__(
        self,
        host: str = "127.0.0.1",
        port: int = DEFAULT_PORT,
        *,
        startup_nodes: Iterable[str | Address | ClusterNode] = (),
        **options: Unpack[ClientSettings],
    ) -> None:
        self.options = ClientOptions(**options)
        router = Router(seed_addresses(host, port, startup_nodes), self.options, random.Random())
        self.operations = (
            Operations(router, self._clock_ms)
            if self.options.cache_config is None
            else CachingOperations(router, self._clock_ms, self.options.cache_config)
        )
        self.commands = CommandMaker(self.options.protocol)
        self.encoder = Encoder("utf-8", "surrogateescape", self.options.decode_responses)  # type: ignore[no-untyped-call]
        self._open_pools()

    @classmethod
    def from_url(cls, url: str, **options: Unpack[ClientSettings]) -> Self:
        """from_url("rediss://user:password@host:port?ssl_ca_certs=ca.crt") -> a client; `options` win. ValueError."""
        (host, port), found = parse_url(url)
        settings: Any = found | options
        return cls(host, port, **settings)

    @staticmethod
    @abstractmethod
    def _clock_ms() -> float:
        """The monotonic clock by which this client waits."""

    @abstractmethod
    def _open_pools(self) -> None:
        """Make what holds this client's connections."""

    @abstractmethod
    def run(self, operation: Operation[Any]) -> Any:
        """run(operation) -> its result, or an awaitable of it. Raises redis-py's exceptions."""

    @abstractmethod
    def execute_command(self, *args: Any, **options: Any) -> Any:
        """execute_command("SET", "key", "value") -> the result: any command, sent to the nodes that it is for.

        `target_nodes` sends it to others: a ClusterNode, several, or ALL_NODES, PRIMARIES, REPLICAS. Each is asked
        once, without redirects and retries. Raises RedisClusterException for what changes its connection's state.
        """

    def run_script(self, script: RunsScript, arguments: list[Argument]) -> Any:
        """run_script(script, [1, "key", "argument"]) -> its result; nodes that don't know it get it."""
        return self.run(self.operations.run_script(script.sha.encode(), to_bytes(script.script), to_args(arguments)))

    def get_cache(self) -> ReplyCache | None:
        """get_cache() -> what is kept of replies, with `cache_config`."""
        return self.operations.cache if isinstance(self.operations, CachingOperations) else None

    def set_response_callback(self, command: str, callback: Callable[..., Any]) -> None:
        """set_response_callback("GET", function): it makes the result of the reply from now on."""
        self.commands.set_callback(command, callback)

    # -- nodes

    def _router(self) -> Router:
        """The router, as far as it knows the nodes."""
        return self.operations.router

    def get_nodes(self) -> list[ClusterNode]:
        """get_nodes() -> all nodes that serve slots, replicas too, as known so far."""
        return [self._node(address) for address in self._router().addresses(ALL_NODES)]

    def get_primaries(self) -> list[ClusterNode]:
        """get_primaries() -> the primaries that serve slots, as known so far."""
        return [self._node(address) for address in self._router().addresses(PRIMARIES)]

    def get_replicas(self) -> list[ClusterNode]:
        """get_replicas() -> their replicas, as known so far."""
        return [self._node(address) for address in self._router().addresses(REPLICAS)]

    def get_random_node(self) -> ClusterNode:
        """get_random_node() -> any of `get_nodes`."""
        return random.choice(self.get_nodes())

    def get_default_node(self) -> ClusterNode:
        """get_default_node() -> who gets the commands without a key."""
        return self._node(self._router().default_node(self._clock_ms()))

    def set_default_node(self, node: ClusterNode) -> bool:
        """set_default_node(node) -> whether it is a node that serves slots; then it is the default node."""
        return self._router().set_default(address_of(node))

    def get_node(
        self, host: str | None = None, port: int | None = None, node_name: str | None = None
    ) -> ClusterNode | None:
        """get_node("127.0.0.1", 7000) or get_node(node_name="127.0.0.1:7000") -> the node, if it is known."""
        wanted = node_name or f"{host}:{port}"
        return next((node for node in self.get_nodes() if node.name == wanted), None)

    def get_node_from_key(self, key: Argument, replica: bool = False) -> ClusterNode | None:
        """get_node_from_key("user:1") -> the primary of its slot, or one of its replicas; None if none is known."""
        shard = self._router().slots.shards[self.keyslot(key)]
        if shard is None or (replica and not shard.replicas):
            return None
        return self._node(shard.replicas[0] if replica else shard.primary)

    def keyslot(self, key: Argument) -> int:
        """keyslot("user:1") -> its hash slot."""
        return key_slot(to_bytes(key))

    def _node(self, address: Address) -> ClusterNode:
        is_primary = self._router().slots.is_primary(address)
        return ClusterNode(*address, "primary" if is_primary else "replica")  # type: ignore[no-untyped-call]

    # -- what redis-py's locks and scripts ask for

    def get_encoder(self) -> Encoder:
        """get_encoder() -> redis-py's encoder, with this client's settings."""
        return self.encoder

    def get_connection_kwargs(self) -> dict[str, Any]:
        """get_connection_kwargs() -> the settings that redis-py's methods ask for."""
        return {"decode_responses": self.options.decode_responses, "protocol": self.options.protocol}
