"""Command logs and per-command observers.

Disabled features cost nothing: the dispatcher compares a command's duration and reply size with one threshold each and
calls this module only when one is exceeded. Registering an observer with `watch` sends all commands down the slow path.
"""

from collections import defaultdict
from collections.abc import Callable

from ...networking.traffic import request_bytes
from ...protocol.errors import CommandError
from ..client import CLIENT_SCRIPT, Client
from ..command import Command
from ..context import NodeContext
from ..dispatch.dispatcher import UNLIMITED, Dispatcher, Observer
from ..histogram import UNTRACKED
from ..secrets import redact
from .command_log import CommandLog, SlowTotals
from .hot_keys import HotKeys
from .latency import LatencyMonitor
from .monitors import Monitors
from .recorder import Recorder
from .slot_stats import SlotStats

HOT_SLOTS_SHOWN = 3
MULTI_READ_REQUEST_BYTES = 1 << 15
"""Requests of this size take several reads, so the connection reports them. Smaller ones need an observer."""


class _RequestSizes:
    """An observer that logs large requests when the threshold is too low for the connection to detect them."""

    def __init__(self, observation: Observation) -> None:
        self._observation = observation

    def before_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        return None

    def after_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """Log the request, unless it is a script's call or is still blocked."""
        if not client.flags & CLIENT_SCRIPT and (reply or client.blocked is None):
            self._observation.log_request(client, command, args)


