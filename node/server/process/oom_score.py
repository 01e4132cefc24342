"""oom-score-adj: this process's priority for the kernel's out-of-memory killer (Redis: setOOMScoreAdj).

Setting it to `no` restores the original score. CONFIG SET fails if the score cannot be written.
"""

import contextlib
import logging

from ...config.config import Config
from ...config.kinds import ConfigError
from ...host import platform

log = logging.getLogger("pyredis")

SCORE_MAX = 1000
PRIMARY, REPLICA, CHILD = range(3)
"""Positions in oom-score-adj-values."""


class OomScore:
    """Applies `oom-score-adj` and `oom-score-adj-values` for the process's current role."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._base: int | None = None
        """The original score."""
        self._process = PRIMARY
        for name in ("oom-score-adj", "oom-score-adj-values"):
            config.on_change(name, self.apply)

    def set_role(self, process: int) -> None:
        """Apply the score for a new role: PRIMARY, REPLICA or CHILD. Failures are only logged."""
        self._process = process
        with contextlib.suppress(ConfigError):
            self.apply()

    def apply(self) -> None:
        """Write the score. Raises ConfigError on failure."""
        config = self._config
        mode: str = config.oom_score_adj
        if mode == "no" and self._base is None:
            return
        try:
            if self._base is None:
                self._base = platform.read_oom_score()
            score = self._base
            if mode != "no":
                value: int = config.oom_score_adj_values[self._process]
                score = value if mode == "absolute" else value + self._base
            platform.write_oom_score(max(-SCORE_MAX, min(SCORE_MAX, score)))
        except OSError as error:
            log.warning("Unable to write oom_score_adj: %s", error.strerror)
            raise ConfigError("Failed to set current oom_score_adj. Check server logs.") from error
        if mode == "no":
            self._base = None
