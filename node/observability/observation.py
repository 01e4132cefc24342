"""What the server remembers of the commands that ran, and who watches them.

Law: what is off costs nothing. The dispatcher compares a command's time and its reply's size with one limit each; only
what exceeds it comes here. Who wants to see every command closes a gate by `watch`, which sends them on the slow path.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..dispatch.command import CHECK_ANY, Command
from ..dispatch.dispatcher import UNLIMITED, Observer
from ..dispatch.histogram import UNTRACKED
from ..errors import CommandError
from ..networking.client import CLIENT_SCRIPT, Client
from ..networking.traffic import request_bytes
from .command_log import CommandLog
from .hot_keys import HotKeys
from .latency import LatencyMonitor
from .monitors import Monitors
from .recorder import Recorder
from .secrets import redacted
from .slot_stats import SlotStats

if TYPE_CHECKING:
    from ..server import Server

_OBSERVERS_RANK = 0
HOT_SLOTS_SHOWN = 3
SEEN_ARRIVING_BYTES = 1 << 15
"""A request of so much is noticed as it comes in, in several reads (Connection). To know smaller ones takes a look at
every command."""


def asker(client: Client) -> Client:
    """asker(client) -> whose command it is: for a script's calls, the client that runs the script."""
    running = client.server.scripting.running if client.flags & CLIENT_SCRIPT else None
    return running.caller or client if running is not None else client


