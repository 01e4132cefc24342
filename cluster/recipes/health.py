"""Find out whether a node is healthy, from the replies to requests and from probes.

A probe has a thread and a connection of its own. It bypasses the client's pool and retries, so its timeouts measure the
node, however busy the application is.
"""

from __future__ import annotations

import inspect
import math
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from copy import copy
from dataclasses import dataclass, field
from typing import Any

from pyredis_cluster.client.protocol.resp import Argument, encode_command, to_args
from pyredis_cluster.client.transport.tls import make_context
from pyredis_cluster.gossip.model.slots import key_slot

from .errors import OUTAGES, Failure, classify
from .threads import Future, start_thread

Address = tuple[str, int] | str
"""A host and port, or the path of a Unix socket."""

_LOGIN_DELAY_MAX_S = 2.5
"""A node delays each login by up to 2 seconds after repeated failures."""

_UNKNOWN_DIGEST = "0" * 40
_LINE_BYTES_MAX = 4096
_KEY_BYTES_MAX = 4096
"""A key that is too long for the node must not make the probe fail too."""


def find_primary(client: Any, key: bytes) -> Address | None:
    """Return a key's primary according to the client's slot map, or None without one. Does no I/O."""
    if hasattr(client, "operations"):
        shard = client.operations.router.slots.shards[key_slot(key)]
        return shard.primary if shard else None
    if hasattr(client, "nodes_manager"):
        nodes = client.nodes_manager.slots_cache.get(key_slot(key))
        return (nodes[0].host, nodes[0].port) if nodes else None
    return None


class NodeHealth:
    """What one client knows about a node.

    Args:
        address: The node. If None, any of the client's startup nodes will do.
        timeout_s: How long a healthy node may take to accept a connection, and to send each reply.

    Attributes:
        replied_s: When the node last answered a request in time.
        probe_max_s: A probe that takes longer has failed. Name resolution has no other timeout.
    """

    def __init__(self, client: Any, address: Address | None, timeout_s: float) -> None:
        self.replied_s = -math.inf
        self.probe_max_s = 5 * timeout_s + _LOGIN_DELAY_MAX_S
        self._client = client
        self._address = address
        self._timeout_s = timeout_s
        self._probe: Future | None = None
        self._probe_started_s = -math.inf
        self._probe_waited_s = 0.0
        self._last_result: tuple[float, Exception | None] = -math.inf, None
        """When the last finished probe started, and its error."""

    @property
    def is_probing(self) -> bool:
        """Whether a probe is running."""
        return self._probe is not None and not self._probe.is_done

    @property
    def failure(self) -> Exception | None:
        """Why the last probe failed, unless a request has been answered in time since it started."""
        started_s, error = self._last_result
        if self.is_probing and self._probe_waited_s >= self.probe_max_s:
            started_s, error = time.monotonic() - self.probe_max_s, TimeoutError("timed out")
        return copy(error) if self.replied_s < started_s else None  # Each caller raises its own copy.

    def record_reply(self, sent_s: float) -> None:
        """Record that a request has been answered."""
        if (now_s := time.monotonic()) - sent_s <= self._timeout_s:
            self.replied_s = now_s

    def record_wait(self, duration_s: float) -> None:
        """Count a pause toward `probe_max_s`. The clock would include time in which the probe could not run."""
        self._probe_waited_s += duration_s

    def start_probe(self, key: bytes, *, unless_since_s: float) -> Future:
        """Start a probe, unless one is running or has started recently. Return a future that is done when it ends."""
        if self._probe and (self.is_probing or self._probe_started_s >= unless_since_s):
            return self._probe
        started_s = time.monotonic()
        ended = Future()

        def run() -> None:
            try:
                self._last_result = started_s, _probe(self._client, self._address, key, self._timeout_s)
            except Exception as error:  # from loading a certificate, for example
                self._last_result = started_s, None if classify(error) is Failure.NO_CONNECTION else error
            if self._address and self.failure and hasattr(self._client, "operations"):
                # Its requests may be cancelled, with their event loop, before it finds that out for itself.
                self._client.operations.router.on_unreachable(self._address, self._client.operations.clock_ms())
            ended.set()

        self._probe_started_s, self._probe_waited_s, self._probe = started_s, 0.0, ended
        try:
            start_thread(run)
        except RuntimeError:  # The process has run out of threads, which says nothing about the node.
            ended.set()
        return ended


def _probe(client: Any, primary: Address | None, key: bytes, timeout_s: float) -> Exception | None:
    """Return why a node cannot serve a key, or None if it can."""
    failure: Exception = TimeoutError(f"no reply within {timeout_s} s")
    settings = _read_settings(client)
    if settings is None:
        return failure
    for address in [primary] if primary else settings.seeds:
        try:
            _run_unknown_script(address, settings, key, min(timeout_s, settings.socket_timeout_s or timeout_s))
        except Exception as error:
            kind = classify(error)
            if kind is Failure.LOGIN:
                return error
            if kind in OUTAGES:
                failure = error
                continue
        return None
    return failure


