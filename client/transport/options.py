"""Client options, their defaults, and URL and address parsing."""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

import codecs
import socket
import ssl as tls_module
import string
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from enum import Enum
from ipaddress import ip_address
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypedDict
from urllib.parse import parse_qsl, unquote, urlsplit

from ..protocol.errors import ConnectionLostError, ResponseError
from ..protocol.resp import Argument, encode_commands, to_args
from .socket_stream import DEFAULT_KEEPALIVE, Address, Keepalive, configure_socket
from .tls import is_system_store, make_context
from .unsupported import explain_rejection

if TYPE_CHECKING:
    from redis.asyncio.retry import Retry as AsyncRetry
    from redis.cluster import LoadBalancingStrategy
    from redis.credentials import CredentialProvider
    from redis.retry import Retry

DEFAULT_PORT = 7000
SENTINEL_PORT = 26379
_SSL_PREFIX = "ssl_"
_SCHEMES = {"redis": False, "rediss": True}
_YES, _NO = ("1", "true", "yes", "on"), ("0", "false", "no", "off")
_NOT_IN_URLS = (
    "address_remap",
    "cache_config",
    "credential_provider",
    "retry",
    "sentinels",
    "socket_keepalive_options",
    "tracer_provider",
)
_DEFAULT_IF_NONE = ("db", "health_check_interval", "max_connections", "protocol", "username")


class Handshake(NamedTuple):
    """Encoded commands that open a connection. With `needs_primary`, the last one is HELLO.

    With `is_urgent`, the connection carries only commands that need nothing but the login.
    """

    payload: bytes
    replies: int
    needs_primary: bool = False
    is_urgent: bool = False

    def check(self, replies: list[Any]) -> None:
        """Raise a ClientError if the connection is unusable. A standalone server may reject READONLY."""
        for reply in replies:
            if isinstance(reply, ResponseError) and not (
                reply.is_cluster_disabled or (self.is_urgent and reply.is_busy)
            ):
                raise reply
        if self.needs_primary:
            words = replies[-1].values() if isinstance(replies[-1], dict) else replies[-1]
            if "master" not in words and b"master" not in words:
                raise ConnectionLostError("the server that Sentinel has named is not a primary")


class CacheSettings(Protocol):
    """The part of redis-py's `CacheConfig` that the client uses."""

    def get_max_size(self) -> int:
        """Return the maximum number of cached replies."""

    def is_allowed_to_cache(self, command: str) -> bool:
        """Return whether a command's replies may be cached."""


class ReadFrom(Enum):
    """Which nodes serve read-only commands.

    Replication is asynchronous, so a read from a replica can miss a write that was just acknowledged.

    Attributes:
        PRIMARY: Only the primary.
        REPLICA: A replica if one is reachable, otherwise the primary.
        ANY: The primary or a replica, at random.
    """

    PRIMARY = "primary"
    REPLICA = "replica"
    ANY = "any"


