"""The replies of HRANDFIELD, SRANDMEMBER and ZRANDMEMBER, which a negative count can make arbitrarily long."""

from collections.abc import Callable
from typing import Final

from ..execution.client import Client
from ..protocol.errors import CommandError
from ..protocol.reply import EMPTY_BULK, collect

REPEATS_MAX: Final = 16 << 20
_BATCH_REPEATS: Final = 4096


def sample_reply(client: Client, count: int, encode_sample: Callable[[int], bytes]) -> bytes:
    """Return the array that `encode_sample` returns for `count`. Many repeats are drawn in batches, up to the limit."""
    if count >= -_BATCH_REPEATS:
        return encode_sample(count)
    if -count > REPEATS_MAX:
        if client.config.client_output_buffer_limit["normal"].hard_bytes:
            client.admit_reply(-count * len(EMPTY_BULK))
        raise CommandError("value is out of range")
    length = 0

    def encode_batch(remaining: int) -> bytes:
        nonlocal length
        header, _, elements = encode_sample(max(remaining, -_BATCH_REPEATS)).partition(b"\r\n")
        length += int(header[1:])
        return elements

    batches = collect(map(encode_batch, range(count, 0, _BATCH_REPEATS)))
    return b"".join([b"*%d\r\n" % length, *batches])