class _RequestSizes:
    """Watches every command for requests that are not large enough to be noticed as they come in."""

    def __init__(self, observation: Observation) -> None:
        self._observation = observation

    def began(self, client: Client, command: Command, args: list[bytes]) -> None:
        return None

    def ended(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """A script's calls are no requests; a parked command is one when it ends."""
        if not client.flags & CLIENT_SCRIPT and (reply or client.blocked is None):
            self._observation.log_request(client, command, args)


class Observation:
    """`slow`, `large_requests`, `large_replies`: the command logs; `latency`: the latency monitor; `monitors`: who sent
    MONITOR."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._config = config = server.config
        self.slow = CommandLog()
        self.large_requests = CommandLog()
        self.large_replies = CommandLog()
        self.latency = LatencyMonitor(config, server.clock)
        self.monitors = Monitors(self)
        self.recorder = Recorder(self)
        self.slot_stats = SlotStats()
        self.hot_keys: HotKeys | None = None
        """The session of HOTKEYS, which may have ended."""
        self._request_sizes = _RequestSizes(self)
        for name in (
            *("slowlog-log-slower-than", "latency-monitor-threshold", "commandlog-reply-larger-than"),
            *("slowlog-max-len", "commandlog-large-request-max-len", "commandlog-large-reply-max-len"),
        ):
            config.on_change(name, self._set_limits)
        config.on_change("commandlog-request-larger-than", self._watch_requests)
        config.on_change("cluster-slot-stats-enabled", self._watch_slots)
        config.on_change("latency-tracking", self.forget_latencies)
        server.info.on_reset += [self.forget_latencies, self.slot_stats.reset]
        server.info.contribute("stats", lambda: {"slowlog_len": len(self.slow)})
        server.info.contribute("cluster", self._hot_slots)
        self._set_limits()
        self._watch_requests()
        self._watch_slots()
        self.forget_latencies()

    def _set_limits(self) -> None:
        """The logs' lengths, and what the dispatcher compares with: the slow log's limit or the latency monitor's."""
        config, dispatcher = self._config, self._server.dispatcher
        slow_us, monitor_ms = config.slowlog_log_slower_than, config.latency_monitor_threshold
        dispatcher.slow_ns = min(
            slow_us * 1000 if slow_us >= 0 else UNLIMITED,
            monitor_ms * 1_000_000 if monitor_ms else UNLIMITED,
        )
        reply_max_bytes = config.commandlog_reply_larger_than
        dispatcher.reply_max_bytes = reply_max_bytes if reply_max_bytes >= 0 else UNLIMITED
        self.slow.limit(config.slowlog_max_len)
        self.large_requests.limit(config.commandlog_large_request_max_len)
        self.large_replies.limit(config.commandlog_large_reply_max_len)

    def _watch_requests(self) -> None:
        self.unwatch(self._request_sizes)
        if 0 <= self._config.commandlog_request_larger_than < SEEN_ARRIVING_BYTES:
            self.watch(self._request_sizes)

    def _watch_slots(self) -> None:
        self.unwatch(self.slot_stats)
        if self._config.cluster_enabled and self._config.cluster_slot_stats_enabled:
            self.watch(self.slot_stats)

    def forget_latencies(self) -> None:
        """forget_latencies(): the commands' histograms start anew, if latency-tracking is on."""
        latencies = None if self._config.latency_tracking else UNTRACKED
        for command in self._server.dispatcher.table.original.values():
            command.latencies = latencies

    def log_slow_command(
        self, client: Client, command: Command, args: list[bytes], took_ns: int, reply_bytes: int
    ) -> None:
        """log_slow_command(client, command, args, took_ns, reply_bytes): that took long, or has a large reply."""
        config = self._config
        self.latency.add("fast-command" if "fast" in command.flags else "command", took_ns)
        took_us = took_ns // 1000
        if 0 <= config.slowlog_log_slower_than <= took_us:
            self._log(self.slow, client, command, args, took_us)
        if 0 <= config.commandlog_reply_larger_than <= reply_bytes:
            self._log(self.large_replies, client, command, args, reply_bytes)

    def on_large_request(self, client: Client, args: list[bytes]) -> None:
        """on_large_request(client, args): a request that took several reads is whole. O(arguments)."""
        if self._config.commandlog_request_larger_than >= SEEN_ARRIVING_BYTES:
            try:
                command = self._server.dispatcher.table.resolve(args)
            except CommandError:
                return
            self.log_request(client, command, args)

    def log_request(self, client: Client, command: Command, args: list[bytes]) -> None:
        """log_request(client, command, args): it is logged if it is large. O(arguments)."""
        size = request_bytes(args)
        if size >= self._config.commandlog_request_larger_than:
            self._log(self.large_requests, client, command, args, size)

    def _log(self, log: CommandLog, client: Client, command: Command, args: list[bytes], value: int) -> None:
        if "skip_slowlog" not in command.flags:
            who = asker(client)
            now_s = self._server.clock.present_us() // 1_000_000
            log.add(now_s, value, redacted(command, args), who.peer, who.name)

    def _hot_slots(self) -> dict[str, object]:
        """The slots whose commands took the most processor time: `866=1200,12=7`, in microseconds."""
        hottest = self.slot_stats.hottest(HOT_SLOTS_SHOWN)
        shown = ",".join(f"{slot}={cost.cpu_ns // 1000}" for slot, cost in hottest)
        return {"cluster_hot_slots": shown} if shown else {}

    # -- HOTKEYS

    def follow_keys(self, session: HotKeys) -> None:
        """follow_keys(session): it takes the place of one that has ended."""
        self.hot_keys = session
        self.watch(session)

    def stop_following_keys(self) -> bool:
        """stop_following_keys() -> whether a session was under way. Its results stay."""
        if self.hot_keys is None or not self.hot_keys.active:
            return False
        self.hot_keys.stop()
        self.unwatch(self.hot_keys)
        return True

    def cron(self) -> None:
        if self.hot_keys is not None and self.hot_keys.is_due:
            self.stop_following_keys()

    # -- who watches every command

    def watch(self, observer: Observer) -> None:
        """watch(observer): it is told of every command from now on."""
        self._observe((*self._server.dispatcher.observers, observer))

    def unwatch(self, observer: Observer) -> None:
        """unwatch(observer): no longer. Nothing happens if it wasn't told."""
        self._observe(tuple(each for each in self._server.dispatcher.observers if each is not observer))

    def _observe(self, observers: tuple[Observer, ...]) -> None:
        dispatcher = self._server.dispatcher
        dispatcher.observers = observers
        if observers:
            dispatcher.add_admission_check("observers", CHECK_ANY, _OBSERVERS_RANK, lambda client, command, args: None)
        else:
            dispatcher.remove_admission_check("observers")