class Observation:
    """Owns the command logs and the command observers."""

    def __init__(
        self,
        context: NodeContext,
        dispatcher: Dispatcher,
        latency: LatencyMonitor,
        calls_secret_script: Callable[[Command, list[bytes]], bool],
    ) -> None:
        self._calls_secret_script = calls_secret_script
        self._config = config = context.config
        self._clock = context.clock
        self._context = context
        self._dispatcher = dispatcher
        self.slow = CommandLog()
        self.slow_totals: defaultdict[Command, SlowTotals] = defaultdict(SlowTotals)
        self.large_requests = CommandLog()
        self.large_replies = CommandLog()
        self.latency = latency
        self.monitors = Monitors(self)
        self.recorder = Recorder(self)
        self.slot_stats = SlotStats()
        self._slot_measurers: set[Client] = set()
        self.hot_keys: HotKeys | None = None
        """The current or most recent HOTKEYS session."""
        self._request_sizes = _RequestSizes(self)
        for name in (
            *("slowlog-log-slower-than", "latency-monitor-threshold", "commandlog-reply-larger-than"),
            *("slowlog-max-len", "commandlog-large-request-max-len", "commandlog-large-reply-max-len"),
            *("slowlog-entry-max-argc", "slowlog-entry-max-string-len"),
        ):
            config.on_change(name, self._set_limits)
        config.on_change("commandlog-request-larger-than", self._watch_requests)
        config.on_change("cluster-slot-stats-enabled", self._watch_slots)
        config.on_change("latency-tracking", self.reset_latencies)
        self._set_limits()
        self._watch_requests()
        self._watch_slots()
        self.reset_latencies()

    def _set_limits(self) -> None:
        """Apply the configured log lengths and the dispatcher's duration and reply-size thresholds."""
        config, dispatcher = self._config, self._dispatcher
        slow_us, monitor_ms = config.slowlog_log_slower_than, config.latency_monitor_threshold
        dispatcher.slow_ns = min(
            slow_us * 1000 if slow_us >= 0 else UNLIMITED,
            monitor_ms * 1_000_000 if monitor_ms else UNLIMITED,
        )
        reply_max_bytes = config.commandlog_reply_larger_than
        dispatcher.reply_max_bytes = reply_max_bytes if reply_max_bytes >= 0 else UNLIMITED
        entry_limits = config.slowlog_entry_max_argc, config.slowlog_entry_max_string_len
        self.slow.limit(config.slowlog_max_len, *entry_limits)
        self.large_requests.limit(config.commandlog_large_request_max_len, *entry_limits)
        self.large_replies.limit(config.commandlog_large_reply_max_len, *entry_limits)

    def _watch_requests(self) -> None:
        self.unwatch(self._request_sizes)
        if 0 <= self._config.commandlog_request_larger_than < MULTI_READ_REQUEST_BYTES:
            self.watch(self._request_sizes)

    def _watch_slots(self) -> None:
        self.unwatch(self.slot_stats)
        if self._config.cluster_enabled and self.is_measuring_slots:
            self.watch(self.slot_stats)

    @property
    def is_measuring_slots(self) -> bool:
        return bool(self._config.cluster_slot_stats_enabled or self._slot_measurers)

    def measure_slots_for(self, client: Client) -> None:
        """Collect slot statistics until the client is removed."""
        self._slot_measurers.add(client)
        self._watch_slots()

    def remove_client(self, client: Client) -> None:
        """End a client's MONITOR and CLUSTER MEASURESLOTS."""
        self.monitors.remove(client)
        if client in self._slot_measurers:
            self._slot_measurers.remove(client)
            self._watch_slots()
            if not self.is_measuring_slots:
                self.slot_stats.reset()

    def reset_latencies(self) -> None:
        """Reset the per-command latency histograms, or disable them if latency-tracking is off."""
        latencies = None if self._config.latency_tracking else UNTRACKED
        for command in self._context.table.original.values():
            command.latencies = latencies

    def log_slow_command(
        self, client: Client, command: Command, args: list[bytes], took_ns: int, reply_bytes: int
    ) -> None:
        """Record a command that exceeded the duration or reply-size threshold."""
        config = self._config
        self.latency.add("fast-command" if "fast" in command.flags else "command", took_ns)
        took_us = took_ns // 1000
        if 0 <= config.slowlog_log_slower_than <= took_us and "skip_slowlog" not in command.flags:
            self.slow_totals[command].add(took_us)
            self._log(self.slow, client, command, args, took_us)
        if 0 <= config.commandlog_reply_larger_than <= reply_bytes:
            self._log(self.large_replies, client, command, args, reply_bytes)

    def on_large_request(self, client: Client, args: list[bytes]) -> None:
        """Log a complete request that took several reads, if it exceeds the threshold. O(arguments)."""
        if self._config.commandlog_request_larger_than >= MULTI_READ_REQUEST_BYTES:
            try:
                command = self._context.table.resolve(args)
            except CommandError:
                return
            self.log_request(client, command, args)

    def log_request(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Log a request if it exceeds the size threshold. O(arguments)."""
        size = request_bytes(args)
        if size >= self._config.commandlog_request_larger_than:
            self._log(self.large_requests, client, command, args, size)

    def _log(self, log: CommandLog, client: Client, command: Command, args: list[bytes], value: int) -> None:
        if log.entries_max and "skip_slowlog" not in command.flags:
            caller = client.origin
            now_s = self._clock.uncached_unix_us() // 1_000_000
            log.add(now_s, value, self.redact(command, args), caller.peer, caller.name)

    def redact(self, command: Command, args: list[bytes]) -> list[bytes]:
        """Return a request without anything that may be a password."""
        return redact(command, args, calls_secret_script=self._calls_secret_script(command, args))

    def stats_fields(self) -> dict[str, object]:
        """Return the slow log's fields of INFO stats."""
        totals = self.slow_totals.values()
        return {
            "slowlog_commands_count": sum(each.count for each in totals),
            "slowlog_commands_time_ms_max": f"{max((each.max_us for each in totals), default=0) / 1000:.2f}",
            "slowlog_commands_time_ms_sum": f"{sum(each.sum_us for each in totals) / 1000:.2f}",
            "slowlog_len": len(self.slow),
        }

    def hot_keys_fields(self) -> dict[str, object]:
        """Return INFO hotkeys, which is empty without a HOTKEYS session."""
        return {} if self.hot_keys is None else {"hotkeys-tracking-active": int(self.hot_keys.active)}

    def cluster_fields(self) -> dict[str, object]:
        """Return the INFO field for the slots with the most CPU time, in microseconds: `866=1200,12=7`."""
        hottest = self.slot_stats.hottest(HOT_SLOTS_SHOWN)
        shown = ",".join(f"{slot}={cost.cpu_ns // 1000}" for slot, cost in hottest)
        return {"cluster_hot_slots": shown} if shown else {}

    # -- HOTKEYS

    def start_hot_keys(self, session: HotKeys) -> None:
        """Start a HOTKEYS session, replacing the previous one, which must have ended."""
        self.hot_keys = session
        self.watch(session)

    def stop_hot_keys(self) -> bool:
        """Stop the HOTKEYS session, keeping its results. Return whether one was active."""
        if self.hot_keys is None or not self.hot_keys.active:
            return False
        self.hot_keys.stop()
        self.unwatch(self.hot_keys)
        return True

    def cron(self) -> None:
        if self.hot_keys is not None and self.hot_keys.is_due:
            self.stop_hot_keys()

    # -- Command observers

    def watch(self, observer: Observer) -> None:
        """Notify `observer` of every command."""
        self._dispatcher.observers += (observer,)

    def unwatch(self, observer: Observer) -> None:
        """Stop notifying `observer`, if it is registered."""
        self._dispatcher.observers = tuple(each for each in self._dispatcher.observers if each is not observer)
