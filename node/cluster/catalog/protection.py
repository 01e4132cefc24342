"""Keep a node that has lost its catalog from serving the data that the catalog's passwords have protected.

A marker file beside the data records the protection. The data files cannot, because they may be older than the first
password, and because a backup has to load anywhere.
"""

from contextlib import suppress
from pathlib import PurePath
from typing import Final

from ...config.config import Config
from ...execution.acl.users import Users
from ...host.files import write_atomically
from ...host.system import HOST
from ...storage.codecs.errors import LoadError
from .model import Catalog, Holding

_TEXT: Final = b"While this file exists, the data beside it needs the cluster's catalog or another password.\n"


class ProtectionMarker:
    """Create it before any client can change the users. `catalog` is the one with which the node starts."""

    def __init__(self, config: Config, users: Users, catalog: Catalog) -> None:
        self._config = config
        self._users = users
        self.is_exposed = HOST.exists(self._path) and not (catalog.stamp.version or users.default.needs_password)
        """Whether the data files may have protected keys, although clients need no password."""

    @property
    def _path(self) -> PurePath:
        return PurePath(f"{self._config.dbfilename}.protected")

    def on_catalog_saved(self, catalog: Catalog) -> None:
        """Record whether the catalog in effect protects the data, or raise OSError."""
        if not catalog.stamp.version:  # After CLUSTER RESET, the data files may still have the cluster's keys.
            return
        self.is_exposed = False
        is_open = self._users.default.is_unrestricted and not self._users.default.needs_password
        if is_open or not Holding(catalog).has_credentials:
            self._remove()
        elif not HOST.exists(self._path):
            write_atomically(self._path, [_TEXT])

    def on_data_loaded(self, *, has_keys: bool) -> None:
        """Raise LoadError if anyone could now read keys that have been protected."""
        if not self.is_exposed:
            return
        if has_keys:
            raise LoadError(
                "The users in a cluster's catalog have protected this data, but this node has no catalog and no "
                "password. Restore the catalog's file, or start the node with --requirepass. "
                f"To serve the data without a password, delete {HOST.absolute(self._path)}."
            )
        self._remove()

    def _remove(self) -> None:
        with suppress(OSError):  # A leftover marker exposes nothing.
            HOST.unlink(self._path)
