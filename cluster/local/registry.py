"""Where this user's local clusters are: a link to each one's directory, so that they are found from any folder.

It is a convenience. Where the home directory can't be written, clusters work as well and are only not listed.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path

_LINKS_MAX = 10_000


def state_home() -> Path | None:
    """state_home() -> the directory for what this user's command line remembers, or None without a home.

    Source: the XDG base directory specification.
    """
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
    """register(absolute directory): remember that a cluster is there."""
    link = _link(directory)
    if link is not None:
        with suppress(OSError):
            link.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            link.unlink(missing_ok=True)
            link.symlink_to(directory)


def unregister(directory: Path) -> None:
    """unregister(absolute directory): forget it. May be called again."""
    link = _link(directory)
    if link is not None:
        with suppress(OSError):
            link.unlink(missing_ok=True)


def registered() -> list[Path]:
    """registered() -> the directories that were registered, in order; some may hold no cluster any more."""
    home = state_home()
    if home is None:
        return []
    found = []
    with suppress(OSError):
        for link in list((home / "clusters").iterdir())[:_LINKS_MAX]:
            with suppress(OSError):
                found.append(link.readlink())
    return sorted(found)
