"""A simulated host's nodes.conf and data files, which faults damage independently."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from pyredis_cluster.gossip.model.effects import Persist
from pyredis_cluster.gossip.model.errors import CorruptedConfig
from pyredis_cluster.gossip.model.nodes_conf import load

from .prng import Prng


class Dataset(NamedTuple):
    """What a core can see of its node's data.

    Attributes:
        end_offset: Where the data stopped following the primary that started `epoch`, or -1.
        is_partial: Whether it has only a part of a replicated transaction.
    """

    shard_id: str = ""
    config_epoch: int = 0
    epoch: int = 0
    offset: int = 0
    end_offset: int = -1
    is_partial: bool = False


class NodesFile:
    """nodes.conf and some earlier versions. They are rendered on demand, because writes far outnumber reads."""

    def __init__(self) -> None:
        self._current: Callable[[], str] = str
        self._synced: Callable[[], str] = str
        self._previous: Callable[[], str] = str
        self._backup: Callable[[], str] | None = None

    @property
    def text(self) -> str:
        """The contents, or "" if there is no file."""
        return self._current()

    @text.setter
    def text(self, text: str) -> None:
        self._current = partial(str, text)

    def save(self, effect: Persist) -> None:
        self._previous, self._current = self._current, effect.render
        if effect.durable:
            self._synced = self._current

    def back_up(self) -> None:
        self._backup = self._current

    def restore_backup(self) -> None:
        if self._backup is not None:
            self._current = self._synced = self._previous = self._backup

    def lose_unsynced(self) -> None:
        """Roll back to the last fsynced version."""
        self._current = self._synced

    def forget_last_write(self) -> None:
        """Roll back by one write, even an fsynced one."""
        self._current = self._synced = self._previous

    def tear(self, rng: Prng) -> None:
        """Truncate the file at a random position."""
        self.text = self.text[: 1 + rng.randrange(len(self.text) - 1)]

    def is_corrupt(self) -> bool:
        try:
            load(self.text)
        except CorruptedConfig:
            return True
        return False
