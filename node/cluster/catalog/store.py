"""The file beside nodes.conf that has the contents of the catalog. The node's votes are in nodes.conf."""

import re
from collections.abc import Collection, Iterable, Sequence
from pathlib import PurePath
from typing import Any, Final
from zlib import crc32

from pyredis_cluster.gossip.model.member import NO_CATALOG
from pyredis_cluster.gossip.model.nodes_conf import SavedState

from ...config.config import ConfigFileError
from ...host.files import TrackedPath, write_atomically
from ...host.system import HOST
from ...storage.codecs.versions import check_version
from .model import Catalog, Change, Holding, pack, unpack

SUFFIX: Final = ".catalog"
VERSION: Final = 1
DAMAGE_REMEDY: Final = (
    "Replace it with a copy from a member that is up to date. Or delete it, and start this node once with "
    "--cluster-allow-data-loss yes. If the cluster has passwords, also give it --requirepass, because it has none of "
    "the catalog's until it reaches such a member."
)


class LaterCatalogError(ValueError):
    """A later release has written the file."""


def _checksum(data: bytes) -> bytes:
    return b"CATALOG%d %08x" % (VERSION, crc32(data))


def read_saved(path: PurePath) -> Holding:
    """Read the file, or raise OSError, or ValueError if it is damaged or from a later release."""
    return _read(path)[0]


def _read(path: PurePath) -> tuple[Holding, Sequence[str] | None]:
    header, _, data = HOST.read_file(path).partition(b"\n")
    if marked := re.match(rb"CATALOG([1-9]\d*) ", header):
        check_version(path, marked[1], VERSION, LaterCatalogError)
    if header != _checksum(data):
        raise ValueError("wrong checksum")
    catalog, _, _, epoch, proposal, members, *_ = _upgrade(unpack(data))
    return Holding(Catalog.decode(catalog), epoch, proposal and Change.decode(proposal)), members


def _upgrade(fields: tuple[Any, ...]) -> tuple[Any, ...]:
    """Add the members, which 0.3.0 did not record. Only that release used the second and third fields."""
    return (*fields, None) if len(fields) == 5 else fields


class CatalogStore:
    """The catalog's file. The constructor raises ConfigFileError if the file is unreadable or damaged.

    Attributes:
        saved: What is on disk. The file also names two of the nodes that have shared it, or only its writer.
    """

    def __init__(self, nodes_file: str) -> None:
        self._path = TrackedPath(nodes_file + SUFFIX)
        try:
            self.saved, self._members = _read(self._path.locate())
        except FileNotFoundError:
            self.saved, self._members = Holding(), None
        except LaterCatalogError as error:
            raise ConfigFileError(str(error)) from None
        except (OSError, ValueError) as error:
            raise ConfigFileError(f"Can't read the catalog {self._path.locate()}: {error}. {DAMAGE_REMEDY}") from None

    def require_match(self, state: SavedState | None) -> None:
        """Raise ConfigFileError unless this file belongs to the state from nodes.conf, which may be missing."""
        vote = NO_CATALOG if state is None else state.catalog_vote.stamp
        # 1. A and B revoke a user while C is down. 2. B loses this file. 3. B and C are a majority with that user.
        if not self.saved.stamp.includes(vote):
            raise ConfigFileError(
                f"The catalog {self._path.locate()} is missing, outdated or from another cluster: this node has "
                f"voted for version {vote.version + bool(vote.proposal_epoch)}. {DAMAGE_REMEDY}"
            )
        # 1. A node keeps this file, but not its nodes.conf. 2. It founds a cluster, which gets the old ID and users.
        if not vote.version and self._is_foreign(state.records if state else ()) and not self.is_obsolete(state):
            raise ConfigFileError(
                f"The catalog {self._path.locate()} is from another cluster, or this node has lost its nodes.conf. "
                "Restore the right file. To start a new node, delete the catalog too, and give the node a password."
            )

    def is_obsolete(self, state: SavedState | None) -> bool:
        """Return whether the node has crashed before it could empty this file, after a join or a reset."""
        if state is None or state.catalog_vote.stamp.version or self._members is None:
            return False
        if len(state.records) > 1:
            return len(self._members) < 2 and not self._is_foreign(state.records)
        has_left = len(self._members) > 1 or self._is_foreign(state.records)
        return has_left and not state.records[state.my_id].slots

    def _is_foreign(self, known: Collection[str]) -> bool:
        return bool(self.saved.stamp.version and self._members and not any(each in known for each in self._members))

    def save(self, saved: Holding, *, members: Iterable[str]) -> None:
        """Replace the contents, or raise OSError. `members` are the IDs of the known nodes, with this node's first."""
        if saved != self.saved:
            members = [*dict.fromkeys(members)][:2]
            data = pack((saved.catalog, (), 0, saved.epoch, saved.proposal, members))
            write_atomically(self._path.locate(), [_checksum(data), b"\n", data])
            self.saved, self._members = saved, members
