"""Exceptions of the cluster core."""


class ClusterError(Exception):
    """An admin command was rejected. The message has no leading error code."""


class StaleEpoch(ClusterError):
    """Slots cannot be claimed because the reserved epoch has been overtaken."""


class AnswerPending(ClusterError):
    """An admin command needs an answer from other nodes, which has been requested. Try again shortly."""


class CorruptedConfig(Exception):
    """A line of nodes.conf cannot be parsed. The argument is that line."""


class NewerConfig(Exception):
    """nodes.conf is intact, but a later release has marked the node's files as unusable for this one."""


class Dropped(Exception):
    """Received data was discarded. `reason` names its counter in CLUSTER INFO."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
