"""The recipes' exceptions, and what a client's exceptions mean."""

import errno
import ssl
from collections.abc import Iterator
from enum import Enum, auto

from ..protocol.error_texts import MAX_CLIENTS
from ..protocol.errors import NotRoutableError, RequestTimeoutError

_REJECTION_CODES = ("BUSY ", "CLUSTERDOWN ", "MASTERDOWN ", "MISCONF ", "NOREPLICAS ", "TRYAGAIN ")
"""Temporary errors for which some of redis-py's clients have no exception class."""
_NO_CONNECTION_MESSAGES = ("No connection available.", MAX_CLIENTS)
"""Errors that redis-py can raise as a plain ConnectionError or ResponseError."""
_TLS_REJECTIONS = ("CERTIFICATE", "UNKNOWN_CA", "ALERT_HANDSHAKE_FAILURE", "PROTOCOL_VERSION", "UNSUPPORTED_PROTOCOL")
_CAUSES_MAX = 16


class UnavailableError(Exception):
    """The server did not answer in time, or cannot serve the request at present. The request may still take effect."""


class OverloadedError(UnavailableError):
    """The client got no reply although the server was healthy. This is no outage, so nothing fails open."""


class BacklogFullError(Exception):
    """A `WriteBehindCache` has too many unwritten keys to accept another. Nothing was changed."""


class Failure(Enum):
    """Why a request failed."""

    LOGIN = auto()  # A password, certificate, cipher or TLS version was rejected.
    NO_SCRIPT = auto()
    MISTAKE = auto()  # Waiting would not help, as with a key of the wrong type.
    REJECTED = auto()  # The server cannot serve it at present.
    NO_CONNECTION = auto()  # It was not sent: the pool, the file descriptors or `maxclients` are used up.
    TIMEOUT = auto()
    DISCONNECTED = auto()


OUTAGES = frozenset([Failure.REJECTED, Failure.TIMEOUT, Failure.DISCONNECTED])
"""The failures that an outage can cause."""


def classify(error: BaseException, handled: BaseException | None) -> Failure:
    """Return what a client's exception means. Clients wrap the specific errors in general ones, so causes count too.

    Args:
        error: The client's exception.
        handled: The exception that the application was handling when it made the call. It is no cause.
    """
    from redis import exceptions  # slow to import, and already loaded by the client

    general = OSError, exceptions.ConnectionError, exceptions.ClusterError, exceptions.RedisClusterException
    default = Failure.DISCONNECTED if isinstance(error, general) else Failure.MISTAKE
    return next(filter(None, map(_classify_specific, _walk_causes(error, handled))), default)


def _walk_causes(error: BaseException | None, handled: BaseException | None) -> Iterator[BaseException]:
    for _ in range(_CAUSES_MAX):
        if error is None or error is handled:
            return
        yield error
        error = error.__cause__ or error.__context__


def _classify_specific(error: BaseException) -> Failure | None:
    from redis import exceptions

    match error:
        case exceptions.AuthenticationError() | exceptions.AuthorizationError():
            return Failure.LOGIN
        case ssl.SSLError() if any(reason in str(error) for reason in _TLS_REJECTIONS):
            return Failure.LOGIN
        case exceptions.RedisError() if str(error).startswith(_NO_CONNECTION_MESSAGES):
            return Failure.NO_CONNECTION
        case exceptions.NoScriptError():
            return Failure.NO_SCRIPT
        case (
            exceptions.AskError()  # includes MOVED
            | exceptions.BusyLoadingError()
            | exceptions.ClusterDownError()  # includes MASTERDOWN
            | exceptions.OutOfMemoryError()
            | exceptions.ReadOnlyError()
            | exceptions.TryAgainError()
        ):
            return Failure.REJECTED
        case exceptions.ResponseError() | NotRoutableError():
            return Failure.REJECTED if str(error).startswith(_REJECTION_CODES) else Failure.MISTAKE
        case exceptions.MaxConnectionsError() | OSError(errno=errno.EMFILE | errno.ENFILE):
            return Failure.NO_CONNECTION
        case exceptions.TimeoutError() | RequestTimeoutError() | TimeoutError():
            return Failure.TIMEOUT
    return None
