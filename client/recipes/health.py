"""Find out whether a node is healthy, from the replies to requests and from probes.

A probe has a thread and a connection of its own. It bypasses the client's pool and retries, so its timeouts measure the
node, however busy the application is.
"""

from __future__ import annotations

import inspect
import math
import os
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from copy import copy
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from pyredis_cluster.gossip.model.slots import key_slot

from ..core.routing import Deployment
from ..protocol.resp import Argument, encode_command, to_args
from ..transport.tls import make_context
from .errors import OUTAGES, Failure, classify
from .threads import Future, start_thread

Address = tuple[str, int] | str
"""A host and port, or the path of a Unix socket."""

_LOGIN_DELAY_MAX_S = 2.5
"""A node delays each login by up to 2 seconds after repeated failures."""

_PLAINTEXT_WAIT = 0.25
"""The share of the timeout that a node gets to answer in plaintext. A frozen node's outage is declared after that."""

_UNKNOWN_DIGEST = "0" * 40
_TLS_ALERT = "\x15"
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
        self._operations = getattr(client, "operations", None)
        self._address = address
        self._timeout_s = timeout_s
        self._probe: Future | None = None
        self._probe_started_s = -math.inf
        self._probe_waited_s = 0.0
        self._last_result: tuple[float, Exception | None] = -math.inf, None
        """When the last finished probe started, and its error."""

    @property
    def is_inherited(self) -> bool:
        """Whether a bundled client knows the node from its parent process, and no probe has ended since the fork."""
        if self._operations is None or self._operations.router.topology is not Deployment.CLUSTER:
            return False
        return self._address in self._operations.inherited_primaries.get()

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
            if self._address and (operations := self._operations):
                if self.failure:
                    # Its requests may be cancelled, with their event loop, before it finds that out for itself.
                    operations.router.on_unreachable(self._address, operations.clock_ms())
                operations.inherited_primaries.get().discard(self._address)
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
            if mismatch := _describe_tls_mismatch(address, settings, error, timeout_s):
                return ValueError(mismatch)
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
            if not reply or reply.startswith(_TLS_ALERT):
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


def _describe_tls_mismatch(address: Address, settings: _Settings, error: Exception, timeout_s: float) -> str | None:
    """Return an error message if a probe has failed because only one side uses TLS."""
    if isinstance(address, str):
        return None
    host, port = address
    if settings.tls is None:
        if isinstance(error, ConnectionResetError | BrokenPipeError) and _accepts_tls(host, port, timeout_s):
            return f"{host}:{port} requires TLS: use a rediss:// URL or ssl=True"
    elif isinstance(error, OSError) and _accepts_plaintext(host, port, _PLAINTEXT_WAIT * timeout_s):
        return f"{host}:{port} does not use TLS: use a redis:// URL or the server's tls-port"
    return None


def _accepts_tls(host: str, port: int, timeout_s: float) -> bool:
    try:
        with socket.create_connection((host, port), timeout_s) as sock:
            make_context(cert_reqs="none").wrap_socket(sock, server_hostname=host).close()
    except OSError as error:
        return isinstance(error, ssl.SSLError) and "ALERT" in str(error)
    return True


def _accepts_plaintext(host: str, port: int, timeout_s: float) -> bool:
    try:
        with socket.create_connection((host, port), timeout_s) as sock:
            sock.sendall(encode_command([b"PING"]))
            return sock.recv(_LINE_BYTES_MAX).startswith((b"+PONG", b"-NOAUTH", b"-NOPERM"))
    except OSError:
        return False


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
        paths = filter(None, map(supported.get, ("ca_certs", "ca_path", "certfile", "keyfile")))
        tls = _load_context(*(os.stat(path).st_ctime_ns for path in paths), **supported)
    credentials = _fetch_credentials(*map(options.get, ("credential_provider", "username", "password")))
    return _Settings(seeds, tls, credentials, int(options.get("db") or 0), options.get("socket_timeout"))


@lru_cache(maxsize=16)
def _load_context(*_file_versions: int, **options: Any) -> ssl.SSLContext:
    """Return the TLS context of a redis-py client. It is slow to load, so it is kept until one of its files changes."""
    context = make_context(**options)
    context.load_default_certs()  # redis-py trusts these in addition to `ssl_ca_certs`.
    return context


def _fetch_credentials(provider: Any, username: str | None, password: str | None) -> Sequence[str] | None:
    if provider is not None:
        try:
            return tuple(provider.get_credentials())
        except Exception:  # It may work only in the event loop.
            return None
    username = username or "default"
    return (username, password or "") if password or username != "default" else ()
