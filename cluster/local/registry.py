"""A per-user list of local clusters, stored as symlinks, so that commands can find them from any directory.

If the home directory is read-only, clusters still work but are not listed.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

_LINKS_MAX = 10_000


def state_home() -> Path | None:
    """Return this program's XDG state directory, or None if the user has no home directory."""
    configured = Path(os.environ.get("XDG_STATE_HOME", ""))
    try:
        base = configured if configured.is_absolute() else Path.home() / ".local" / "state"
    except RuntimeError:
        return None
    return base / "pyredis-cluster"


def _link(directory: Path) -> Path | None:
    home = state_home()
    if home is None:
        return None
    return home / "clusters" / hashlib.sha256(os.fsencode(directory)).hexdigest()[:16]


def register(directory: Path) -> None:
    """Record the absolute path of a cluster's directory. Idempotent."""
    directory = directory.resolve()
    link = _link(directory)
    if link is not None and str(directory) not in map(os.path.realpath, registered()):
        with suppress(OSError):
            link.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            link.unlink(missing_ok=True)
            link.symlink_to(directory)


def unregister(directory: Path) -> None:
    """Forget a cluster's directory. Idempotent."""
    link = _link(directory)
    if link is not None:
        with suppress(OSError):
            link.unlink(missing_ok=True)


def registered() -> list[Path]:
    """Return the registered directories, sorted. Some may no longer hold a cluster."""
    home = state_home()
    if home is None:
        return []
    found = []
    with suppress(OSError):
        for link in list((home / "clusters").iterdir())[:_LINKS_MAX]:
            with suppress(OSError):
                found.append(link.readlink())
    return sorted(found)
