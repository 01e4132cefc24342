"""LZF, the compression of long strings in RDB files (`rdbcompression`).

Only the C extension compresses, because searching for matches would be too slow in Python. Without it, strings are
written uncompressed, which every reader accepts.
"""

from ...native.binding import native
from .errors import RdbFormatError

EXPANSION_MAX = 88
"""Three input bytes expand to at most 264. A larger declared size is rejected before any memory is allocated."""


def enable(compresses: bool) -> None:
    """Turn compression on or off for this process."""
    if native is not None:
        native.compress_strings(compresses)


def compress(string: bytes | bytearray) -> bytes | None:
    """Return the compressed data, or None if compression is off or would save fewer than four bytes."""
    return None if native is None else native.lzf_compressed(string)


def decompress(data: bytes, size: int) -> bytes:
    """Return the `size` decompressed bytes. Raise `RdbFormatError` if the data is invalid.

    A control byte n below 32 is followed by n+1 literal bytes. Any other starts a back-reference: its top three bits
    are the length minus two (if 7, the next byte is added), and its low five bits and one more byte are the distance
    minus one.
    """
    string: bytes | None = None if native is None else native.lzf_decompressed(data, size)
    if string is not None:
        return string
    if size > len(data) * EXPANSION_MAX:
        raise RdbFormatError("LZF string claims an impossible length")
    out = bytearray()
    position = 0
    end = len(data)
    try:
        while position < end:
            control = data[position]
            position += 1
            if control < 32:
                stop = position + control + 1
                if stop > end:
                    raise RdbFormatError("LZF literal run is truncated", position)
                out += data[position:stop]
                position = stop
                continue
            length = control >> 5
            if length == 7:
                length += data[position]
                position += 1
            length += 2
            distance = ((control & 31) << 8 | data[position]) + 1
            position += 1
            start = len(out) - distance
            if start < 0:
                raise RdbFormatError("LZF back reference points before the start", position)
            out += (out[start : start + length] * (length // distance + 1))[:length]  # An overlap repeats.
    except IndexError:
        raise RdbFormatError("LZF back reference is truncated", position) from None
    if len(out) != size:
        raise RdbFormatError("LZF string does not match its declared length", position)
    return bytes(out)
