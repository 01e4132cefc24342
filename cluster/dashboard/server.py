"""Serve the dashboard with Hypercorn."""

import ipaddress
import logging
import signal
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, cast

import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from pyredis_cluster.client.transport.tls import ReloadingContext
from pyredis_cluster.node.networking.fairness import FairSet, owner_of_address
from starlette.types import ASGIApp

from ..admin.plan import Address
from ..errors import OperatorError
from ..local.ports import reachable_host
from ..local.target import Target
from .app import Dashboard
from .monitor import Monitor

CONNECTIONS_MAX = 128
ACCEPT_RETRY_S = 0.1
READ_TIMEOUT_S = 90
"""How long a browser's connection may be silent. It exceeds the time that a response can take."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The options of `pyredis-cluster dashboard`."""

    bind: str
    port: int
    hosts: tuple[str, ...]
    read_only: bool
    acl_login: bool
    https_cert: str | None
    https_key: str | None


def run_dashboard(target: Target, settings: Settings, on_ready: Callable[[str], None]) -> None:
    """Serve until SIGINT or SIGTERM, and call `on_ready` with the URL to open.

    Raises:
        OperatorError: If no node is reachable, the port is in use, or the settings are invalid or unsafe.
    """
    config = Config()
    config.certfile, config.keyfile = settings.https_cert, settings.https_key or settings.https_cert
    config.loglevel, config.include_server_header, config.alpn_protocols = "WARNING", False, ["http/1.1"]
    config.read_timeout = READ_TIMEOUT_S
    config.h2_max_concurrent_streams = 0  # HTTP/2 needs no ALPN, and would multiply the requests per connection.
    try:
        config.create_ssl_context()
    except OSError as error:
        raise OperatorError(f"cannot load --https-cert and --https-key: {error}") from error
    with _listen(settings) as listener:
        with target.read(allow_standalone=True) as topology:
            monitor = Monitor(topology, target.access)
        trio.run(_serve, target, settings, monitor, config, listener, on_ready)


def _listen(settings: Settings) -> socket.socket:
    try:
        ip = ipaddress.ip_address(settings.bind)
    except ValueError:
        raise OperatorError(f"--bind needs an IP address, not '{settings.bind}'") from None
    if not ip.is_loopback and settings.https_cert is None:
        raise OperatorError(f"--bind {ip} would expose passwords and data. Add --https-cert, or use an SSH tunnel.")
    try:
        return socket.create_server(
            (str(ip), settings.port), family=socket.AF_INET6 if ip.version == 6 else socket.AF_INET
        )
    except OSError as error:
        raise OperatorError(
            f"cannot listen on port {settings.port}: {error.strerror}. Choose another with --port."
        ) from error


async def _serve(
    target: Target,
    settings: Settings,
    monitor: Monitor,
    config: Config,
    listener: socket.socket,
    on_ready: Callable[[str], None],
) -> None:
    address = Address(reachable_host(settings.bind), listener.getsockname()[1])
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            dashboard = Dashboard(target, monitor, nursery, read_only=settings.read_only, acl_login=settings.acl_login)
            app = dashboard.make_app(["localhost", str(address).rpartition(":")[0], *settings.hosts])
            nursery.start_soon(monitor.run)
            nursery.start_soon(_serve_http, app, config, listener)
            # A browser does not send the fragment, so the token appears in no log and no Referer.
            fragment = f"#token={dashboard.token}" if dashboard.token else ""
            on_ready(f"{'https' if config.ssl_enabled else 'http'}://{address}/{fragment}")
            await anext(signals)
            nursery.cancel_scope.cancel()


async def _serve_http(app: ASGIApp, config: Config, listener: socket.socket) -> None:
    """Accept connections for Hypercorn, whose own `serve` cannot limit them."""
    certificate = ReloadingContext(config.create_ssl_context, config.certfile, config.keyfile)
    # Hypercorn takes some malformed requests for bugs of its own, so a stranger could fill the log with tracebacks.
    logging.getLogger("hypercorn.error").addFilter(lambda record: "within Hypercorn" not in str(record.msg))
    context, wrapped = WorkerContext(None), ASGIWrapper(cast("Any", app))

    async def handle(stream: Any) -> None:
        if (tls := certificate.get()) is not None:
            stream = trio.SSLStream(stream, tls, server_side=True, https_compatible=True)
        with suppress(Exception):  # One connection's failure must not stop the server.
            await TCPServer(wrapped, config, context, {}, stream).run()

    await _serve_fairly(trio.socket.from_stdlib_socket(listener), handle)


async def _serve_fairly(
    listener: trio.socket.SocketType, handle: Callable[[trio.SocketStream], Awaitable[None]]
) -> None:
    """Handle connections until cancelled, sharing `CONNECTIONS_MAX` among their addresses."""
    connections: FairSet[trio.CancelScope] = FairSet(CONNECTIONS_MAX)

    async def handle_and_cancel(sock: trio.socket.SocketType, scope: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError, OSError):
            await handle(trio.SocketStream(sock))
        scope.cancel()

    async def serve(sock: trio.socket.SocketType, host: str) -> None:
        async with trio.open_nursery() as connection:
            if (evicted := connections.add(connection.cancel_scope, owner_of_address(host))) is not None:
                evicted.cancel()
            connection.start_soon(handle_and_cancel, sock, connection.cancel_scope)
            with closing(sock):  # This also ends a write that the handler has shielded from cancellation.
                await trio.sleep_forever()
        connections.discard(connection.cancel_scope)

    async with trio.open_nursery() as nursery:
        while True:
            try:
                sock, (host, *_) = await listener.accept()
            except ConnectionError:
                continue
            except OSError:  # out of file descriptors
                await trio.sleep(ACCEPT_RETRY_S)
                continue
            nursery.start_soon(serve, sock, host)
