"""The check of a stored format's version. docs/reference/stored-formats.md lists the formats."""

from collections.abc import Callable
from typing import Final

from ...version import VERSION

DATA_VERSION: Final = 1
"""The version of all that a node adds to Redis's RDB and AOF formats. A file without a mark has version 1."""
DATA_VERSION_AUX: Final = b"pyredis-format"
DATA_VERSION_MARK: Final = b"#PYREDIS-FORMAT:"


def check_version(subject: object, found: object, latest: int, error: Callable[[str], Exception]) -> None:
    """Raise `error` unless this release knows a version, which is a number or its digits."""
    text = found.decode(errors="replace") if isinstance(found, bytes) else str(found)
    if text not in map(str, range(1, latest + 1)):
        raise error(
            f"{subject} has format version {text[:20]}, but pyredis-cluster {VERSION} reads only up to version "
            f"{latest}. Use the release that wrote it"
        )
