"""What can be set on a client, with its defaults: its limits and time-outs have their names here."""

from __future__ import annotations

import ssl as tls_module
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, fields
from enum import Enum
from math import inf
from typing import Any, NamedTuple, Protocol, TypedDict
from urllib.parse import parse_qsl, unquote, urlsplit

from ..protocol.resp import Argument, encode_commands, to_args
from .socket_stream import Address
from .tls import make_context

DEFAULT_PORT = 7000
_SSL_PREFIX = "ssl_"
_SCHEMES = {"redis": False, "rediss": True}
_YES, _NO = ("1", "true", "yes", "on"), ("0", "false", "no", "off")


class Handshake(NamedTuple):
    """Encoded commands that open a connection. Only the first `required` of the `replies` must be successful."""

    payload: bytes
    replies: int
    required: int


class CacheSettings(Protocol):
    """redis-py's `CacheConfig`."""

    def get_max_size(self) -> int:
        """get_max_size() -> how many replies may be kept."""

    def is_allowed_to_cache(self, command: str) -> bool:
        """is_allowed_to_cache("GET") -> whether its replies may be."""


class ReadFrom(Enum):
    """Which nodes may serve commands that only read.

    Replicas answer with what has reached them: a read may not see a write that was just acknowledged.
    """

    PRIMARY = "primary"
    REPLICA = "replica"  # a replica if one answers, else the primary
    ANY = "any"  # the primary and its replicas by turns at random


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """The keyword arguments of the clients.

    What redis-py has, too, is named and measured as there: `socket_timeout` bounds one request to one node, and
    `socket_connect_timeout` the way to it, both in seconds; `max_connections` is for each node. `address_remap`
    translates the addresses that the cluster announces, for clients behind NAT.

    `retry_timeout_ms` bounds one operation from its start, over all retries. A blocking command may take its own
    timeout on top of both. With `retry_writes`, a write whose connection died after it was sent is sent again, so that
    an INCR may count twice; without it (the default) it raises an UnansweredError with `maybe_applied=True`.
    `read_from` is "primary", "replica" or "any". With redis-py's `CacheConfig` as `cache_config`, replies to reads are
    kept until their node says that the key has changed.
    """

    username: str = "default"
    password: str | None = None
    client_name: str | None = None
    protocol: int = 2
    decode_responses: bool = False
    read_from: ReadFrom | str = ReadFrom.PRIMARY
    retry_writes: bool = False
    socket_connect_timeout: float | None = 1.0
    socket_timeout: float | None = 3.0
    retry_timeout_ms: float = 10_000.0
    attempts_max: int = 64
    backoff_base_ms: float = 8.0
    backoff_max_ms: float = 250.0
    refresh_interval_ms: float = 100.0
    max_connections: int = 64
    pool_wait_ms: float = 3000.0
    address_remap: Callable[[Address], Address] | None = None
    cache_config: CacheSettings | None = None
    ssl: bool = False
    ssl_ca_certs: str | None = None
    ssl_ca_path: str | None = None
    ssl_ca_data: str | bytes | None = None
    ssl_certfile: str | None = None
    ssl_keyfile: str | None = None
    ssl_password: str | None = None
    ssl_cert_reqs: str | tls_module.VerifyMode = "required"
    ssl_check_hostname: bool = True
    ssl_min_version: tls_module.TLSVersion | None = None
    ssl_ciphers: str | None = None
    tls: tls_module.SSLContext | None = field(init=False, repr=False, compare=False, default=None)
    """The context that they describe; None without `ssl`."""
    connect_timeout_ms: float = field(init=False, repr=False, compare=False, default=inf)
    request_timeout_ms: float = field(init=False, repr=False, compare=False, default=inf)

    def __post_init__(self) -> None:
        object.__setattr__(self, "read_from", ReadFrom(self.read_from))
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
            context = make_context(**{name.removeprefix(_SSL_PREFIX): value for name, value in given.items()})
            object.__setattr__(self, "tls", context)

    def handshake(self) -> Handshake:
        """Return the commands that a new connection sends first.

        There is always something to answer. The kernel takes connections to a dying process until its listener is
        closed, which it is after the connections; a write sent into one of them would be of unknown fate.
        """
        commands = handshake_commands(
            username=self.username, password=self.password, resp=self.protocol, client_name=self.client_name
        )
        if self.read_from is not ReadFrom.PRIMARY:
            commands.append(("READONLY",))
        commands = commands or [("CLIENT", "ID")]
        required = len(commands)
        if self.read_from is ReadFrom.PRIMARY:
            # In a cluster that emulates Sentinel, replicas redirect only clients that have sent a cluster command.
            # An error is harmless: the server is standalone, or the ACL denies it and the attempt still counts.
            commands.append(("READWRITE",))
        return Handshake(encode_commands(map(to_args, commands)), len(commands), required)


