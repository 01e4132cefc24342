"""A caller's command, and the plan that turns it into requests and their replies into a result."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ..protocol.errors import ClientError, ConnectionLostError, ResponseError
from .routing import Nodes, Request

Converter = Callable[[Any], Any]
RAISE: Final = object()
"""The default `Command.error_result`: an error reply stays an error."""


class Command:
    """A command and the function (`convert`) that turns its reply into the caller's result.

    If `nodes` is set, each of them gets the command once, without redirects or retries, and `gather` merges their
    results, which are keyed by "host:port". `error_result` is returned in place of an error reply.
    """

    __slots__ = ("args", "convert", "error_result", "gather", "nodes")

    def __init__(
        self,
        args: Sequence[bytes],
        convert: Converter | None = None,
        nodes: Nodes | None = None,
        gather: Callable[[dict[str, Any]], Any] | None = None,
        error_result: Any = RAISE,
    ) -> None:
        self.args = args
        self.convert = convert
        self.nodes = nodes
        self.gather = gather
        self.error_result = error_result

    def result(self, reply: Any) -> Any:
        """Convert a reply to the caller's result. A ClientError is returned, not raised."""
        if isinstance(reply, ClientError):
            return self.error_result if self.error_result is not RAISE and isinstance(reply, ResponseError) else reply
        return reply if self.convert is None else self.convert(reply)


@dataclass(slots=True)
class Plan:
    """The requests that one command turns into, and how their replies become one result.

    A barrier (FLUSHALL, KEYS) may touch any key, so a pipeline runs it after all earlier commands have finished.
    With `needs_one_success`, one request that succeeds hides the rejections of the others.
    """

    command: Command
    requests: list[Request]
    combine: Callable[[list[Any]], Any] | None = None
    is_barrier: bool = False
    needs_one_success: bool = False

    def outcome(self) -> Any:
        """Return the command's result or its ClientError."""
        if self.needs_one_success:
            reply = min(self.requests, key=_rank_outcome).reply
        elif self.combine is None:
            reply = self.requests[0].reply
        else:
            replies = [request.reply for request in self.requests]
            failed = self._find_error()
            if failed is None and self.command.nodes is not None:
                return self.combine(replies)
            reply = self.combine(replies) if failed is None else failed
        return self.command.result(reply)

    def result(self) -> Any:
        """Return the command's result, or raise its ClientError."""
        outcome = self.outcome()
        if isinstance(outcome, ClientError):
            raise outcome
        return outcome

    def _find_error(self) -> ClientError | None:
        """Pick the error to report for several parts, without claiming that a partial write did not run."""
        failed = [request for request in self.requests if isinstance(request.reply, ClientError)]
        if not failed:
            return None
        first = next((request for request in failed if request.is_lost_write), failed[0])
        error: ClientError = first.reply
        is_partial = not first.repeatable and len(failed) < len(self.requests)
        if is_partial and not first.is_lost_write and not isinstance(error, ResponseError):
            return ConnectionLostError(f"the command ran on only some nodes: {error}", maybe_applied=True)
        return error


def _rank_outcome(request: Request) -> tuple[bool, ...]:
    """Put an unknown outcome first, then a success, and last the NOTBUSY of the nodes that have nothing to kill."""
    reply = request.reply
    is_idle = isinstance(reply, ResponseError) and reply.code == "NOTBUSY"
    return not request.is_lost_write, isinstance(reply, ClientError), is_idle


def is_wait(command: Command) -> bool:
    """Return whether a command concerns the earlier writes of its connection. It is therefore no pipeline barrier."""
    return command.args[0].upper() in (b"WAIT", b"WAITAOF")


def pin_dependent_reads(plans: list[Plan], *, is_standalone: bool) -> None:
    """Send reads to the primary if the pipeline also writes to their slot, or to the one server."""
    writes = [(plan, request) for plan in plans for request in plan.requests if not request.repeatable]
    slots = {request.slot for _, request in writes}
    writes_everywhere = any(plan.is_barrier for plan, _ in writes)
    for plan in plans:
        for request in plan.requests:
            if is_standalone and writes:  # Like the writes, it has no slot then, which keeps retries in order.
                request.replica, request.slot = False, None
            elif writes_everywhere or request.slot in slots or (plan.is_barrier and slots):
                request.replica = False
