"""Conversion between RESP replies and the Python values that modules use."""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any, Final

import hiredis

from ..protocol.errors import CommandError
from ..protocol.reply import LARGE_REPLY_BYTES, Resp2, array, bulk, check_reply_size, integer, simple

_INT64_LIMIT: Final = 1 << 63


class Status(str):
    """A simple string reply, such as `OK`. Line breaks are sent as spaces."""

    __slots__ = ()


class EncodedReply(bytes):
    """Exactly one value in the RESP version of `Context.protocol`, which is sent as it is. For very large replies."""

    __slots__ = ()


OK: Final = Status("OK")
"""The reply `+OK`."""


def encode_reply(value: Any, resp: Resp2) -> bytes:
    """Encode the return value of a command. Raise TypeError if it has no RESP form."""
    kind = type(value)
    if kind is bytes:
        return bulk(value)
    if value is OK:
        return b"+OK\r\n"
    return (_ENCODERS.get(kind) or _find_encoder(kind))(value, resp)


def _encode_integer(value: int, resp: Resp2) -> bytes:
    return integer(value) if -_INT64_LIMIT <= value < _INT64_LIMIT else resp.big_number(b"%d" % value)


def _encode_each(values: Iterable[Any], resp: Resp2) -> list[bytes]:
    """This is `collect`, inlined because it runs for most replies."""
    parts, size_bytes = [], 0
    for each in values:
        parts.append(part := bulk(each) if type(each) is bytes else encode_reply(each, resp))
        if (size_bytes := size_bytes + len(part)) >= LARGE_REPLY_BYTES:
            check_reply_size(size_bytes)
    return parts


def _encode_array(values: Any, resp: Resp2) -> bytes:
    return array(_encode_each(values, resp))


def _encode_map(values: Any, resp: Resp2) -> bytes:
    return resp.map(_encode_each(chain.from_iterable(values.items()), resp))


def _encode_set(values: Any, resp: Resp2) -> bytes:
    return resp.set(_encode_each(values, resp))


_ENCODERS: Final[dict[type, Callable[[Any, Resp2], bytes]]] = {
    type(None): lambda value, resp: resp.null,
    bool: lambda value, resp: resp.true if value else resp.false,
    int: _encode_integer,
    float: lambda value, resp: resp.double(value),
    bytes: lambda value, resp: bulk(bytes(value)),
    bytearray: lambda value, resp: bulk(bytes(value)),
    EncodedReply: lambda value, resp: bytes(value),
    Status: lambda value, resp: simple(encode_text(value.replace("\r", " ").replace("\n", " "))),
    str: lambda value, resp: bulk(encode_text(value)),
    list: _encode_array,
    tuple: _encode_array,
    set: _encode_set,
    frozenset: _encode_set,
    dict: _encode_map,
    CommandError: lambda value, resp: value.encode(),
}


def _find_encoder(kind: type) -> Callable[[Any, Resp2], bytes]:
    for base in kind.__mro__:
        if base in _ENCODERS:
            return _ENCODERS[base]
    raise TypeError(f"A command cannot reply with a value of type {kind.__name__}")


def encode_text(text: str) -> bytes:
    """Encode a string as UTF-8. This restores the bytes of a `str` argument that was not valid UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def decode_reply(reply: bytes) -> Any:
    """Decode a command's reply. An error becomes a `CommandError`, which is returned.

    Raises:
        CommandError: If the reply has a number beyond the range of a signed 64-bit integer or a double.
    """
    reader = hiredis.Reader(replyError=parse_error)
    reader.feed(reply)
    try:
        return reader.gets()
    except hiredis.ProtocolError as error:
        raise CommandError(f"The command ran, but the module cannot decode its reply: {error}") from None


def parse_error(line: str) -> CommandError:
    code, _, message = line.partition(" ")
    return CommandError(message, code)
