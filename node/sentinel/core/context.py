"""The state that all parts of one Sentinel share."""

from random import Random
from typing import Final

from .effects import Effect
from .hosts import Hosts
from .settings import Settings, Timing

NEVER: Final = -(1 << 64)
"""The time of something that has not happened. It is longer ago than any timeout."""
ID_LENGTH: Final = 40


class Context:
    """A Sentinel's identity, options, clock and pending effects.

    Attributes:
        port: The port on which its peers reach it, unless it announces another.
        password: Its `requirepass`, which it also offers to its peers unless `sentinel-pass` is set.
        is_saved: Whether sentinel.conf is up to date. The core clears this, and the driver sets it.
        tilt_since_ms: When it last stalled, or None if it trusts its timers again.
    """

    def __init__(self, now_ms: int, rng: Random, port: int, password: str = "") -> None:
        self.now_ms = now_ms
        self.rng = rng
        self.port = port
        self.password = password
        self.my_id = rng.randbytes(ID_LENGTH // 2).hex()
        self.current_epoch = 0
        self.is_saved = False
        self.tilt_since_ms: int | None = None
        self.settings = Settings()
        self.timing = Timing()
        self.effects: list[Effect] = []
        self.hosts = Hosts(self.settings, self.emit)

    @property
    def is_tilted(self) -> bool:
        return self.tilt_since_ms is not None

    @property
    def peer_credentials(self) -> tuple[str, str]:
        return (self.settings.user, self.settings.password) if self.settings.password else ("", self.password)

    def emit(self, effect: Effect) -> None:
        self.effects.append(effect)

    def age_ms(self, time_ms: int) -> int:
        return self.now_ms - time_ms

    def is_due(self, last_ms: int, period_ms: int) -> bool:
        """Return whether a new period has begun. Periods are aligned, so that an idle Sentinel works in batches."""
        return last_ms // period_ms != self.now_ms // period_ms
