"""Incremental parsing of RESP and inline requests, with Redis's limits and error messages.

hiredis is the fast path. It is only fed chunks that start at a command boundary, and its result is only used for
complete commands that consist of bulk strings. Everything else goes to the strict parser, a state machine that
validates each header (Redis: processInlineBuffer and processMultibulkBuffer in networking.c). The strict parser hands
back to hiredis at the next command boundary.
"""

from __future__ import annotations

import os
import re
from itertools import chain
from typing import Any

import hiredis
from pyredis_cluster.client.protocol.resp import encode_command

from ..native.binding import overridden_in_c
from .errors import ProtocolError
from .quoting import split_args

INLINE_MAX_BYTES = 64 * 1024
MULTIBULK_MAX_ARGUMENTS = (1 << 31) - 1
SINGLE_COMMAND_MAX_BYTES = 512
"""A chunk up to this size is first tried as a single command, without hiredis."""
ARGUMENT_OVERHEAD_BYTES = 56
"""The estimated memory of a parsed argument, apart from its contents."""
UNAUTHENTICATED_MAX_ARGUMENTS = 10
UNAUTHENTICATED_MAX_BULK_BYTES = 16384

# hiredis allocates 8 bytes for each declared element, so counts of five or more digits go to the strict parser.
_LARGE_COUNT = re.compile(rb"\*\d{5}")
_ARRAY_MARK = 42  # `*`
_ANNOTATION_MARK = 35  # `#`

# An unguessable sentinel that is fed after each chunk. If hiredis returns it at the top level, the chunk ended at a
# command boundary.
_BOUNDARY = os.urandom(16)
_BOUNDARY_BULK = b"$16\r\n" + _BOUNDARY + b"\r\n"
_ONLY_BYTES = {bytes}
_ONLY_LISTS = {list}


class _LoginRequired(ProtocolError):
    """A request is too large for an unauthenticated client. An AUTH pipelined before it may change that."""


