"""Encode RESP commands, and decode RESP2 and RESP3 replies with hiredis.

The node also uses `encode_command`, so it accepts only `bytes`. Convert other arguments with `to_bytes`.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final

import hiredis

from .errors import ProtocolViolationError, reply_error

Argument = bytes | bytearray | memoryview | str | int | float

_SHORT_ARGUMENT_BYTES: Final = 1024
# Looking a short length up is faster than formatting it.
_HEADERS: Final = [b"\r\n$%d\r\n" % length for length in range(_SHORT_ARGUMENT_BYTES)]


def encode_command(args: Sequence[bytes]) -> bytes:
    """Encode a command as a RESP array of bulk strings.

    On CPython 3.11 a short SET takes 0.15 us, against 0.22 us with % formatting and 0.29 us with hiredis.pack_command.
    """
    headers = _HEADERS
    try:
        count = len(args)
        if count == 3:
            name, key, value = args
            return b"".join(
                (b"*3", headers[len(name)], name, headers[len(key)], key, headers[len(value)], value, b"\r\n")
            )
        if count == 2:
            name, key = args
            return b"".join((b"*2", headers[len(name)], name, headers[len(key)], key, b"\r\n"))
        parts = [b"*%d" % count]
        append = parts.append
        for argument in args:
            append(headers[len(argument)])
            append(argument)
        append(b"\r\n")
        return b"".join(parts)
    except IndexError:
        return _encode_long(args)


def _encode_long(args: Sequence[bytes]) -> bytes:
    parts = [b"*%d\r\n" % len(args)]
    for argument in args:
        parts += (b"$%d\r\n" % len(argument), argument, b"\r\n")
    return b"".join(parts)


def encode_commands(commands: Iterable[Sequence[bytes]]) -> bytes:
    """Encode several commands as a pipeline."""
    return b"".join(map(encode_command, commands))


def to_bytes(value: Argument) -> bytes:
    """Convert an argument to bytes as redis-py does.

    Strings are encoded as UTF-8. Surrogates from `decode_responses` become the original bytes again.

    Raises:
        TypeError: For any other type, including bool and None.
    """
    kind = type(value)
    if kind is bytes:
        return value  # type: ignore[return-value]
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape")
    if isinstance(value, bool):
        raise TypeError("Invalid argument type 'bool': expected bytes, str, int or float")
    if isinstance(value, int):
        return b"%d" % value
    if isinstance(value, float):
        return repr(float(value)).encode()
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    raise TypeError(f"Invalid argument type {kind.__name__!r}: expected bytes, str, int or float")


def to_args(args: Iterable[Argument]) -> list[bytes]:
    """Apply `to_bytes` to each argument."""
    return [arg if type(arg) is bytes else to_bytes(arg) for arg in args]


class _Incomplete:
    """The type of INCOMPLETE."""

    def __repr__(self) -> str:
        return "INCOMPLETE"


INCOMPLETE: Final = _Incomplete()

PushNotification: Final = hiredis.PushNotification


class ReplyDecoder:
    """An incremental reply decoder. Error replies, also inside arrays, become ResponseError objects.

    Strings are `bytes`, or `str` with `decode_responses` (UTF-8, with invalid bytes escaped as surrogates). RESP3 maps
    become dicts, sets become lists, big numbers become their digits, and pushes become `PushNotification` lists.
    """

    __slots__ = ("_reader", "feed", "has_data")

    def __init__(self, *, decode_responses: bool = False) -> None:
        self._reader = hiredis.Reader(
            protocolError=ProtocolViolationError,
            replyError=reply_error,
            encoding="utf-8" if decode_responses else None,
            errors="surrogateescape",
            notEnoughData=INCOMPLETE,
        )
        self.feed = self._reader.feed
        self.has_data = self._reader.has_data

    def next_reply(self) -> Any:
        """Return the next complete reply or INCOMPLETE, or raise ProtocolViolationError."""
        try:
            return self._reader.gets()
        except TypeError as error:
            # hiredis cannot build a dict from a RESP3 map that has an array as a key.
            raise ProtocolViolationError(f"unsupported reply: {error}") from error
