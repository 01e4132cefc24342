"""The data clock of a node under test (`debug-clock-file`).

The test and all of its nodes map one small file. A change therefore reaches every node at the same instant, even one
that is frozen or cut off, and a node that starts later has it before it loads any data.
"""

import mmap
from pathlib import Path
from typing import NamedTuple, Self

from .clock import Clock
from .system import HOST

_WORD_BYTES = 8


class ClockSetting(NamedTuple):
    """The Unix time at which the data clock has stopped or, while it runs, how far it is ahead of the real time."""

    value_us: int = 0
    is_stopped: bool = False

    def to_data_us(self, real_us: int) -> int:
        """Return what the data clock shows at a real Unix time."""
        return self.value_us if self.is_stopped else real_us + self.value_us


class ClockFile:
    """A `ClockSetting` in shared memory. It is one aligned word, so a reader never sees half of a change.

    The file belongs to the test rather than to a node's machine, so it bypasses `HOST`. The constructor raises OSError
    or ValueError if it is missing or too short.
    """

    def __init__(self, path: str | Path) -> None:
        self.path = Path(path)
        with self.path.open("r+b") as file:
            self._words = memoryview(mmap.mmap(file.fileno(), _WORD_BYTES)).cast("q")

    @classmethod
    def create(cls, path: Path) -> Self:
        """Create a file that selects the real time."""
        path.write_bytes(bytes(_WORD_BYTES))
        return cls(path)

    def read(self) -> ClockSetting:
        word = self._words[0]
        return ClockSetting(word >> 1, bool(word & 1))

    def write(self, setting: ClockSetting) -> None:
        self._words[0] = setting.value_us << 1 | setting.is_stopped


class ControlledClock(Clock):
    """A clock whose data time follows a `ClockFile`. It is always stale, so that each command sees the last change."""

    __slots__ = ("_file", "setting")

    def __init__(self, file: ClockFile) -> None:
        self._file = file
        super().__init__()

    def update(self) -> int:
        self.setting = self._file.read()
        self.unix_ms = self.setting.to_data_us(self.uncached_unix_us()) // 1000
        self.monotonic_ms = HOST.monotonic_ns() // 1_000_000
        return self.monotonic_ms

    def update_if_stale(self) -> None:
        self.update()

    @property
    def real_unix_ms(self) -> int:
        return self.uncached_unix_us() // 1000

    def to_data_us(self, real_us: int) -> int:
        return self.setting.to_data_us(real_us)