# For each of redis-py's load balancing strategies: the nodes that serve reads, and whether they take turns.
_STRATEGIES = {
    "round_robin": (ReadFrom.ANY, True),
    "round_robin_replicas": (ReadFrom.REPLICA, True),
    "random": (ReadFrom.ANY, False),
    "random_replica": (ReadFrom.REPLICA, False),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """The keyword arguments of the clients.

    Options that redis-py also has use its names and units. A blocking command's own timeout is added to
    `socket_timeout` and `retry_timeout_ms`.

    Attributes:
        username: The ACL user.
        password: The user's password.
        credential_provider: A `redis.CredentialProvider` to use instead of `username` and `password`. It is asked for
            each new connection, and its exceptions reach the caller. Streaming providers are rejected.
        db: The database of a standalone server or a gateway. With a cluster, it must be 0.
        sentinels: Sentinels to ask for the primary and its replicas, each as `"host:port"` or `(host, port)`. They
            replace `host`, `port` and `startup_nodes`, and are reached with the same TLS options as the servers.
        service_name: The name under which the Sentinels monitor the primary.
        sentinel_username: The ACL user on the Sentinels.
        sentinel_password: That user's password.
        client_name: A name for each connection (CLIENT SETNAME).
        protocol: The RESP version, 2 or 3.
        decode_responses: Whether to return `str` instead of `bytes`.
        encoding: The encoding of `str` arguments and of decoded replies. It must leave ASCII unchanged.
        encoding_errors: The codec's error handler. The default preserves bytes that are invalid in the encoding.
        read_from: Which nodes serve reads: a `ReadFrom`, or "primary", "replica" or "any".
        read_from_replicas: redis-py's name for the "round_robin" strategy.
        load_balancing_strategy: A `redis.cluster.LoadBalancingStrategy` or its value, to use instead of `read_from`.
        availability_zone: The client's zone. Among the nodes that may serve a read, those with this
            `availability-zone` are preferred. It requires reading from replicas.
        retry: A `redis.retry.Retry` that sets the number of retries and the backoff after connection errors, timeouts
            and rejections such as CLUSTERDOWN. `attempts_max` and the backoff options then apply only to redirects and
            TRYAGAIN. It never causes a write that may have run to be resent, and `retry_timeout_ms` still applies.
        retry_writes: Whether to resend a write whose reply was lost, so that an INCR may count twice. If false, the
            call raises an `UnansweredError` whose `maybe_applied` is true.
        socket_connect_timeout: Seconds allowed for opening a connection, or None for no limit.
        socket_timeout: Seconds that a request may wait without sending or receiving a byte, or None for no limit.
        socket_keepalive: Whether to enable TCP keepalive.
        socket_keepalive_options: TCP socket options such as `{socket.TCP_KEEPIDLE: 60}`. By default, a connection is
            probed after 30 idle seconds, then every 10 seconds, and is closed after 3 unanswered probes.
        health_check_interval: Seconds that a connection may be idle before it must answer a PING to be used again, or
            0 for no checks. A connection that fails the check is replaced.
        retry_timeout_ms: Milliseconds after which a call starts no further attempt.
        attempts_max: The most attempts per call, not counting immediate redirects.
        backoff_base_ms: Milliseconds before the first delayed retry. The delay doubles each time, and jitter shortens
            it by up to half.
        backoff_max_ms: The longest delay between retries, in milliseconds.
        refresh_interval_ms: The minimum milliseconds between refreshes of a stale slot map. It is shorter during a
            failover.
        auto_pipelining: Whether the concurrent calls of an async client share a connection to each node. If false, each
            call takes a connection from the pool, as the calls of a blocking client always do.
        max_connections: The most pooled connections per node. Shared connections and subscribers do not count.
        pool_wait_ms: Milliseconds to wait for a free connection before raising `redis.exceptions.MaxConnectionsError`.
        address_remap: A function that translates each `(host, port)` that the cluster announces, for clients behind
            NAT.
        cache_config: A `redis.cache.CacheConfig` that turns on client-side caching of single-key reads.
        tracer_provider: An OpenTelemetry `TracerProvider` that gets a span for each command and pipeline.
        ssl: Whether to use TLS. The `ssl_*` options require it.
        ssl_ca_certs: A file of trusted CA certificates. Without any `ssl_ca_*` option, the system's are trusted.
        ssl_ca_path: A directory of trusted CA certificates.
        ssl_ca_data: Trusted CA certificates, as a PEM string or DER bytes.
        ssl_certfile: The client's certificate file.
        ssl_keyfile: The client's private key file.
        ssl_password: The password of the private key.
        ssl_cert_reqs: Whether the server's certificate is verified: "required", "optional", or "none" or None.
        ssl_check_hostname: Whether the server's certificate must match its host. With the system's CAs it always must.
        ssl_min_version: The minimum TLS version.
        ssl_ciphers: The allowed ciphers, in OpenSSL's format.
    """

    username: str = "default"
    password: str | None = field(default=None, repr=False)
    credential_provider: CredentialProvider | None = field(default=None, repr=False)
    db: int = 0
    sentinels: Sequence[str | Address] = ()
    service_name: str = ""
    sentinel_username: str = "default"
    sentinel_password: str | None = field(default=None, repr=False)
    client_name: str | None = None
    protocol: int = 2
    decode_responses: bool = False
    encoding: str = "utf-8"
    encoding_errors: str = "surrogateescape"
    read_from: ReadFrom | str = ReadFrom.PRIMARY
    read_from_replicas: bool = False
    load_balancing_strategy: LoadBalancingStrategy | str | None = None
    availability_zone: str | None = None
    retry: Retry | AsyncRetry | None = None
    retry_writes: bool = False
    socket_connect_timeout: float | None = 1.0
    socket_timeout: float | None = 3.0
    socket_keepalive: bool = True
    socket_keepalive_options: Keepalive | None = None
    health_check_interval: float = 0.0
    retry_timeout_ms: float = 10_000.0
    attempts_max: int = 64
    backoff_base_ms: float = 8.0
    backoff_max_ms: float = 250.0
    refresh_interval_ms: float = 100.0
    auto_pipelining: bool = True
    max_connections: int = 64
    pool_wait_ms: float = 3000.0
    address_remap: Callable[[Address], Address] | None = None
    cache_config: CacheSettings | None = None
    tracer_provider: Any = None
    ssl: bool = False
    ssl_ca_certs: str | None = None
    ssl_ca_path: str | None = None
    ssl_ca_data: str | bytes | None = None
    ssl_certfile: str | None = None
    ssl_keyfile: str | None = None
    ssl_password: str | None = field(default=None, repr=False)
    ssl_cert_reqs: str | tls_module.VerifyMode | None = "required"
    ssl_check_hostname: bool = True
    ssl_min_version: tls_module.TLSVersion | None = None
    ssl_ciphers: str | None = None
    tls: tls_module.SSLContext | None = field(init=False, repr=False, compare=False, default=None)
    """The context built from the `ssl_*` options, or None without `ssl`."""
    connect_timeout_ms: float = field(init=False, repr=False, compare=False, default=inf)
    request_timeout_ms: float = field(init=False, repr=False, compare=False, default=inf)
    is_round_robin: bool = field(init=False, repr=False, compare=False, default=False)
    sentinel_addresses: tuple[Address, ...] = field(init=False, repr=False, compare=False, default=())

    @classmethod
    def from_keywords(cls, keywords: Mapping[str, Any]) -> ClientOptions:
        """Create the options from a client's keyword arguments. For internal use.

        Raises:
            TypeError: If an option is unknown or not supported.
            ValueError: If a value is invalid, or two options contradict each other.
        """
        known = _defaults()
        for name in keywords:
            if name not in known:
                raise TypeError(explain_rejection(name))
        given = {name: value for name, value in keywords.items() if value is not None or name not in _DEFAULT_IF_NONE}
        return cls(**given)

    def __post_init__(self) -> None:
        self._resolve_reads()
        self._resolve_sentinels()
        self._check_credential_provider()
        self._check_keepalive()
        self._check_encoding()
        if self.health_check_interval < 0:
            raise ValueError(f"health_check_interval must be 0 or more seconds, not {self.health_check_interval}")
        if self.protocol not in (2, 3):
            raise ValueError("protocol must be 2 or 3")
        if self.attempts_max < 1 or self.max_connections < 1:
            raise ValueError("attempts_max and max_connections must be at least 1")
        for name, limit_s in (("connect", self.socket_connect_timeout), ("request", self.socket_timeout)):
            object.__setattr__(self, f"{name}_timeout_ms", inf if limit_s is None else limit_s * 1000)
        given = {
            option.name: getattr(self, option.name) for option in fields(self) if option.name.startswith(_SSL_PREFIX)
        }
        if self.ssl:
            paths = self.ssl_ca_certs, self.ssl_ca_path
            if not (any(paths) or self.ssl_ca_data) or is_system_store(*paths):
                given["ssl_check_hostname"] = True
            context = make_context(**{name.removeprefix(_SSL_PREFIX): value for name, value in given.items()})
            object.__setattr__(self, "tls", context)
        elif unused := [name for name, value in given.items() if value and value != _defaults()[name]]:
            raise ValueError(f"{unused[0]} has no effect without TLS: pass ssl=True or use a rediss:// URL")

    def _resolve_reads(self) -> None:
        read_from = ReadFrom(self.read_from)
        strategy = self.load_balancing_strategy or ("round_robin" if self.read_from_replicas else None)
        if strategy is not None:
            name = strategy if isinstance(strategy, str) else strategy.value
            if name not in _STRATEGIES:
                raise ValueError(f"load_balancing_strategy must be one of {', '.join(_STRATEGIES)}, not {name!r}")
            if read_from not in (ReadFrom.PRIMARY, _STRATEGIES[name][0]):
                raise ValueError("read_from contradicts read_from_replicas or load_balancing_strategy: pass only one")
            read_from, is_round_robin = _STRATEGIES[name]
            object.__setattr__(self, "is_round_robin", is_round_robin)
        if self.availability_zone and read_from is ReadFrom.PRIMARY:
            raise ValueError(
                'availability_zone has no effect on reads from primaries: pass read_from="replica" or "any"'
            )
        object.__setattr__(self, "read_from", read_from)

    def _resolve_sentinels(self) -> None:
        if isinstance(self.sentinels, str):
            raise TypeError("sentinels must be a list of addresses, not one string")
        has_login = self.sentinel_password is not None or self.sentinel_username != "default"
        if (self.sentinels or self.service_name or has_login) and not (self.sentinels and self.service_name):
            raise ValueError("to connect through Sentinel, pass both sentinels and service_name")
        addresses = (parse_address(at, SENTINEL_PORT) if isinstance(at, str) else tuple(at) for at in self.sentinels)
        object.__setattr__(self, "sentinel_addresses", tuple(addresses))

    def _check_credential_provider(self) -> None:
        if self.credential_provider is not None and (self.username != "default" or self.password is not None):
            raise ValueError("pass either credential_provider, or username and password")
        if hasattr(self.credential_provider, "on_next"):
            raise ValueError(
                "a streaming credential_provider is not supported, because open connections do not log in again: "
                "use a plain CredentialProvider that returns the current token"
            )

    def _check_encoding(self) -> None:
        try:
            encoded = string.printable.encode(self.encoding, "replace")
            codecs.lookup_error(self.encoding_errors)
        except (LookupError, UnicodeError) as error:
            raise ValueError(f"invalid encoding or encoding_errors: {error}") from None
        # Keywords such as EX are `str` arguments like any other, so the client cannot exempt them.
        if encoded != string.printable.encode():
            raise ValueError(
                f"encoding {self.encoding!r} changes ASCII text, so the server would not understand commands: "
                "use an encoding such as 'utf-8', and pass values in other encodings as bytes"
            )

    def _check_keepalive(self) -> None:
        if not self.socket_keepalive_options:
            return
        if not self.socket_keepalive:
            raise ValueError("socket_keepalive_options has no effect without socket_keepalive=True")
        with socket.socket() as sock:
            try:
                configure_socket(sock, self.socket_keepalive_options)
            except (OSError, TypeError) as error:
                raise ValueError(f"invalid socket_keepalive_options {self.socket_keepalive_options}: {error}") from None

    @property
    def keepalive(self) -> Keepalive | None:
        """The keepalive settings of new sockets, or None if keepalive is off. For internal use."""
        if not self.socket_keepalive:
            return None
        return DEFAULT_KEEPALIVE if self.socket_keepalive_options is None else self.socket_keepalive_options

    @property
    def has_default_encoding(self) -> bool:
        """Whether text is UTF-8 with invalid bytes escaped. For internal use."""
        return codecs.lookup(self.encoding).name == "utf-8" and self.encoding_errors == "surrogateescape"

    @property
    def decodes_on_connection(self) -> bool:
        """Whether connections decode replies as they parse them. For internal use."""
        return self.decode_responses and self.has_default_encoding

    def encode_all(self, args: Iterable[Argument]) -> list[bytes]:
        """Convert arguments to bytes in the client's encoding. For internal use."""
        return to_args(arg.encode(self.encoding, self.encoding_errors) if isinstance(arg, str) else arg for arg in args)

    def handshake(self, address: Address, credentials: Sequence[str] | None = None) -> Handshake:
        """Return the commands that a new connection sends first. For internal use.

        `credentials` come from the `credential_provider`: a password, or a username and a password.

        The handshake is never empty. The kernel accepts connections for a dying process until its listener closes, and
        a write sent on such a connection would have an unknown outcome.
        """
        if address in self.sentinel_addresses:
            user, password = self.sentinel_username, self.sentinel_password
            return self._encode_handshake(
                handshake_commands(username=user, password=password, resp=2, client_name=None)
            )
        commands = handshake_commands(
            username=self.username, password=self.password, resp=self.protocol, client_name=self.client_name
        )
        if credentials is not None:
            commands.insert(0, ("AUTH", *credentials))
        if self.db:
            commands.append(("SELECT", self.db))
        if self.read_from is not ReadFrom.PRIMARY:
            commands.append(("READONLY",))
        elif self.sentinels:  # A demoted primary would serve stale reads. Unlike ROLE, HELLO needs no permission.
            return self._encode_handshake([*commands, ("HELLO", self.protocol)], needs_primary=True)
        return self._encode_handshake(commands)

    def _encode_handshake(self, commands: list[tuple[Argument, ...]], *, needs_primary: bool = False) -> Handshake:
        commands = commands or [("CLIENT", "ID")]
        return Handshake(encode_commands(map(self.encode_all, commands)), len(commands), needs_primary)


def _defaults() -> dict[str, Any]:
    return {option.name: option.default for option in fields(ClientOptions) if option.init}


class ClientSettings(TypedDict, total=False):
    """The fields of `ClientOptions`, for type checking `**options`."""

    username: str | None
    password: str | None
    credential_provider: CredentialProvider | None
    db: int
    sentinels: Sequence[str | Address]
    service_name: str
    sentinel_username: str
    sentinel_password: str | None
    client_name: str | None
    protocol: int | None
    decode_responses: bool
    encoding: str
    encoding_errors: str
    read_from: ReadFrom | str
    read_from_replicas: bool
    load_balancing_strategy: LoadBalancingStrategy | str | None
    availability_zone: str | None
    retry: Retry | AsyncRetry | None
    retry_writes: bool
    socket_connect_timeout: float | None
    socket_timeout: float | None
    socket_keepalive: bool
    socket_keepalive_options: Keepalive | None
    health_check_interval: float
    retry_timeout_ms: float
    attempts_max: int
    backoff_base_ms: float
    backoff_max_ms: float
    refresh_interval_ms: float
    auto_pipelining: bool
    max_connections: int | None
    pool_wait_ms: float
    address_remap: Callable[[Address], Address] | None
    cache_config: CacheSettings | None
    tracer_provider: Any
    ssl: bool
    ssl_ca_certs: str | None
    ssl_ca_path: str | None
    ssl_ca_data: str | bytes | None
    ssl_certfile: str | None
    ssl_keyfile: str | None
    ssl_password: str | None
    ssl_cert_reqs: str | tls_module.VerifyMode | None
    ssl_check_hostname: bool
    ssl_min_version: tls_module.TLSVersion | None
    ssl_ciphers: str | None


def handshake_commands(
    *, username: str, password: str | None, resp: int, client_name: str | None
) -> list[tuple[Argument, ...]]:
    """Return the commands that authenticate a new connection and set its protocol and name."""
    commands: list[tuple[Argument, ...]] = []
    if username != "default":
        commands.append(("AUTH", username, password or ""))
    elif password is not None:
        commands.append(("AUTH", password))  # the only form that Redis 5 and older accept
    if resp == 3:
        commands.append(("HELLO", 3))
    if client_name is not None:
        commands.append(("CLIENT", "SETNAME", client_name))
    return commands


def parse_address(text: str, default_port: int = DEFAULT_PORT) -> Address:
    """Parse `host:port`, `[::1]:7000` or a bare host, or raise ValueError."""
    host, separator, port = text.rpartition(":")
    if not separator or "]" in port:
        host, port = text, str(default_port)
    elif ":" in host and not host.startswith("["):
        raise ValueError(f"an IPv6 address needs brackets before a port: {text!r}")
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f"invalid address {text!r}: expected HOST:PORT")
    return host, int(port)


