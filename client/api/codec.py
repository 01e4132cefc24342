"""Convert between text and bytes with a client's `encoding` and `encoding_errors`."""

from collections.abc import Callable, Iterable
from typing import Any

from ..core.plans import Converter
from ..protocol.resp import Argument, to_args, to_bytes
from ..transport.options import ClientOptions


class Codec:
    """Encodes arguments and decodes replies.

    The routing core must be able to recover a reply's bytes, so connections decode only the default encoding, which is
    lossless. Replies in any other encoding arrive as bytes, and are decoded here after the request has finished.

    Attributes:
        encoding: The names of the codec and of its error handler.
        must_decode: Whether replies are left for `decode`.
        encode_all: A function that converts arguments to bytes. It raises TypeError for an unsupported type.
    """

    def __init__(self, options: ClientOptions) -> None:
        self.encoding = options.encoding, options.encoding_errors
        self.must_decode = options.decode_responses and not options.decodes_on_connection
        self.encode_all: Callable[[Iterable[Argument]], list[bytes]] = (
            to_args if options.has_default_encoding else options.encode_all
        )

    def encode(self, argument: Argument) -> bytes:
        """Convert one argument to bytes."""
        return argument.encode(*self.encoding) if isinstance(argument, str) else to_bytes(argument)

    def decode(self, reply: Any) -> Any:
        """Apply `decode_responses` to a reply, unless its connection already has."""
        if not self.must_decode:
            return reply
        if isinstance(reply, bytes):
            return reply.decode(*self.encoding)
        if isinstance(reply, list):
            return [self.decode(item) for item in reply]
        if isinstance(reply, dict):
            return {self.decode(name): self.decode(value) for name, value in reply.items()}
        return reply

    def decode_before(self, convert: Converter | None) -> Converter | None:
        """Return a converter that decodes a reply and passes it to `convert`."""
        if not self.must_decode:
            return convert
        return self.decode if convert is None else lambda reply: convert(self.decode(reply))
