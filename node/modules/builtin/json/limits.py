"""The limits of documents and commands.

They are constants and count work instead of time, because a replica must accept exactly what its primary accepted.
"""

from typing import Final

from pyredis_cluster.node.modules.api import CommandError, check_reply_size

DEPTH_MAX: Final = 128
TEXT_BYTES_MAX: Final = 64 << 20
DOCUMENT_BYTES_MAX: Final = 512 << 20
PATH_BYTES_MAX: Final = 8192
PATH_NESTING_MAX: Final = 16
PATH_OPERATORS_MAX: Final = 128
STEPS_MAX: Final = 2_000_000
BYTES_PER_STEP: Final = 32


class Budget:
    """The work that one command does beyond reading its arguments and one copy of each document."""

    steps = 0
    reply_bytes = 0
    steps_max = STEPS_MAX

    def spend(self, steps: int) -> None:
        """Count work that is about to be done. Raise CommandError if it is too much."""
        self.steps += steps
        if self.steps > self.steps_max:
            raise CommandError(f"the command needs more than {self.steps_max} steps: use a more specific path")

    def spend_bytes(self, size_bytes: int) -> None:
        """Count data that is about to be copied or compared."""
        self.spend(size_bytes // BYTES_PER_STEP)

    def count_reply(self, size_bytes: int) -> None:
        """Count text that a read adds to its reply. Unlike the other limits, that on replies depends on the client."""
        self.reply_bytes += size_bytes
        check_reply_size(self.reply_bytes)


def depth_error() -> CommandError:
    """Return the error for a document with too many levels."""
    return CommandError(f"recursion limit exceeded: a document can be nested {DEPTH_MAX} levels deep")
