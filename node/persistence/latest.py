"""Decide whether a node's RDB file or its AOF has the later data.

Replication offsets cannot show that, because they stand still while a node has neither an AOF nor replicas. So an RDB
file records the AOF's ID and how far it had got, and an AOF's base records the name of its RDB file.
A file that cannot be read raises OSError, because a guess could choose the older one.
"""

import enum
import re
import zlib
from contextlib import suppress
from pathlib import PurePath
from typing import Final

from ..host.system import HOST
from ..storage.codecs import rdb
from ..storage.codecs.errors import RdbFormatError
from .aof.directory import ID_AUX, ID_MARK, AofFiles
from .rdb.load import verify_checksum
from .rdb.reader import HEADER_BYTES

RDB_NAME_AUX: Final = b"pyredis-rdb-name"
_POSITION_AUX: Final = b"pyredis-aof-position"
_POSITION: Final = re.compile(rb"(\d{1,19}) (\d{1,19}) (\d{1,19}) (on|\d+) (.*)", re.DOTALL)
_ID_ANNOTATION: Final = re.compile(rb"(?:#.*\n)*?%b(\w+)\s" % ID_MARK)
_HEAD_BYTES: Final = 4 << 20
_TAIL_BYTES: Final = 4096


class Latest(enum.Enum):
    """The file with the later data."""

    RDB = enum.auto()
    AOF = enum.auto()
    EITHER = enum.auto()
    """They are equal or cannot be compared, so `appendonly` decides."""


def position_aux(files: AofFiles, unwritten_bytes: int | None) -> dict[bytes, bytes]:
    """Return the AUX fields for an RDB file. `unwritten_bytes` is None unless the AOF is on."""
    if not files.has_own_data and HOST.exists(files.manifest_path):
        return {_POSITION_AUX: b"unrelated"}
    state = _checksum(files) if unwritten_bytes is None else b"on"
    position = _position(files, unwritten_bytes or 0)
    return {_POSITION_AUX: b"%d %d %d %b %b" % (*position, state, bytes(files.manifest_path)), ID_AUX: files.id}