def parse_url(url: str, default_port: int = DEFAULT_PORT) -> tuple[Address, dict[str, Any]]:
    """Parse a `redis://` or `rediss://` URL into an address and client options, or raise ValueError."""
    parts = urlsplit(url)
    if parts.scheme not in _SCHEMES:
        raise ValueError(f"invalid URL scheme {parts.scheme!r}: expected redis:// or rediss://")
    options: dict[str, Any] = {"ssl": True} if _SCHEMES[parts.scheme] else {}
    if database := parts.path.strip("/"):
        options["db"] = _option_value("db", database, 0)
    for name, text in (("username", parts.username), ("password", parts.password)):
        if text:
            options[name] = unquote(text)
    defaults = _defaults()
    for name, text in parse_qsl(parts.query):
        if name not in defaults:
            raise ValueError(explain_rejection(name))
        if name in _NOT_IN_URLS:
            raise ValueError(f"{name} cannot be set in a URL: pass it as a keyword argument")
        options[name] = _option_value(name, text, defaults[name])
    return (parts.hostname or "127.0.0.1", parts.port or default_port), options


def _option_value(name: str, text: str, default: object) -> Any:
    """Convert a query value to the type of the option's default."""
    if isinstance(default, bool):
        if text.lower() not in _YES + _NO:
            raise ValueError(f"{name} must be yes or no, not {text!r}")
        return text.lower() in _YES
    try:
        if name == "ssl_min_version":
            return tls_module.TLSVersion(int(text))
        return type(default)(text) if isinstance(default, int | float) else text
    except ValueError:
        raise ValueError(f"invalid {name} in the URL: expected a number, not {text!r}") from None


def is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


class HasAddress(Protocol):
    """A node object such as `redis.cluster.ClusterNode`."""

    host: str
    port: int


def seed_addresses(host: str, port: int, startup_nodes: Iterable[str | Address | HasAddress]) -> list[Address]:
    """Return the addresses of `startup_nodes`, or `host` and `port` if there are none."""
    return [_seed_address(node) for node in startup_nodes] or [(host, port)]


def _seed_address(node: str | Address | HasAddress) -> Address:
    if isinstance(node, str):
        return parse_address(node)
    return node if isinstance(node, tuple) else (node.host, int(node.port))
