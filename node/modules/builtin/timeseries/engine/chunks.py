"""Immutable runs of samples, whose timestamps and values are each compressed with pcodec."""

from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from pcodec import ChunkConfig, DeltaSpec, wrapped

Array = NDArray[Any]
Block = tuple[Array, Array]
"""Ascending timestamps, and their values."""

TIME: Final = np.dtype("<i8")
VALUE: Final = np.dtype("<f8")
SAMPLE_BYTES: Final = 16
SAMPLES_MAX: Final = 8192

_COMPRESSOR: Final = wrapped.FileCompressor()
_CONFIG: Final = ChunkConfig(compression_level=4, delta_spec=DeltaSpec.try_consecutive(1))
_HEADER: Final = b"\4\1"
"""The version of pcodec's format, which all its 1.x releases write."""
_DECOMPRESSOR: Final = wrapped.FileDecompressor.new(_HEADER)[0]
_MODE_BYTES: Final = {0: 0, 1: 8, 2: 8, 3: 1}
"""The size of the parameter of each mode but the dictionary mode."""
_CONSECUTIVE_DELTAS: Final = 1


class Chunk(NamedTuple):
    """At least one sample. A column with exactly eight bytes for each is not compressed."""

    first_ms: int
    last_ms: int
    length: int
    times: bytes
    values: bytes

    @classmethod
    def encode(cls, times: Array, values: Array, *, compress: bool) -> Chunk:
        encode = _compress if compress else np.ndarray.tobytes
        return cls(int(times[0]), int(times[-1]), len(times), encode(times), encode(values))

    @classmethod
    def load(cls, length: int, times: bytes, values: bytes) -> Chunk:
        """Create a chunk from untrusted columns, or raise ValueError."""
        if not 0 < length <= SAMPLES_MAX:
            raise ValueError("invalid chunk length")
        if not all(len(column) == 8 * length or _has_bounded_decoder(column) for column in (times, values)):
            raise ValueError("unsupported compression")
        try:
            decoded, _ = decode([cls(0, 0, length, times, values)])
        except BaseException as error:  # A panic in Rust is not an Exception.
            raise ValueError(f"corrupt chunk: {error}") from None
        if decoded[0] < 0 or (decoded[1:] <= decoded[:-1]).any():
            raise ValueError("the timestamps are not ascending")
        return cls(int(decoded[0]), int(decoded[-1]), length, times, values)

    def get(self, time_ms: int) -> float | None:
        """Return the value at a time up to `last_ms`. The values are decoded only if there is one."""
        _decompress(self.times, "i64", times := np.empty(self.length, TIME))
        if times[at := times.searchsorted(time_ms)] != time_ms:
            return None
        _decompress(self.values, "f64", values := np.empty(self.length, VALUE))
        return float(values[at])

    @property
    def size_bytes(self) -> int:
        return len(self.times) + len(self.values)


def decode(chunks: list[Chunk]) -> Block:
    """Return the samples of consecutive chunks in new arrays."""
    total, at = sum(chunk.length for chunk in chunks), 0
    times, values = np.empty(total, TIME), np.empty(total, VALUE)
    for chunk in chunks:
        _decompress(chunk.times, "i64", times[at : at + chunk.length])
        _decompress(chunk.values, "f64", values[at : at + chunk.length])
        at += chunk.length
    return times, values


def _compress(column: Array) -> bytes:
    compressor = _COMPRESSOR.chunk_compressor(column, _CONFIG)
    data: bytes = compressor.write_meta() + compressor.write_page(0)
    return data if len(data) < column.nbytes and _has_bounded_decoder(data) else column.tobytes()


def _decompress(data: bytes, kind: str, out: Array) -> None:
    if len(data) == out.nbytes:
        out[:] = np.frombuffer(data, out.dtype)
    else:
        decompressor, page_at = _DECOMPRESSOR.chunk_decompressor(data, kind)
        decompressor.read_page_into(data[page_at:], len(out), out)


def _has_bounded_decoder(data: bytes) -> bool:
    """Return whether a column uses neither a dictionary nor a window, for which it could demand any amount of memory.

    It starts with four bits for the mode, the mode's parameter, and four bits for the delta encoding.
    """
    at = _MODE_BYTES.get(data[0] & 15) if data else None
    return at is not None and at < len(data) and data[at] >> 4 <= _CONSECUTIVE_DELTAS
