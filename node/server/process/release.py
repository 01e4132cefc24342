"""Keep a node from importing parts of another release that was installed over its own."""

import sys
from pathlib import Path

from ... import version
from ...protocol.errors import MissingDependencyError


class ReleaseCheck:
    """An import hook that finds nothing. Code such as the search engine is imported only on first use."""

    def __init__(self) -> None:
        self._own = _read_installed_version()

    def enable(self) -> None:
        sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name.startswith("pyredis_cluster.") and _read_installed_version() != self._own:
            raise MissingDependencyError(f"the files of release {version.VERSION} were replaced. Restart this node")


def _read_installed_version() -> bytes | None:
    try:
        return Path(version.__file__).read_bytes()
    except FileNotFoundError, NotADirectoryError:
        return None
