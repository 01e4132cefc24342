"""The copies of moved keys that release 0.4.0 wrote during MIGRATE. A file that is left may have the only copies."""

import re
from pathlib import PurePath

from ...host.files import list_matching
from ...host.system import HOST


class MovedKeys:
    """Finds those files at startup, so that `check` can report them."""

    def __init__(self, dbfilename: str) -> None:
        self._kept = list_matching(PurePath(HOST.getcwd()), rf"moved-keys-\d+-[0-9a-f]+-{re.escape(dbfilename)}\.resp")

    def kept_paths(self) -> list[PurePath]:
        """Return the files that the operator has not removed."""
        self._kept = [path for path in self._kept if HOST.exists(path)]
        return self._kept
