"""What an operation can ask its driver to do.

An operation is a generator that yields effects. Its driver performs each one, and resumes the generator with the result
or raises the exception in it.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any

from ..transport import clock

Command = tuple[str | bytes | int, ...]


@dataclass(slots=True)
class Request:
    """Send a command and return its undecoded reply, or raise `UnavailableError`.

    Attributes:
        key: The command's first key.
        fallback: A command to send instead if the reply is NOSCRIPT.
        undo: A command to send if this one may have run, but the caller does not get its reply.
        can_skip: Whether an open breaker may keep it from being sent. A write or an invalidation is always tried.
        can_resend: Whether to send it once more if it gets no reply from a healthy node.
        is_started: Whether it has had its turn among the requests for an async client.
        is_abandoned: Whether the caller has given up, so that it must no longer be sent.
    """

    command: Command
    key: bytes
    fallback: Command | None = None
    undo: Command | None = None
    can_skip: bool = False
    can_resend: bool = False
    is_started: bool = False
    is_abandoned: bool = False
    created_s: float = field(default_factory=clock.monotonic)


@dataclass(slots=True)
class Call:
    """Call a function. With an async client, await its result if that is awaitable."""

    function: Callable[[], Any]


@dataclass(slots=True)
class CallBlocking:
    """Call a function that blocks. With an async client, it runs in a worker thread."""

    function: Callable[[], Any]


@dataclass(slots=True)
class Sleep:
    """Wait for `duration_s`."""

    duration_s: float


Effect = Request | Call | CallBlocking | Sleep
type Operation[T] = Generator[Effect, Any, T]
