"""The moving averages behind INFO's `instantaneous_*` fields."""

from dataclasses import dataclass

from ...host.allocated import Allocated
from ...networking.reactor import Reactor
from ...networking.traffic import Stats
from ..context import NodeContext
from ..dispatch.dispatcher import Dispatcher

SAMPLES = 16


class Rate:
    """The mean increase per second of a counter over the last SAMPLES samples."""

    __slots__ = ("_at", "_rates", "_value", "_when_ms")

    def __init__(self) -> None:
        self._rates = [0.0] * SAMPLES
        self._at = 0
        self._when_ms = 0
        self._value = 0

    def sample(self, now_ms: int, value: int) -> None:
        """Record the counter's current value. Called on each cron tick."""
        elapsed_ms = now_ms - self._when_ms
        if self._when_ms and elapsed_ms > 0:
            # Avoid a negative rate after the counter is reset.
            self._rates[self._at] = max(0, value - self._value) * 1000 / elapsed_ms
            self._at = (self._at + 1) % SAMPLES
        self._when_ms = now_ms
        self._value = value

    def per_second(self) -> float:
        return sum(self._rates) / SAMPLES


@dataclass(eq=False)
class Sampler:
    """Samples the rates and the peak memory use that INFO reports."""

    context: NodeContext
    dispatcher: Dispatcher
    reactor: Reactor
    stats: Stats
    allocated: Allocated

    def __post_init__(self) -> None:
        self._received_bytes = self._commands = 0
        """The bytes received and the commands processed, as of the last time that the commands were counted."""
        self.commands_rate = Rate()
        self.input_rate = Rate()
        self.output_rate = Rate()
        self.cycles_rate = Rate()
        self.busy_rate = Rate()
        self.peak_bytes = self.peak_unix_ms = 0

    def cron(self) -> None:
        now_ms = self.context.clock.monotonic_ms
        # Adding up the counters of all commands would take a tenth of an idle node's time.
        received_bytes = self.stats.net_input_bytes + self.stats.net_repl_input_bytes
        if received_bytes != self._received_bytes:
            self._received_bytes, self._commands = received_bytes, self.dispatcher.commands_processed
        self.commands_rate.sample(now_ms, self._commands)
        self.input_rate.sample(now_ms, self.stats.net_input_bytes)
        self.output_rate.sample(now_ms, self.stats.net_output_bytes)
        self.cycles_rate.sample(now_ms, self.reactor.cycles)
        self.busy_rate.sample(now_ms, self.reactor.busy_ns)
        self.update_peak()

    def update_peak(self) -> int:
        """Measure the used memory, update the peak and return the measurement."""
        used = self.allocated.measure()
        if used > self.peak_bytes:
            self.peak_bytes, self.peak_unix_ms = used, self.context.clock.real_unix_ms
        return used
