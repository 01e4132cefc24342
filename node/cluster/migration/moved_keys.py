"""The source's copies of the keys that MIGRATE takes out of a migrating slot.

Without the copies, keys could be lost: 1. The source saves the deletions. 2. The target crashes before it saves.

Before the first key leaves, the source gives the target a token (TRACK). The target keeps the token only in memory.
Once the target owns the slot, the source asks the target to save (CONFIRM), and then removes the file. A target that
has forgotten the token may have lost keys too, so the source then leaves the file for the operator.
"""

import logging
import os
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import PurePath

from ...config.config import Config
from ...host.files import list_matching, sync_path, write_all
from ...host.system import HOST
from ...modules.services import Shards
from ...networking.reactor import Reactor
from ...protocol.errors import CommandError
from ..cluster import Cluster

log = logging.getLogger("pyredis")

POLL_INTERVAL_MS = 100
KEPT_FILES_MAX = 100
"""No further move starts while this many files wait for the operator. Each may have the only copies of its keys."""


@dataclass(eq=False)
class _Move:
    slot: int
    target_id: str
    token: str
    path: PurePath
    size_bytes: int = 0

    def request(self, verb: bytes) -> list[bytes]:
        return [b"CLUSTER", b"SYNCSLOTS", verb, b"%d" % self.slot, self.token.encode()]


class MovedKeys:
    """A file of RESTORE commands for each slot whose keys are leaving a shard that `is_persistent`."""

    def __init__(
        self, config: Config, reactor: Reactor, cluster: Cluster, shards: Shards, is_persistent: Callable[[], bool]
    ) -> None:
        self._reactor = reactor
        self._cluster = cluster
        self._shards = shards
        self._is_persistent = is_persistent
        self._suffix = f"-{config.dbfilename}.resp"
        self._moves: dict[tuple[int, str], _Move] = {}
        self._kept = list_matching(PurePath(HOST.getcwd()), rf"moved-keys-\d+-[0-9a-f]+{re.escape(self._suffix)}")

    def kept_paths(self) -> list[PurePath]:
        """Return the files of unconfirmed moves that the operator has not removed."""
        self._kept = [path for path in self._kept if HOST.exists(path)]
        return self._kept

    def open(self, slot: int) -> Callable[[bytes], None] | None:
        """Return a function that appends to the slot's file or raises OSError, or None if no copies are needed.

        Raises:
            CommandError: If there are too many files of unconfirmed moves.
        """
        if not self._is_persistent() or not (target_id := self._cluster.migration_target_id(slot)):
            return None
        if (move := self._moves.get((slot, target_id))) is None:
            if len(self.kept_paths()) >= KEPT_FILES_MAX:
                raise CommandError(f"Too many moved-keys-* files in {HOST.getcwd()}. Restore or remove them", "MISCONF")
            token = HOST.random_hex(8)
            path = HOST.absolute(f"moved-keys-{slot}-{token}{self._suffix}")
            move = self._moves[slot, target_id] = _Move(slot, target_id, token, path)
            self._shards.send(target_id, move.request(b"TRACK"))
            self._reactor.start_task(self, partial(self._confirm, move))
        return partial(self._append, move)

    @staticmethod
    def _append(move: _Move, commands: bytes) -> None:
        fd = HOST.open(move.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            HOST.truncate(fd, move.size_bytes)  # A failed write may have left a part of a command.
            write_all(fd, [commands])
            HOST.sync_data(fd)
        finally:
            HOST.close(fd)
        if not move.size_bytes:
            sync_path(move.path.parent)
        move.size_bytes += len(commands)

    async def _confirm(self, move: _Move) -> None:
        """Wait until the move is complete and the target has saved, or either will not happen."""
        cluster = self._cluster
        reply: object = None
        while reply != 1 and not isinstance(reply, CommandError):
            await self._reactor.sleep(POLL_INTERVAL_MS)
            if cluster.owner_id(move.slot) == move.target_id:
                reply = await self._shards.call(move.target_id, move.request(b"CONFIRM"))
            elif cluster.migration_target_id(move.slot) != move.target_id:
                break
        # If the slot has come back meanwhile, the file may have further keys.
        is_saved = reply == 1 and not cluster.migration_target_id(move.slot)
        del self._moves[move.slot, move.target_id]
        if is_saved or not move.size_bytes:
            with suppress(OSError):
                HOST.unlink(move.path)
        else:
            log.warning(
                "The target may not have saved the keys of slot %d. Copies are in %s. If keys are missing, "
                "run `pyredis-cluster fix`, and send that file to the slot's owner with `redis-cli --pipe`.",
                move.slot,
                move.path,
            )
            self._kept.append(move.path)
