"""Signal handling: SIGTERM and SIGINT shut down gracefully, and SIGHUP is ignored (Redis: sigShutdownHandler).

The shutdown runs in a Trio task. Only a SIGINT during a shutdown exits directly from the handler.
"""

import contextlib
import logging
import os
import signal
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from ..host.files import temporary_rdb_path
from .base import Server
from .shutdown import ShutdownOptions

log = logging.getLogger("pyredis")


def watch_signals(server: Server) -> Callable[[], Awaitable[None]]:
    """Install the handlers and return the task that acts on signals, including any received before it starts."""
    queued: list[int] = []

    def fallback_handler(number: int, frame: Any) -> None:
        """Handle a signal while the task is not running: queue it before, and exit on SIGINT after."""
        if not server.state.is_stopping:
            queued.append(number)
        elif number == signal.SIGINT:
            _exit_now()

    def handle(number: int) -> None:
        log.warning("Received %s scheduling shutdown...", signal.Signals(number).name)
        actions = server.config.shutdown_on_sigint if number == signal.SIGINT else server.config.shutdown_on_sigterm
        server.request_shutdown(ShutdownOptions.parse([action.encode() for action in actions], 0))

    async def run() -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            receive = signal.getsignal(signal.SIGINT)

            def on_sigint(number: int, frame: Any) -> None:
                if server.state.is_stopping or server.state.is_shutting_down:
                    _exit_now()
                assert callable(receive)
                receive(number, frame)

            signal.signal(signal.SIGINT, on_sigint)
            for number in queued:
                handle(number)
            try:
                async for number in signals:
                    handle(number)
            finally:
                signal.set_wakeup_fd(-1)  # Trio closes that socket before it unsets it, and a signal may come between.

    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, fallback_handler)
    return run


def _exit_now() -> None:
    """Exit with an error status, without saving or waiting for replicas."""
    log.warning("You insist... exiting now.")
    with contextlib.suppress(OSError):
        os.unlink(temporary_rdb_path(os.getpid()))
    os._exit(1)
