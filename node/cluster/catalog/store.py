"""The file beside nodes.conf that has the contents of the catalog. The node's votes are in nodes.conf."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from pathlib import PurePath
from typing import Final
from zlib import crc32

from pyredis_cluster.gossip.model.member import CatalogStamp

from ...config.config import ConfigFileError
from ...host.files import TrackedPath, write_atomically
from ...host.system import HOST
from .model import Catalog, Change, Holding, pack, unpack

SUFFIX: Final = ".catalog"
DAMAGE_REMEDY: Final = (
    "Replace it with a copy from a member that is up to date. Or delete it, and start this node once with "
    "--cluster-allow-data-loss yes. If the cluster has passwords, also give it --requirepass, because it has none of "
    "the catalog's until it reaches such a member."
)


def _checksum(data: bytes) -> bytes:
    return b"CATALOG1 %08x" % crc32(data)


def read_saved(path: PurePath) -> Holding:
    """Read the file, or raise OSError, or ValueError if it is damaged."""
    return _read(path)[0]


def _read(path: PurePath) -> tuple[Holding, Sequence[str] | None]:
    header, _, data = HOST.read_file(path).partition(b"\n")
    if header != _checksum(data):
        raise ValueError("wrong checksum")
    catalog, _, _, epoch, proposal, *more = unpack(data)  # Version 0.3.0 used the other two fields.
    return Holding(Catalog.decode(catalog), epoch, proposal and Change.decode(proposal)), more[0] if more else None


class CatalogStore:
    """The catalog's file. The constructor raises ConfigFileError if the file is unreadable or damaged.

    Attributes:
        saved: What is on disk.
    """

    def __init__(self, nodes_file: str) -> None:
        self._path = TrackedPath(nodes_file + SUFFIX)
        try:
            self.saved, self._members = _read(self._path.locate())
        except FileNotFoundError:
            self.saved, self._members = Holding(), None
        except (OSError, ValueError) as error:
            raise ConfigFileError(f"Can't read the catalog {self._path.locate()}: {error}. {DAMAGE_REMEDY}") from None

    def require(self, accepted: CatalogStamp) -> None:
        """Raise ConfigFileError unless the file has at least what nodes.conf says that this node has accepted."""
        # 1. A and B revoke a user while C is down. 2. B loses this file. 3. B and C are a majority with that user.
        if not self.saved.stamp.includes(accepted):
            raise ConfigFileError(
                f"The catalog {self._path.locate()} is missing, outdated or from another cluster: this node has "
                f"voted for version {accepted.version + bool(accepted.proposal_epoch)}. {DAMAGE_REMEDY}"
            )

    def is_foreign(self, members: Collection[str]) -> bool:
        """Return whether the file was saved outside the cluster of these nodes: alone, or among other nodes."""
        # 1. A node makes a catalog alone. 2. It joins a cluster without one, and crashes before it has emptied the
        # file. Or it gets another cluster's file. 3. The cluster adopts that catalog, with its users.
        if self._members is None or len(members) == 1:  # Version 0.3.0 named no members.
            return False
        return len(self._members) < 2 or not any(each in members for each in self._members)

    def save(self, saved: Holding, *, members: Iterable[str]) -> None:
        """Replace the contents, or raise OSError. `members` are the IDs of the known nodes, with this node's first."""
        if saved != self.saved:
            members = [*dict.fromkeys(members)][:2]
            data = pack((saved.catalog, (), 0, saved.epoch, saved.proposal, members))
            write_atomically(self._path.locate(), [_checksum(data), b"\n", data], mode=0o600)
            self.saved, self._members = saved, members
