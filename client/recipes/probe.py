"""Find out whether a node is healthy when a request is late or has failed.

A probe has a connection of its own. It bypasses the client's pool and retries, so its timeouts measure the node,
however busy the application is.
"""

import inspect
import socket
import ssl
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from pyredis_cluster.gossip.model.slots import key_slot

from ..core.routing import Deployment
from ..protocol.resp import Argument, encode_command, to_args
from ..transport.tls import FileVersions, make_context, read_file_versions
from .errors import OUTAGES, Failure, UnavailableError, classify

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


class NodeDownError(UnavailableError):
    """A node does not answer, whatever the key. A gateway that has lost one of its shards is not down."""


class _NoReplyForKeyError(ConnectionError):
    """A node answers, but not for this key."""


def find_primary(client: Any, key: bytes) -> Address | None:
    """Return a key's primary according to the client's slot map, or None without one. Does no I/O."""
    if hasattr(client, "operations"):
        shard = client.operations.router.slots.shards[key_slot(key)]
        return shard.primary if shard else None
    if hasattr(client, "nodes_manager"):
        nodes = client.nodes_manager.slots_cache.get(key_slot(key))
        return (nodes[0].host, nodes[0].port) if nodes else None
    return None


def report_unreachable(client: Any, address: Address | None) -> None:
    """Make a bundled client ask the other nodes, before its next request, whether a primary has been replaced."""
    if address and hasattr(client, "operations"):
        client.operations.router.on_unreachable(address, client.operations.clock_ms())


def take_inherited(client: Any, key: bytes) -> bool:
    """Return True once for each primary that a bundled client knows only from before a fork."""
    inherited = client.operations.inherited_primaries.get() if hasattr(client, "operations") else None
    if not inherited or (primary := find_primary(client, key)) not in inherited:
        return False
    inherited.discard(primary)
    return True


def has_fixed_address(client: Any) -> bool:
    """Return whether a client uses neither a cluster nor Sentinel, and so has no new primary to find."""
    if hasattr(client, "operations"):
        return client.operations.router.deployment in (Deployment.STANDALONE, Deployment.RING)
    return hasattr(client, "connection_pool") and not hasattr(client.connection_pool, "master_address")


def has_timeout(client: Any) -> bool:
    """Return False if a client is known to wait forever for a reply."""
    if hasattr(client, "operations") or not hasattr(client, "get_connection_kwargs"):
        return True  # The bundled clients always have `retry_timeout_ms`.
    options = client.get_connection_kwargs()
    return "socket_timeout" not in options or options["socket_timeout"] is not None


def probe(client: Any, key: bytes, timeout_s: float) -> Exception | None:
    """Return the error to raise if a key's node cannot serve it. Without a slot map, any startup node will do."""
    from redis import RedisError

    failure = UnavailableError(f"Redis is unavailable: no reply within {timeout_s} s")
    handled, primary = sys.exception(), find_primary(client, key)
    try:
        settings = _read_settings(client)
    except OSError as error:  # from loading a certificate
        return None if classify(error, handled) is Failure.NO_CONNECTION else error
    if settings is None:
        time.sleep(timeout_s)  # A reply to another request would show that the node is healthy.
        return failure
    for address in [primary] if primary else settings.seeds:
        try:
            _run_unknown_script(address, settings, key, min(timeout_s, settings.socket_timeout_s or timeout_s))
        except (OSError, RedisError) as error:
            kind = classify(error, handled)
            if kind is Failure.LOGIN:
                return error
            if mismatch := _describe_tls_mismatch(address, settings, error, timeout_s):
                return ValueError(mismatch)
            if kind in OUTAGES:
                is_up = kind is Failure.REJECTED or isinstance(error, _NoReplyForKeyError)
                failure = (UnavailableError if is_up else NodeDownError)(f"Redis is unavailable: {error}")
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
        try:
            call("EVALSHA", _UNKNOWN_DIGEST, 1, key[:_KEY_BYTES_MAX], ignore=("NOSCRIPT", "MOVED", "ASK"))
        except OSError as error:
            raise _NoReplyForKeyError(str(error)) from error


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
        given = {name[4:]: value for name, value in options.items() if name.startswith("ssl_")}
        supported = {name: given.pop(name) for name in inspect.signature(make_context).parameters if name in given}
        if any(given.values()):  # The password must not travel with fewer checks than the client makes.
            return None
        paths = map(supported.get, ("ca_certs", "ca_path", "certfile", "keyfile"))
        tls = _load_context(read_file_versions(paths), **supported)
    credentials = _fetch_credentials(*map(options.get, ("credential_provider", "username", "password")))
    return _Settings(seeds, tls, credentials, int(options.get("db") or 0), options.get("socket_timeout"))


@lru_cache(maxsize=16)
def _load_context(_versions: FileVersions, **options: Any) -> ssl.SSLContext:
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
