"""Incremental parsing of RESP and inline requests, with Redis's limits and error messages.

hiredis parses whatever has arrived complete and well-formed. It accepts more than Redis does and allocates what a
header announces, so it gets only input whose headers have been checked. The rest goes to the strict parser, a state
machine that applies all limits and reports all errors (Redis: processInlineBuffer and processMultibulkBuffer).
"""

import re
from typing import Any

import hiredis

from ..native.binding import overridden_in_c
from .arguments.numbers import integer_or_none
from .errors import ProtocolError
from .quoting import split_args

INLINE_MAX_BYTES = 64 * 1024
MULTIBULK_MAX_ARGUMENTS = (1 << 31) - 1
HIREDIS_MAX_BYTES = 16 * 1024
"""The most that hiredis gets at once, because it keeps a copy of its input."""
ARGUMENT_OVERHEAD_BYTES = 56
"""The estimated memory of a parsed argument, apart from its contents."""
UNAUTHENTICATED_MAX_ARGUMENTS = 10
UNAUTHENTICATED_MAX_BULK_BYTES = 16384

_ARRAY_MARK, _BULK_MARK, _ANNOTATION_MARK = b"*$#"
_ARRAY_HEADER = re.compile(rb"\*([1-9]\d{0,8})\r\n")
_BLANK_LINES = re.compile(rb"[ \t\r\n]*\n")
_BULK_HEADER = re.compile(rb"\$(0|[1-9]\d{0,8})\r\n")
_BULK_HEADER_START = re.compile(rb"(\$\d{0,19}\r?)?")
_COMMAND_START = re.compile(rb"(\*\d{0,10}\r?|#[ -~]*\r?)?")


class _LoginRequired(ProtocolError):
    """A request is too large for an unauthenticated client. An AUTH pipelined before it may change that."""


