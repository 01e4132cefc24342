"""The version of everything that members send to each other. docs/internals/protocol.md says how to change it."""

from typing import Final

PROTOCOL_VERSION: Final = 11
"""A release raises this by at most one."""
PROTOCOL_VERSION_MIN: Final = 10
"""The oldest version that this one works with, and that can start from its files."""
PROTOCOL_VERSION_MAX: Final = PROTOCOL_VERSION + 1
"""The next version has to work with this one."""


def is_compatible(version: int) -> bool:
    return PROTOCOL_VERSION_MIN <= version <= PROTOCOL_VERSION_MAX


def explain_incompatibility(version: int) -> str:
    """Say why a node is refused, in a phrase whose subject is that node."""
    return (
        f"uses cluster bus version {version}, which is too {'old' if version < PROTOCOL_VERSION else 'new'}: this node "
        f"works with versions {PROTOCOL_VERSION_MIN} to {PROTOCOL_VERSION_MAX}. Upgrade by one release at a time"
    )
