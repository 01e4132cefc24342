"""The errors of the routing core. `client.exceptions` converts them to redis-py's for callers."""

from .error_texts import CLUSTER_DISABLED


class ClientError(Exception):
    """The base class of the routing core's errors."""


class ResponseError(ClientError):
    """An error reply of a node. `code` is its first word, such as `ERR` or `WRONGTYPE`.

    A script can return any error after it has written, so the code alone does not prove that nothing ran.
    """

    @property
    def message(self) -> str:
        return str(self.args[0]) if self.args else ""

    @property
    def code(self) -> str:
        return self.message.partition(" ")[0]

    @property
    def is_busy(self) -> bool:
        """Whether the node is running a script that has exceeded `busy-reply-threshold`."""
        return self.code == "BUSY"

    @property
    def is_cluster_disabled(self) -> bool:
        """Whether this is how a standalone server or a gateway rejects a cluster command."""
        return CLUSTER_DISABLED in self.message


class RedirectError(ResponseError):
    """A redirect to another node. An empty `host` means the host that replied."""

    slot: int
    host: str
    port: int

    def __init__(self, message: str) -> None:
        super().__init__(message)
        fields = message.split(" ")
        self.slot = int(fields[1])
        host, _, port = fields[2].rpartition(":")
        self.host = host
        self.port = int(port)


class MovedError(RedirectError):
    """MOVED: the slot belongs to another node."""


class AskError(RedirectError):
    """ASK: the slot is migrating. Send this request to the other node, preceded by ASKING."""


class TryAgainError(ResponseError):
    """TRYAGAIN: the keys of a multi-key command are on both sides of a slot migration."""


class ClusterDownError(ResponseError):
    """CLUSTERDOWN: the slot is not served, or the node considers the cluster down."""


class CrossSlotError(ResponseError):
    """CROSSSLOT: the keys of one command or transaction hash to different slots."""


class ReadOnlyError(ResponseError):
    """READONLY: a write was sent to a replica."""


class LoadingError(ResponseError):
    """LOADING: the node is still reading its data set."""


class MasterDownError(ResponseError):
    """MASTERDOWN: a replica has lost its primary and doesn't serve stale data."""


class NoScriptError(ResponseError):
    """NOSCRIPT: the script is not in the node's cache."""


ERROR_BY_CODE: dict[str, type[ResponseError]] = {
    "MOVED": MovedError,
    "ASK": AskError,
    "TRYAGAIN": TryAgainError,
    "CLUSTERDOWN": ClusterDownError,
    "CROSSSLOT": CrossSlotError,
    "READONLY": ReadOnlyError,
    "LOADING": LoadingError,
    "MASTERDOWN": MasterDownError,
    "NOSCRIPT": NoScriptError,
}


def reply_error(message: str) -> ResponseError:
    """Return the typed error for the text of an error reply."""
    kind = ERROR_BY_CODE.get(message.partition(" ")[0], ResponseError)
    try:
        return kind(message)
    except ValueError, IndexError:
        # Treat a malformed redirect as a generic error, so that the decoder does not raise.
        return ResponseError(message)


class TransportError(ClientError):
    """A request or its reply was lost.

    `maybe_applied` is true if the request was sent and may have run.
    """

    maybe_applied: bool

    def __init__(self, message: str, *, maybe_applied: bool = False) -> None:
        super().__init__(message)
        self.maybe_applied = maybe_applied


class ConnectionLostError(TransportError):
    """The connection could not be opened, or the peer closed or reset it."""


class RequestTimeoutError(TransportError):
    """Connecting or reading a reply timed out. The connection is closed."""


class ProtocolViolationError(TransportError):
    """The node sent invalid RESP or a malformed reply."""


class PoolExhaustedError(ClientError):
    """No connection to a node became free within `pool_wait_ms`."""


class ClusterUnreachableError(ClientError):
    """No node answered within the allowed time and attempts. `__cause__` is the last failure."""


class NotRoutableError(ClientError):
    """The command cannot run on a pooled connection, or a cluster was asked for a database other than 0."""


class WatchError(ClientError):
    """A watched key changed before EXEC, and the transaction did not run."""