@dataclass
class _Settings:
    seeds: Sequence[Address]
    tls: ssl.SSLContext | None
    credentials: Sequence[str] | None = field(repr=False)
    """None if they cannot be fetched. The probe then only checks that the node responds."""
    database: int
    socket_timeout_s: float | None


def _run_unknown_script(address: Address, settings: _Settings, key: bytes, timeout_s: float) -> None:
    """Send an EVALSHA that is routed, paused and rejected like a recipe's, but does nothing."""
    from redis.connection import DefaultParser

    with ExitStack() as stack:
        if isinstance(address, str):
            sock = stack.enter_context(socket.socket(socket.AF_UNIX))
            sock.settimeout(timeout_s)
            sock.connect(address)
        else:
            socket.socket().close()  # Name resolution would report a lack of descriptors as an unknown host.
            sock = stack.enter_context(socket.create_connection(address, timeout_s))
            if settings.tls is not None:
                sock = stack.enter_context(settings.tls.wrap_socket(sock, server_hostname=address[0]))
        replies = stack.enter_context(sock.makefile("r", encoding="utf-8", errors="replace"))

        def call(*command: Argument, ignore: tuple[str, ...] = (), extra_s: float = 0) -> None:
            sock.settimeout(timeout_s + extra_s)
            sock.sendall(encode_command(to_args(command)))
            reply = replies.readline(_LINE_BYTES_MAX).strip()
            if not reply:
                raise ConnectionResetError("connection closed by the server")
            if reply.startswith("-") and not reply.startswith(ignore, 1):
                raise DefaultParser.parse_error(reply[1:])  # type: ignore[no-untyped-call]

        call("PING", ignore=("NOAUTH", "NOPERM"))  # Only a node that responds gets the extra time for a login.
        if settings.credentials is None:
            return
        if settings.credentials:
            call("AUTH", *settings.credentials, extra_s=_LOGIN_DELAY_MAX_S)
        if settings.database:  # A gateway chooses the shard by it.
            call("SELECT", settings.database)
        call("EVALSHA", _UNKNOWN_DIGEST, 1, key[:_KEY_BYTES_MAX], ignore=("NOSCRIPT", "MOVED", "ASK"))


def _read_settings(client: Any) -> _Settings | None:
    """Return how a client connects, or None if a probe cannot connect in the same way."""
    if hasattr(client, "operations"):
        options = client.options
        credentials = _fetch_credentials(options.credential_provider, options.username, options.password)
        return _Settings(client.operations.router.seeds, options.tls, credentials, options.db, options.socket_timeout)
    if hasattr(client, "nodes_manager"):
        seeds = [(node.host, node.port) for node in [*client.nodes_manager.startup_nodes.values()]]
        return _read_redis_py_settings(seeds, client.get_connection_kwargs())
    if hasattr(client, "connection_pool"):
        pool = client.connection_pool
        options = {"host": "localhost", "port": 6379, "connection_class": pool.connection_class}
        options |= pool.connection_kwargs
        # Only a pool that is managed by Sentinel has a `master_address`.
        address = getattr(pool, "master_address", options.get("path") or (options["host"], options["port"]))
        return _read_redis_py_settings([address] if address else [], options)
    return None


def _read_redis_py_settings(seeds: Sequence[Address], options: Mapping[str, Any]) -> _Settings | None:
    import redis.asyncio

    connection_class = options.get("connection_class", redis.SSLConnection if options.get("ssl") else redis.Connection)
    if not connection_class.__module__.startswith("redis."):
        return None
    tls = None
    if issubclass(connection_class, redis.SSLConnection | redis.asyncio.SSLConnection):
        # The defaults depend on the version of redis-py.
        defaults = {name: each.default for name, each in inspect.signature(redis.SSLConnection).parameters.items()}
        given = {name[4:]: value for name, value in {**defaults, **options}.items() if name.startswith("ssl_")}
        supported = {name: given.pop(name) for name in inspect.signature(make_context).parameters if name in given}
        if any(given.values()):  # The password must not travel with fewer checks than the client makes.
            return None
        tls = make_context(**supported)
        tls.load_default_certs()  # redis-py trusts these in addition to `ssl_ca_certs`.
    credentials = _fetch_credentials(*map(options.get, ("credential_provider", "username", "password")))
    return _Settings(seeds, tls, credentials, int(options.get("db") or 0), options.get("socket_timeout"))


def _fetch_credentials(provider: Any, username: str | None, password: str | None) -> Sequence[str] | None:
    if provider is not None:
        try:
            return tuple(provider.get_credentials())
        except Exception:  # It may work only in the event loop.
            return None
    username = username or "default"
    return (username, password or "") if password or username != "default" else ()
