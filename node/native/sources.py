"""A digest of the C sources. The build runs this file on its own, so it imports only the standard library."""

from hashlib import blake2b
from pathlib import Path

DIGEST_BYTES = 16


def sources_digest(directory: Path) -> str | None:
    """Hash the names and contents of all C files below `directory`. Return None if there are none, as in a wheel."""
    files = sorted(directory.rglob("*.[ch]"))
    digest = blake2b(digest_size=DIGEST_BYTES)
    for path in files:
        content = path.read_bytes()
        digest.update(b"%b %d\n%b" % (path.name.encode(), len(content), content))
    return digest.hexdigest() if files else None
