"""Requests inside MULTI/EXEC: transactions and scripts.

A script can write and then return any error, including MOVED or TRYAGAIN. Inside MULTI the two cannot be confused:
a node's rejection is a top-level reply, and a script's output is an element of EXEC's array.
"""

from collections.abc import Sequence
from typing import Any, Final

from ..protocol.errors import ResponseError
from ..protocol.resp import encode_command, encode_commands
from .routing import ERROR_RULES, Next, Request, Router, last_reply

MULTI: Final = encode_command([b"MULTI"])
EXEC: Final = encode_command([b"EXEC"])


class TransactionRequest(Request):
    """Commands between MULTI and EXEC. The reply is EXEC's, or the reason for an EXECABORT."""

    __slots__ = ()

    def __init__(self, commands: Sequence[Sequence[bytes]], slot: int | None) -> None:
        super().__init__(MULTI + encode_commands(commands) + EXEC, slot=slot, count=len(commands) + 2)

    def receive(self, replies: list[Any], router: Router, now_ms: float) -> Next:
        if isinstance(replies[0], ResponseError):  # without MULTI, the commands may have run one by one
            return router.on_result(self, replies[0])
        return super().receive(replies, router, now_ms)


class ScriptRequest(TransactionRequest):
    """A script or function call. The reply is the script's own.

    Attributes:
        ran_in_multi: Whether the node accepted the enclosing transaction.
    """

    __slots__ = ("ran_in_multi",)

    def __init__(self, args: Sequence[bytes], slot: int | None, *, read_only: bool = False) -> None:
        super().__init__([args], slot)
        self.args = args
        self.replica = self.repeatable = read_only
        self.ran_in_multi = False

    def use_digest(self, sha: bytes) -> None:
        """Try this EVAL as an EVALSHA first. SCRIPT EXISTS tells a real NOSCRIPT from the script's own."""
        self._wrap([b"SCRIPT", b"EXISTS", sha], [b"EVALSHA", sha, *self.args[2:]])

    def _wrap(self, *commands: Sequence[bytes]) -> None:
        self.payload, self.count = MULTI + encode_commands(commands) + EXEC, len(commands) + 2

    def receive(self, replies: list[Any], router: Router, now_ms: float) -> Next:
        if self.count == 1:
            return router.on_result(self, replies[0])
        if isinstance(replies[0], ResponseError):  # MULTI was denied, so the script was not queued but called
            return router.on_result(self, replies[-2])
        uses_digest = self.count == 4  # MULTI, SCRIPT EXISTS, EVALSHA and EXEC
        if isinstance(results := replies[-1], list):
            self.ran_in_multi = True
            if not uses_digest or results[0] != [0]:
                return router.on_result(self, results[-1])
            self.reply = results[-1]
        else:
            self.reply = last_reply(replies)
            if type(self.reply) in ERROR_RULES:
                return router.on_reply(self, self.reply, now_ms)
        # The script did not run. The wrapping may be the cause: a node over maxmemory queues nothing, for example.
        if uses_digest:
            self._wrap(self.args)
        else:
            self.payload, self.count = encode_command(self.args), 1
        return Next.NOW