class ClientSettings(TypedDict, total=False):
    """The same for type checkers, which can't derive it."""

    username: str
    password: str | None
    client_name: str | None
    protocol: int
    decode_responses: bool
    read_from: ReadFrom | str
    retry_writes: bool
    socket_connect_timeout: float | None
    socket_timeout: float | None
    retry_timeout_ms: float
    attempts_max: int
    backoff_base_ms: float
    backoff_max_ms: float
    refresh_interval_ms: float
    max_connections: int
    pool_wait_ms: float
    address_remap: Callable[[Address], Address] | None
    cache_config: CacheSettings | None
    ssl: bool
    ssl_ca_certs: str | None
    ssl_ca_path: str | None
    ssl_ca_data: str | bytes | None
    ssl_certfile: str | None
    ssl_keyfile: str | None
    ssl_password: str | None
    ssl_cert_reqs: str | tls_module.VerifyMode
    ssl_check_hostname: bool
    ssl_min_version: tls_module.TLSVersion | None
    ssl_ciphers: str | None


def handshake_commands(
    *, username: str, password: str | None, resp: int, client_name: str | None
) -> list[tuple[Argument, ...]]:
    """handshake_commands(...) -> the commands that bring a new connection into the wanted state."""
    commands: list[tuple[Argument, ...]] = []
    if username != "default":
        commands.append(("AUTH", username, password or ""))
    elif password is not None:
        commands.append(("AUTH", password))  # all that servers without users know
    if resp == 3:
        commands.append(("HELLO", 3))
    if client_name is not None:
        commands.append(("CLIENT", "SETNAME", client_name))
    return commands


def parse_address(text: str) -> Address:
    """parse_address("host:port") -> (host, port); `[::1]:7000` and a bare host (port 7000) are fine too.

    Raises ValueError.
    """
    host, separator, port = text.rpartition(":")
    if not separator or "]" in port:
        host, port = text, str(DEFAULT_PORT)
    elif ":" in host and not host.startswith("["):
        raise ValueError(f"an IPv6 address needs brackets before a port: {text!r}")
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f"not a HOST:PORT: {text!r}")
    return host, int(port)


def parse_url(url: str) -> tuple[Address, dict[str, Any]]:
    """parse_url("rediss://user:password@host:port?ssl_ca_certs=ca.crt") -> (address, options of a client).

    Raises ValueError.
    """
    parts = urlsplit(url)
    if parts.scheme not in _SCHEMES:
        raise ValueError(f"a URL begins with redis:// or rediss://: {url!r}")
    if parts.path.strip("/") not in ("", "0"):
        raise ValueError("a cluster has database 0 only")
    options: dict[str, Any] = {"ssl": True} if _SCHEMES[parts.scheme] else {}
    for name, text in (("username", parts.username), ("password", parts.password)):
        if text:
            options[name] = unquote(text)
    defaults = {option.name: option.default for option in fields(ClientOptions) if option.init}
    for name, text in parse_qsl(parts.query):
        if name not in defaults:
            raise ValueError(f"no such option: {name!r}")
        options[name] = _option_value(name, text, defaults[name])
    return (parts.hostname or "127.0.0.1", parts.port or DEFAULT_PORT), options


def _option_value(name: str, text: str, default: object) -> Any:
    """The text as the type that the option's default has."""
    if isinstance(default, bool):
        if text.lower() not in _YES + _NO:
            raise ValueError(f"{name} is yes or no, not {text!r}")
        return text.lower() in _YES
    return type(default)(text) if isinstance(default, int | float) else text


class HasAddress(Protocol):
    """A node as redis-py names it (`redis.cluster.ClusterNode`)."""

    host: str
    port: int


def seed_addresses(host: str, port: int, startup_nodes: Iterable[str | Address | HasAddress]) -> list[Address]:
    """seed_addresses(host, port, startup_nodes) -> the nodes to ask first."""
    return [_seed_address(node) for node in startup_nodes] or [(host, port)]


def _seed_address(node: str | Address | HasAddress) -> Address:
    if isinstance(node, str):
        return parse_address(node)
    return node if isinstance(node, tuple) else (node.host, int(node.port))
