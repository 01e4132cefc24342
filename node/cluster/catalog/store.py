"""The file beside nodes.conf that has this node's catalog, and its vote on the next version."""

from __future__ import annotations

from pathlib import PurePath
from typing import Final, NamedTuple
from zlib import crc32

from ...config.config import ConfigFileError
from ...host.files import TrackedPath, write_atomically
from ...host.system import HOST
from .model import Catalog, Change, pack, unpack

SUFFIX: Final = ".catalog"
DAMAGE_REMEDY: Final = "Replace it with a copy from another member of the cluster."


class Saved(NamedTuple):
    """The contents of the file.

    Attributes:
        unused: Keeps the place of a field of version 0.3.0.
        promised: The ballot below which this node accepts no change.
        accepted: The last change that it has accepted, in `accepted_ballot`.
    """

    catalog: Catalog = Catalog()
    unused: tuple[()] = ()
    promised: int = 0
    accepted_ballot: int = 0
    accepted: Change | None = None


def _checksum(data: bytes) -> bytes:
    return b"CATALOG1 %08x" % crc32(data)


def read_saved(path: PurePath) -> Saved:
    """Read the file, or raise OSError, or ValueError if it is damaged."""
    header, _, data = HOST.read_file(path).partition(b"\n")
    if header != _checksum(data):
        raise ValueError("wrong checksum")
    catalog, _, promised, accepted_ballot, accepted, *_ = unpack(data)
    change = Change.decode(accepted) if accepted else None
    return Saved(Catalog.decode(catalog), (), promised, accepted_ballot, change)


class CatalogStore:
    """`saved` is always on disk. The constructor raises ConfigFileError if the file is unreadable or damaged."""

    def __init__(self, nodes_file: str) -> None:
        self._path = TrackedPath(nodes_file + SUFFIX)
        try:
            self.saved = read_saved(self._path.locate())
        except FileNotFoundError:
            self.saved = Saved()
        except (OSError, ValueError) as error:
            raise ConfigFileError(f"Can't read the catalog {self._path.locate()}: {error}. {DAMAGE_REMEDY}") from None

    def save(self, saved: Saved) -> None:
        """Replace the contents, or raise OSError."""
        if saved != self.saved:
            data = pack(saved)
            write_atomically(self._path.locate(), [_checksum(data), b"\n", data], mode=0o600)
            self.saved = saved