class RequestParser:
    """Parses one connection's byte stream into commands.

    After a protocol error, the preceding commands are still returned, `error` is set and nothing more is parsed.

    Attributes:
        bulk_max_bytes: The value of proto-max-bulk-len.
        authenticated: If False, Redis's tighter limits for unauthenticated clients apply.
        allows_inline: False for append-only files, in which a line outside a command must be a `#` annotation.
    """

    __slots__ = (
        "_args",
        "_args_bytes",
        "_buffer",
        "_bulk_bytes",
        "_gets",
        "_large",
        "_large_bytes",
        "_reader",
        "_remaining",
        "allows_inline",
        "annotations",
        "authenticated",
        "bulk_max_bytes",
        "error",
        "pending_bytes",
        "tail_bytes",
    )  # fmt: skip

    def __init__(self, bulk_max_bytes: int) -> None:
        self.bulk_max_bytes = bulk_max_bytes
        self.authenticated = True
        self.allows_inline = True
        self.annotations: list[tuple[bytes, int]] = []
        """Each annotation with the number of bytes fed after it. The caller clears the list."""
        self.error: ProtocolError | None = None
        self._reader = hiredis.Reader()
        self._gets = self._reader.gets
        self._buffer = bytearray()
        self._args: list[bytes] = []
        self._args_bytes = 0
        self._remaining = 0
        self._bulk_bytes = -1
        self._large: bytes | None = None
        """A partly received large argument, which the C extension fills in place (big_arg.c)."""
        self._large_bytes = 0
        """How much of `_large` has been received."""
        self.pending_bytes = 0
        """The number of buffered bytes of an incomplete command."""
        self.tail_bytes = 0
        """The number of bytes fed after the last complete command. A replica's offset excludes them."""

    @property
    def wanted_bytes(self) -> int:
        """The total size of the incomplete command's arguments whose headers have arrived."""
        return self._args_bytes + max(0, self._bulk_bytes)

    @property
    def expected_bytes(self) -> int:
        """The estimated size of the whole command, extrapolated from the arguments received so far."""
        return max(self.wanted_bytes, self._args_bytes + self._remaining * self._args_bytes // max(1, len(self._args)))

    @property
    def held_max_bytes(self) -> int:
        """An upper bound on the incomplete command's memory, allowing one eighth for over-allocation."""
        return (self.pending_bytes + len(self._large or b"") + ARGUMENT_OVERHEAD_BYTES * len(self._args)) * 9 // 8

    @overridden_in_c("parser_feed")
    def feed(self, data: bytes) -> list[list[bytes]]:
        """Consume a chunk and return the commands that it completes, each a non-empty list. O(len(data))."""
        if self._remaining or self._buffer or not self.authenticated:
            return self._feed_strict(data, may_hand_over=self.authenticated)
        if data[0] == _ARRAY_MARK:
            if len(data) <= SINGLE_COMMAND_MAX_BYTES and data.find(b"\n*") < 0:
                # The split is correct if it encodes back to the chunk. This takes a third of hiredis's time.
                args = data.split(b"\r\n")[2::2]
                if args and encode_command(args) == data:
                    return [args]
            commands = self._feed_hiredis(data)
            if commands is not None:
                return commands
        elif self.allows_inline and b"\n*" not in data and len(data) <= INLINE_MAX_BYTES:
            return self._feed_inline(data)
        return self._feed_strict(data, may_hand_over=False)

    def retry_after_login(self) -> list[list[bytes]] | None:
        """Continue parsing if only the limits for unauthenticated clients stopped it, and they no longer apply.

        Returns:
            The commands that are now complete, or None if the error stands.
        """
        if not self.authenticated or not isinstance(self.error, _LoginRequired):
            return None
        self.error = None
        return self._feed_strict(b"", may_hand_over=False)

    def _feed_hiredis(self, data: bytes) -> list[list[bytes]] | None:
        """Parse a chunk with hiredis. Return None if it may contain anything but arrays of bulk strings.

        hiredis does not distinguish simple strings, big numbers and verbatim strings (`+`, `(`, `=`) from bulks.
        """
        if (
            _LARGE_COUNT.search(data)
            or (43 in data and b"\n+" in data)  # searching for one byte first is ten times as fast
            or (40 in data and b"\n(" in data)
            or (61 in data and b"\n=" in data)
        ):
            return None
        reader = self._reader
        reader.feed(data)
        reader.feed(_BOUNDARY_BULK)
        commands: list[Any] = []
        try:
            commands.extend(iter(self._gets, False))
            at_boundary = commands[-1:] == [_BOUNDARY]
        except (hiredis.HiredisError, TypeError):  # TypeError: a map with an unhashable key
            at_boundary = False  # the strict parser reports the error after the valid commands
        if at_boundary:
            commands.pop()
        else:
            self._reader = hiredis.Reader()
            self._gets = self._reader.gets
        if (
            set(map(type, commands)) != _ONLY_LISTS
            or set(map(type, chain.from_iterable(commands))) != _ONLY_BYTES
            or [] in commands
        ):
            return None
        if not at_boundary:
            end = _keep_complete(commands, len(data))
            commands += self._feed_strict(data[end:], may_hand_over=False)
        return commands

    def _feed_inline(self, data: bytes) -> list[list[bytes]]:
        """Parse complete inline commands without quotes, or fall back to the strict parser."""
        lines = data.split(b"\n")
        if b'"' in data or b"'" in data or b"\0" in data or lines[-1]:
            return self._feed_strict(data, may_hand_over=False)
        return [words for words in map(bytes.split, lines) if words]

    def _feed_strict(self, data: bytes, may_hand_over: bool) -> list[list[bytes]]:
        buffer = self._buffer
        if self._large is not None:
            buffer += memoryview(self._large)[: self._large_bytes]
            self._large = None
        buffer += data
        commands: list[list[bytes]] = []
        self.tail_bytes += len(data)
        self.pending_bytes = len(buffer) + self._args_bytes
        if self.error is not None or len(buffer) < self._bulk_bytes + 2:
            return commands
        view = bytes(buffer)
        position = 0
        try:
            while position < len(view):
                if not self._remaining:
                    after = self._parse_first_line(view, position, commands)
                else:
                    after = self._parse_argument(view, position)
                    if after >= 0 and not self._remaining:
                        commands.append(self._args)
                        self._args = []
                        self._args_bytes = 0
                if after < 0:
                    break
                position = after
                if not self._remaining:
                    self.tail_bytes = len(view) - position
                    if may_hand_over and self.tail_bytes and view[position] == _ARRAY_MARK:
                        buffer.clear()
                        self.tail_bytes = self.pending_bytes = 0
                        return commands + self.feed(view[position:])
        except ProtocolError as error:
            self.error = error.with_traceback(None)  # the traceback would form a reference cycle
        del buffer[:position]
        self.pending_bytes = len(buffer) + self._args_bytes
        return commands

    def _parse_first_line(self, view: bytes, position: int, commands: list[list[bytes]]) -> int:
        """Parse a command's first line. Return the position after it, or -1 if it is incomplete."""
        if view[position] != _ARRAY_MARK:
            return self._parse_inline(view, position, commands)
        end = view.find(b"\r", position)
        if end < 0:
            if len(view) - position > INLINE_MAX_BYTES:
                raise ProtocolError("too big mbulk count string")
            return -1
        if end + 1 >= len(view):
            return -1
        count = _parse_length(view[position + 1 : end])
        if count is None or count > MULTIBULK_MAX_ARGUMENTS:
            raise ProtocolError("invalid multibulk length")
        if count > UNAUTHENTICATED_MAX_ARGUMENTS and not self.authenticated:
            raise _LoginRequired("unauthenticated multibulk length")
        if count > 0:
            self._remaining = count
        return end + 2

    def _parse_inline(self, view: bytes, position: int, commands: list[list[bytes]]) -> int:
        if not self.allows_inline and view[position] != _ANNOTATION_MARK:
            raise ProtocolError(f"expected '*', got '{chr(view[position])}'")
        end = view.find(b"\n", position)
        if end < 0:
            if len(view) - position > INLINE_MAX_BYTES:
                raise ProtocolError("too big inline request")
            return -1
        if not self.allows_inline:
            self.annotations.append((view[position:end].removesuffix(b"\r"), len(view) - end - 1))
            return end + 1
        words = split_args(view[position:end].removesuffix(b"\r"))
        if words is None:
            raise ProtocolError("unbalanced quotes in request")
        if words:
            commands.append(words)
        return end + 1

    def _parse_argument(self, view: bytes, position: int) -> int:
        """Parse a bulk string's header or body. Return the position after it, or -1 if it is incomplete."""
        if self._bulk_bytes < 0:
            end = view.find(b"\r", position)
            if end < 0:
                if len(view) - position > INLINE_MAX_BYTES:
                    raise ProtocolError("too big bulk count string")
                return -1
            if end + 1 >= len(view):
                return -1
            if view[position] != 36:  # `$`
                raise ProtocolError(f"expected '$', got '{chr(view[position])}'")
            size = _parse_length(view[position + 1 : end])
            if size is None or size < 0 or size > self.bulk_max_bytes:
                raise ProtocolError("invalid bulk length")
            if size > UNAUTHENTICATED_MAX_BULK_BYTES and not self.authenticated:
                raise _LoginRequired("unauthenticated bulk length")
            self._bulk_bytes = size
            return end + 2
        stop = position + self._bulk_bytes
        if len(view) < stop + 2:
            return -1
        self._args.append(view[position:stop])
        self._args_bytes += self._bulk_bytes
        self._remaining -= 1
        self._bulk_bytes = -1
        return stop + 2


def _keep_complete(commands: list[list[bytes]], size: int) -> int:
    """Drop the commands that extend beyond the first `size` bytes, and return where the rest end.

    hiredis only accepts canonical lengths, so each command is exactly as long as its encoding.
    """
    end = 0
    for count, args in enumerate(commands):
        after = end + len(encode_command(args))
        if after > size:
            del commands[count:]
            break
        end = after
    return end


def _parse_length(digits: bytes) -> int | None:
    """Parse a canonical 64-bit integer, or return None (Redis: string2ll)."""
    if not re.fullmatch(rb"0|-?[1-9]\d{0,18}", digits):
        return None
    value = int(digits)
    return value if -(1 << 63) <= value < 1 << 63 else None