class RequestParser:
    """Parses one connection's byte stream into commands.

    After a protocol error, the preceding commands are still returned, `error` is set and nothing more is parsed.

    Attributes:
        bulk_max_bytes: The value of proto-max-bulk-len.
        authenticated: If False, Redis's tighter limits for unauthenticated clients apply.
        allows_inline: False for append-only files. In those, a line outside a command must be a `#` annotation,
            and each argument must end with CRLF.
        returns_annotations: Whether each annotation is also returned among the commands, as a single argument.
    """

    __slots__ = (
        "_args",
        "_args_bytes",
        "_buffer",
        "_bulk_bytes",
        "_remaining",
        "allows_inline",
        "annotations",
        "authenticated",
        "bulk_max_bytes",
        "error",
        "pending_bytes",
        "returns_annotations",
        "tail_bytes",
    )  # fmt: skip

    def __init__(self, bulk_max_bytes: int) -> None:
        self.bulk_max_bytes = bulk_max_bytes
        self.authenticated = True
        self.allows_inline = True
        self.returns_annotations = False
        self.annotations: list[tuple[bytes, int]] = []
        """Each annotation with the number of bytes fed after it. The caller clears the list."""
        self.error: ProtocolError | None = None
        self._buffer = bytearray()
        self._args: list[bytes] = []
        self._args_bytes = 0
        self._remaining = 0
        self._bulk_bytes = -1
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
        return (self.pending_bytes + ARGUMENT_OVERHEAD_BYTES * len(self._args)) * 9 // 8

    def can_be_completed(self) -> bool:
        """Return whether the input so far is the start of a valid append-only file."""
        if self._bulk_bytes >= 0:
            return self.error is None and self._buffer[self._bulk_bytes :] in (b"", b"\r")
        start = _BULK_HEADER_START if self._remaining else _COMMAND_START
        return self.error is None and start.fullmatch(self._buffer) is not None

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Consume a chunk and return the commands that it completes, each a non-empty list. O(len(data))."""
        buffer = self._buffer
        buffer += data
        self.tail_bytes += len(data)
        commands: list[list[bytes]] = []
        position = 0
        try:
            while position < len(buffer) and self.error is None:
                after = self._parse_with_hiredis(position, commands) or self._parse_strictly(position, commands)
                if after is None:
                    break
                position = after
                if not self._remaining:
                    self.tail_bytes = len(buffer) - position
                    if self._args:
                        commands.append(self._args)
                        self._args, self._args_bytes = [], 0
        except ProtocolError as error:
            self.error = error.with_traceback(None)  # the traceback would form a reference cycle
        del buffer[:position]
        self.pending_bytes = len(buffer) + self._args_bytes
        return commands

    def retry_after_login(self) -> list[list[bytes]] | None:
        """Continue parsing if only the limits for unauthenticated clients stopped it, and they no longer apply.

        Returns:
            The commands that are now complete, or None if the error stands.
        """
        if not self.authenticated or not isinstance(self.error, _LoginRequired):
            return None
        self.error = None
        return self.feed(b"")

    # Each of these methods returns the position in the buffer after what it has parsed, or None if that is nothing.

    def _parse_with_hiredis(self, position: int, commands: list[list[bytes]]) -> int | None:
        """Parse whole commands, or whole arguments of the current one, in a span too short to exceed a limit."""
        if not self.authenticated or self._bulk_bytes >= 0:
            return None
        stop = position + min(HIREDIS_MAX_BYTES, self.bulk_max_bytes)
        if self._remaining:
            args, end = _parse_arguments(self._buffer, position, stop, self._remaining)
            self._add_arguments(args)
        else:
            parsed, end = _parse_commands(self._buffer, position, stop)
            commands += parsed
        return end if end > position else None

    def _parse_strictly(self, position: int, commands: list[list[bytes]]) -> int | None:
        """Parse one line, or the body of one bulk string."""
        if self._bulk_bytes >= 0:
            return self._parse_bulk_body(position)
        if self._remaining:
            return self._parse_bulk_header(position)
        if self._buffer[position] == _ARRAY_MARK:
            return self._parse_array_header(position)
        return self._parse_inline(position, commands)

    def _parse_array_header(self, position: int) -> int | None:
        end = self._find_line_end(position, b"\r\n", "mbulk count string")
        if end is None:
            return None
        count = integer_or_none(self._buffer[position + 1 : end])
        if count is None or count > MULTIBULK_MAX_ARGUMENTS:
            raise ProtocolError("invalid multibulk length")
        if count > UNAUTHENTICATED_MAX_ARGUMENTS and not self.authenticated:
            raise _LoginRequired("unauthenticated multibulk length")
        self._remaining = max(0, count)
        return end + 2

    def _parse_bulk_header(self, position: int) -> int | None:
        end = self._find_line_end(position, b"\r\n", "bulk count string")
        if end is None:
            return None
        if self._buffer[position] != _BULK_MARK:
            raise ProtocolError(f"expected '$', got '{chr(self._buffer[position])}'")
        size = integer_or_none(self._buffer[position + 1 : end])
        if size is None or size < 0 or size > self.bulk_max_bytes:
            raise ProtocolError("invalid bulk length")
        if size > UNAUTHENTICATED_MAX_BULK_BYTES and not self.authenticated:
            raise _LoginRequired("unauthenticated bulk length")
        self._bulk_bytes = size
        return end + 2

    def _parse_bulk_body(self, position: int) -> int | None:
        end = position + self._bulk_bytes
        if len(self._buffer) < end + 2:
            return None
        if not self.allows_inline and not self._buffer.startswith(b"\r\n", end):
            raise ProtocolError("expected CRLF after an argument")
        self._add_arguments([bytes(memoryview(self._buffer)[position:end])])
        self._bulk_bytes = -1
        return end + 2

    def _parse_inline(self, position: int, commands: list[list[bytes]]) -> int | None:
        buffer = self._buffer
        if not self.allows_inline and buffer[position] != _ANNOTATION_MARK:
            raise ProtocolError(f"expected '*', got '{chr(buffer[position])}'")
        end = self._find_line_end(position, b"\n", "inline request")
        if end is None:
            return None
        if blank := _BLANK_LINES.match(buffer, position):
            return blank.end()
        line = bytes(buffer[position:end]).removesuffix(b"\r")
        if not self.allows_inline:
            self.annotations.append((line, len(buffer) - end - 1))
            if self.returns_annotations:
                commands.append([line])
        elif (words := split_args(line)) is None:
            raise ProtocolError("unbalanced quotes in request")
        elif words:
            commands.append(words)
        return end + 1

    # Helpers

    def _find_line_end(self, position: int, ending: bytes, description: str) -> int | None:
        """Return where a complete line's ending starts. As in Redis, only its first byte is checked."""
        end = self._buffer.find(ending[0], position)
        if end < 0 and len(self._buffer) - position > INLINE_MAX_BYTES:
            raise ProtocolError(f"too big {description}")
        return end if 0 <= end <= len(self._buffer) - len(ending) else None

    def _add_arguments(self, args: list[bytes]) -> None:
        self._args += args
        self._args_bytes += sum(map(len, args))
        self._remaining -= len(args)


@overridden_in_c("parse_commands")
def _parse_commands(buffer: bytearray, start: int, stop: int) -> tuple[list[list[bytes]], int]:
    """Return the well-formed commands with which `buffer[start:stop]` begins, and where they end."""
    count, end = 0, start
    while header := _ARRAY_HEADER.match(buffer, end, stop):
        announced = int(header[1])
        found, after = _skip_bulks(buffer, header.end(), stop, announced)
        if found < announced:
            break
        count, end = count + 1, after
    return _read_items(buffer[start:end], count), end


@overridden_in_c("parse_arguments")
def _parse_arguments(buffer: bytearray, start: int, stop: int, count: int) -> tuple[list[bytes], int]:
    """Like `_parse_commands`, for up to `count` bulk strings."""
    found, end = _skip_bulks(buffer, start, stop, count)
    return _read_items(buffer[start:end], found), end


def _read_items(data: bytearray, count: int) -> list[Any]:
    """Let hiredis parse exactly `count` values, in one call."""
    reader = hiredis.Reader()
    reader.feed(b"*%d\r\n%b" % (count, data))
    items: list[Any] = reader.gets()
    return items


def _skip_bulks(buffer: bytearray, start: int, stop: int, count: int) -> tuple[int, int]:
    """Check up to `count` bulk strings. Return how many are complete and well-formed, and where those end."""
    found = 0
    while found < count and (header := _BULK_HEADER.match(buffer, start, stop)):
        end = header.end() + int(header[1])
        if not buffer.startswith(b"\r\n", end, stop):
            break
        found, start = found + 1, end + 2
    return found, start
