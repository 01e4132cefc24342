"""Errors of the command line and the testing package. Each message is complete and can be printed as it is."""


class OperatorError(Exception):
    """An administrative operation failed. The base class of the other errors in this module."""


class PlanError(OperatorError):
    """The requested layout or slot move is impossible."""


class LaunchError(OperatorError):
    """A local node could not be started, stopped or found."""


class DirectoryLocked(LaunchError):
    """Another command is starting, stopping, adding or removing a local cluster's nodes."""


class NodeUnreachable(OperatorError):
    """A node refused the connection, timed out or disconnected during a reply."""


class NodeRefused(OperatorError):
    """A node replied with an error.

    Attributes:
        message: The error reply as the node sent it.
        code: The first word of the reply, such as `ERR` or `NOPERM`.
    """

    def __init__(self, address: object, command: str, message: str) -> None:
        super().__init__(f"{address} refused {command}: {message}")
        self.message = message
        self.code = message.partition(" ")[0]


class ClusterUnready(OperatorError):
    """The cluster did not reach the expected state in time."""


class MigrationFailed(OperatorError):
    """Slots could not be migrated."""