class DataFiles:
    """A node's AOF, whose manifest has been read, and its RDB file. Either may be missing."""

    def __init__(self, files: AofFiles, rdb_path: PurePath) -> None:
        self._files, self._rdb_path = files, rdb_path
        self._rdb_aux = read_aux(rdb_path)
        self._mark = _POSITION.fullmatch(self._rdb_aux.get(_POSITION_AUX, b""))
        self._base_aux = read_aux(files.path(files.manifest.files[0])) if files.manifest.files else {}

    def are_related(self) -> bool:
        """Return False if either file shows that the other is of another node that shares the directory."""
        files, rdb_path = self._files, self._rdb_path
        if self._base_aux.get(RDB_NAME_AUX, bytes(rdb_path)) != bytes(rdb_path):
            return False
        mark = self._rdb_aux.get(_POSITION_AUX)
        return mark is None or mark.split(b" ", 4)[-1] == bytes(files.manifest_path)

    def find_latest(self) -> Latest:
        """Compare an existing AOF with a related RDB file, which may be missing."""
        files, rdb_path = self._files, self._rdb_path
        try:
            aof_written_s = max(HOST.stat(files.path(entry)).st_mtime for entry in files.manifest.files)
            if not HOST.is_file(rdb_path):
                return Latest.AOF
            rdb_written_s = HOST.stat(rdb_path).st_mtime
        except FileNotFoundError:
            return Latest.EITHER
        aux = self._rdb_aux
        taken_s = int(aux[b"ctime"][:19]) if aux.get(b"ctime", b"").isdigit() else 0
        if not (mark := self._mark):  # Redis records only times.
            if aof_written_s > rdb_written_s:
                return Latest.AOF
            return Latest.RDB if taken_s > aof_written_s else Latest.EITHER
        if aux.get(ID_AUX, files.id) != files.id:
            return Latest.EITHER  # The position is one in another AOF.
        recorded, current = tuple(map(int, mark.group(1, 2, 3))), _position(files)
        if recorded < current:
            return Latest.AOF
        if recorded == current:
            return Latest.RDB if mark[4] == _checksum(files) else Latest.EITHER
        # The AOF lacks writes. If it was changed after the snapshot, an operator has truncated or replaced it.
        return Latest.RDB if aof_written_s < min(rdb_written_s, taken_s + 1) else Latest.EITHER

    def is_foreign(self, latest: Latest) -> bool:
        """Return whether another program, such as Redis, has written the later file, and this one the other."""
        has_own_base = bool(self._read_base_id()) or RDB_NAME_AUX in self._base_aux
        if latest is Latest.RDB:
            return self._mark is None and has_own_base
        if self._mark is None or self._mark[4] == b"on":
            return False
        # An AOF that was off at the snapshot resumes with a rewrite, which gives it a new base.
        return not has_own_base or int(self._mark[1]) == self._files.manifest.base_number

    def count_saved_bytes(self) -> int:
        """Return how many bytes of the AOF's present files have their writes in the RDB file too."""
        mark, current = self._mark, _position(self._files)
        if not mark or self._rdb_aux.get(ID_AUX) != self._files.id:
            return 0
        return int(mark[3]) if (int(mark[1]), int(mark[2])) == current[:2] and int(mark[3]) <= current[2] else 0

    def read_id(self) -> bytes:
        """Return the ID of the node's AOF, or else the ID that the RDB file expects it to get, or else b""."""
        files, aux = self._files, self._rdb_aux
        if not files.manifest.files:  # If the snapshot had an AOF, a new one must not pass for that.
            return aux.get(ID_AUX, b"") if aux.get(_POSITION_AUX, b"").startswith(b"0 0 0 ") else b""
        return self._read_base_id() or aux.get(ID_AUX, b"")

    def _read_base_id(self) -> bytes:
        path = self._files.path(self._files.manifest.files[0])
        with suppress(FileNotFoundError), HOST.open_reader(path) as file:
            if annotation := _ID_ANNOTATION.match(file.read(_TAIL_BYTES)):
                return annotation[1]
        return self._base_aux.get(ID_AUX, b"")

    def may_hide_later_data(self) -> bool:
        """Return whether the RDB file was written last and is damaged, so that its record of the AOF may be wrong."""
        files, rdb_path = self._files, self._rdb_path
        with suppress(FileNotFoundError, IsADirectoryError):
            aof_written_s = max(HOST.stat(files.path(entry)).st_mtime for entry in files.manifest.files)
            is_equal = self._rdb_aux.get(_POSITION_AUX) == position_aux(files, 0)[_POSITION_AUX]
            return HOST.stat(rdb_path).st_mtime > aof_written_s and not is_equal and verify_checksum(rdb_path) is False
        return False


def _position(files: AofFiles, unwritten_bytes: int = 0) -> tuple[int, int, int]:
    manifest = files.manifest
    return manifest.base_number, manifest.increment_number, sum(map(files.size, manifest.files)) + unwritten_bytes


def _checksum(files: AofFiles) -> bytes:
    """Return a checksum of the end of each file, which tells an AOF from a new one of the same size."""
    crc = 0
    for entry in files.manifest.files:
        with suppress(FileNotFoundError), HOST.open_reader(files.path(entry)) as file:
            file.seek(max(0, files.size(entry) - _TAIL_BYTES))
            crc = zlib.crc32(file.read(_TAIL_BYTES), crc)
    return b"%d" % crc


def read_aux(path: PurePath) -> dict[bytes, bytes]:
    """Return the AUX fields at the start of a snapshot, as far as they are intact."""
    aux: dict[bytes, bytes] = {}
    with (
        suppress(FileNotFoundError, IsADirectoryError, RdbFormatError, rdb.NeedMoreData),
        HOST.open_reader(path) as file,
    ):
        head, position = file.read(_HEAD_BYTES), HEADER_BYTES
        while position < len(head) and head[position] == rdb.OPCODE_AUX:
            name, position = rdb.read_string(head, position + 1)
            aux[name], position = rdb.read_string(head, position)
    return aux
