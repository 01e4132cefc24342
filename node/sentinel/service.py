"""Drive the Sentinel core: give it replies and time, save its state, and carry out its effects."""

import logging
import os
from collections import deque
from collections.abc import Callable, Iterable
from random import Random
from typing import Final

import trio
from pyredis_cluster.client.protocol.resp import encode_command, to_args, to_bytes

from ..config.config import Config, ConfigFileError
from ..config.rewrite import rewrite
from ..execution.pubsub.channels import PubSub
from ..host.system import HOST
from ..networking.link import Link
from ..networking.outgoing import Address, Connector, DisconnectReason
from ..networking.resolver import LOOKUPS_MAX
from .core import conf
from .core.context import NEVER, Context
from .core.effects import Close, Connect, Effect, Event, InstanceLink, Resolve, RunScript, Send
from .core.hosts import HOSTS_MAX
from .core.sentinel import Sentinel
from .scripts import Scripts, find_script_problem
from .status import Fields, summarize

log = logging.getLogger("pyredis")

SAVE_RETRY_MS: Final = 1000
CRASH_POINTS: Final = {"crash-after-election": "+elected-leader", "crash-after-promotion": "+promoted-slave"}
"""The event after which each mode of SENTINEL SIMULATE-FAILURE exits."""
CRASH_STATUS: Final = 99


class SentinelService:
    """The I/O of a Sentinel. Call `advance` before using `core`, and `apply_effects` afterwards.

    Args:
        user_lines: Returns the ACL users, which are saved with the rest of the configuration.
    """

    def __init__(
        self,
        config: Config,
        connector: Connector,
        pubsub: PubSub,
        rng: Random,
        user_lines: Callable[[], Iterable[bytes]],
    ) -> None:
        port = config.tls_port if config.tls_replication and config.tls_port else config.port
        self.context = Context(connector.clock.monotonic_ms, rng, port, config.requirepass)
        self.core = Sentinel(self.context)
        self.scripts = Scripts(self.context)
        self.crash_events: set[str] = set()
        self._config = config
        self._connector = connector
        self._pubsub = pubsub
        self._user_lines = user_lines
        self._links: dict[InstanceLink, Link] = {}
        self._lookups: deque[str] = deque(maxlen=HOSTS_MAX)
        self._save_failed_ms = NEVER

    def load(self) -> None:
        """Apply sentinel.conf and check that it can be saved, or raise ConfigFileError."""
        path = self._config.path
        if path is None:
            raise ConfigFileError("Sentinel needs config file on disk to save state. Exiting...")
        conf.load(self.core, self._config.sentinel_lines)
        for monitor in self.core.monitors.values():
            for option, value in monitor.group.settings.texts().items():
                if problem := find_script_problem(option, value):
                    raise ConfigFileError(f"{problem}: {value}")
        self.context.now_ms = self._connector.clock.update()  # A slow start is no reason for TILT.
        if not HOST.access(path, os.W_OK) or not self.save():
            raise ConfigFileError(f"Sentinel config file {path} or its directory is not writable. Exiting...")
        log.info("Sentinel ID is %s", self.context.my_id)

    def save(self) -> bool:
        """Write sentinel.conf durably, and return whether that succeeded."""
        config = self._config
        assert config.path is not None
        self.advance()
        config.sentinel_lines = conf.dump(self.core)
        try:
            rewrite(config, config.path, () if config.aclfile else self._user_lines())
        except OSError as error:
            log.warning(
                "Cannot save %s: %s. This Sentinel does not vote until it can. Check the free space, and that"
                " the file and its directory are writable.",
                config.path,
                error.strerror,
            )
            self.context.is_saved, self._save_failed_ms = False, self.context.now_ms
        else:
            self.context.is_saved, self._save_failed_ms = True, NEVER
        self.core.advance(self._connector.clock.update(), has_saved=True)
        return self.context.is_saved

    async def run(self) -> None:
        """Tick and look up host names until cancelled."""
        async with trio.open_nursery() as lookups:
            while True:
                self._connector.clock.update()
                delay_ms = self._connector.reactor.batch(self._tick)
                while self._lookups and len(lookups.child_tasks) < LOOKUPS_MAX:
                    lookups.start_soon(self._look_up, self._lookups.popleft())
                await trio.sleep(delay_ms / 1000)

    def _tick(self) -> int:
        self.advance()
        delay_ms = self.core.tick()
        self.scripts.tick()
        self.apply_effects()
        return delay_ms

    async def _look_up(self, host: str) -> None:
        self.learn_host(host, await self._connector.resolver.resolve(host))

    def learn_host(self, host: str, ips: list[str]) -> None:
        """Pass on the result of a lookup. All Sentinels choose the same address, and prefer IPv4."""
        if ips:
            self.core.on_resolved(host, min(ips, key=lambda ip: (":" in ip, ip)))

    def advance(self) -> None:
        self.core.advance(self._connector.clock.monotonic_ms)

    def apply_effects(self) -> None:
        """Carry out the core's effects, each after saving the state that has led to it."""
        while True:
            effects = self.core.take_effects()
            if not self.context.is_saved and self.context.age_ms(self._save_failed_ms) >= SAVE_RETRY_MS:
                self.save()
            if not effects:
                return
            for effect in effects:
                self._apply(effect)

    def _apply(self, effect: Effect) -> None:
        match effect:
            case Send(link, args):
                self._links[link].connection.send(encode_command(to_args(args)))
            case Connect(link, address):
                self._links[link] = _DrivenLink(self, link, self._connector, address)
            case Close(link):
                self._links[link].connection.flush()
                self._links.pop(link).close()
            case Resolve(host) if host not in self._lookups:
                self._lookups.append(host)
            case RunScript(argv):
                self.scripts.add(argv)
            case Event(name, text, is_warning):
                log.log(logging.WARNING if is_warning else logging.INFO, "%s %s", name, text)
                self._pubsub.publish(name.encode(), to_bytes(text))
                if name in self.crash_events:
                    log.warning("Sentinel CRASH because of SENTINEL simulate-failure")
                    HOST.exit(CRASH_STATUS)

    def info_fields(self) -> Fields:
        """Return INFO sentinel."""
        context, monitors, tilt_ms = self.context, self.core.monitors.values(), self.context.tilt_since_ms
        crash_flags = sum(1 << bit for bit, event in enumerate(CRASH_POINTS.values()) if event in self.crash_events)
        return {
            "sentinel_masters": len(monitors),
            "sentinel_tilt": int(context.is_tilted),
            "sentinel_tilt_since_seconds": -1 if tilt_ms is None else context.age_ms(tilt_ms) // 1000,
            "sentinel_total_tilt": self.core.tilts,
            "sentinel_running_scripts": self.scripts.running,
            "sentinel_scripts_queue_length": len(self.scripts.jobs),
            "sentinel_simulate_failure_flags": crash_flags,
            **{f"master{index}": summarize(context, monitor) for index, monitor in enumerate(monitors)},
        }


class _DrivenLink(Link):
    """Passes replies to the core's `InstanceLink`, which matches them to its commands."""

    def __init__(self, service: SentinelService, link: InstanceLink, connector: Connector, address: Address) -> None:
        self._service = service
        self._link = link
        tls = connector.config.tls_replication
        super().__init__(connector, address, tls=tls, authenticate=False, encoding="utf-8")

    def on_connected(self) -> None:
        self._link.on_connected(self.connection.local_ip)

    def on_replies(self, replies: list[object]) -> None:
        self._service.advance()
        for reply in replies:
            self._link.on_reply(reply)
        self._service.apply_effects()

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        self._link.close()
