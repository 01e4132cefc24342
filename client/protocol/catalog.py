"""How a command for all nodes reaches a cluster's catalog: CATALOG COVERS decides, and CATALOG RUN runs it."""

from collections.abc import Sequence
from typing import Final

from .error_texts import UNKNOWN_COMMAND, UNKNOWN_SUBCOMMAND
from .errors import ResponseError

CHANGE_EXTRA_MS: Final = 10_000.0
"""Added to the request timeout, so that a node without a majority has the time to say so."""

_EDITING_COMMANDS: Final = frozenset({b"ACL SETUSER", b"ACL DELUSER", b"ACL LOAD", b"CONFIG SET"})


def may_edit_catalog(args: Sequence[bytes]) -> bool:
    """Return whether CATALOG COVERS can answer 1 for a command."""
    return b" ".join(args[:2]).upper() in _EDITING_COMMANDS


def lacks_catalog(error: ResponseError) -> bool:
    """Return whether an error reply to CATALOG COVERS comes from a server that cannot run such changes, like Redis."""
    return error.is_cluster_disabled or UNKNOWN_COMMAND in error.message or UNKNOWN_SUBCOMMAND in error.message
