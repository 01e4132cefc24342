"""Serve the dashboard with Hypercorn's Trio worker."""

from __future__ import annotations

import ipaddress
import signal
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast

import trio
from hypercorn.config import Config
from hypercorn.trio import serve

from ...admin.plan import Address
from ...errors import OperatorError
from ...local.ports import reachable_host
from ..options import Target
from .app import Dashboard
from .monitor import Monitor

READ_TIMEOUT_S = 75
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
    try:
        config.create_ssl_context()
    except OSError as error:
        raise OperatorError(f"cannot load --https-cert and --https-key: {error}") from error
    with _listen(settings) as listener:
        with target.read() as topology:
            monitor = Monitor(topology, target.access)
        address = Address(reachable_host(settings.bind), listener.getsockname()[1])
        config.bind = [f"fd://{listener.detach()}"]
    trio.run(_serve, target, settings, monitor, config, address, on_ready)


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
    address: Address,
    on_ready: Callable[[str], None],
) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            dashboard = Dashboard(target, monitor, nursery, read_only=settings.read_only, acl_login=settings.acl_login)
            app = dashboard.make_app(["localhost", str(address).rpartition(":")[0], *settings.hosts])
            nursery.start_soon(monitor.run)
            await nursery.start(serve, cast("Any", app), config)
            # A browser does not send the fragment, so the token appears in no log and no Referer.
            fragment = f"#token={dashboard.token}" if dashboard.token else ""
            on_ready(f"{'https' if config.ssl_enabled else 'http'}://{address}/{fragment}")
            await anext(signals)
            nursery.cancel_scope.cancel()
