"""Keep a blocking XREAD from skipping entries when it is interrupted.

The IDs `$` and `+` refer to the end of the stream when the command arrives. Resending the command after it has blocked
would skip the entries added in between.
"""

from collections.abc import Sequence
from typing import Any, Final

from ..protocol.errors import ClientError, ConnectionLostError, TransportError
from ..protocol.resp import encode_command
from .routing import ASKING, ERROR_RULES, Next, Request, Router

RELATIVE_IDS: Final = frozenset([b"$", b"+"])


def is_tail_read(args: Sequence[bytes]) -> bool:
    """Return whether the command is an XREAD with `$` or `+` among its IDs."""
    return args[0].upper() == b"XREAD" and not RELATIVE_IDS.isdisjoint(_split_streams(args)[1])


def _split_streams(args: Sequence[bytes]) -> tuple[Sequence[bytes], Sequence[bytes]]:
    start = next((index + 1 for index, arg in enumerate(args) if arg.upper() == b"STREAMS"), len(args))
    middle = (start + len(args)) // 2
    return args[start:middle], args[middle:]


class TailReadRequest(Request):
    """A blocking XREAD with a relative ID, which is resent only if it has not blocked.

    A redirect looks the same before and after blocking, so a non-blocking XREAD of the same keys precedes the command
    as a probe. If the node rejects both, it rejected the command on arrival.
    """

    __slots__ = ()

    def __init__(self, args: Sequence[bytes], slot: int | None, extra_ms: float) -> None:
        super().__init__(b"", slot=slot, replica=True, repeatable=True, extra_ms=extra_ms, args=args)
        self._encode()

    def _encode(self) -> None:
        keys, _ = _split_streams(self.args)
        probe = encode_command([b"XREAD", b"STREAMS", *keys, *[b"$"] * len(keys)])
        command = encode_command(self.args)
        # The probe uses up the ASKING that precedes the request.
        parts = [probe, ASKING, command] if self.asking else [probe, command]
        self.payload, self.count = b"".join(parts), len(parts)

    def receive(self, replies: list[Any], router: Router, now_ms: float) -> Next:
        """Follow a rejection only if the probe was rejected too."""
        probe, reply = replies[0], replies[-1]
        next_step = router.on_reply(self, reply, now_ms)
        if type(reply) in ERROR_RULES and type(probe) not in ERROR_RULES:
            return self._abort(reply)
        self._encode()
        return next_step

    def fail(self, error: ClientError, router: Router, now_ms: float) -> Next:
        """Retry only if the command was not sent."""
        next_step = super().fail(error, router, now_ms)
        if isinstance(error, TransportError) and error.maybe_applied:
            return self._abort(error)
        self._encode()
        return next_step

    def _abort(self, cause: ClientError) -> Next:
        self.executed = True
        self.reply = ConnectionLostError(
            f"XREAD with '$' or '+' was interrupted ({cause}) and may have missed entries: resume from an explicit ID"
        )
        return Next.DONE
