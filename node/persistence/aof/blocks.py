"""Checksums in an AOF. Each write is one *block*: an annotation, which Redis skips, and whole transactions.

    #CRC:<size>:<size>:<unsynced>:<CRC-32>

The numbers are hexadecimal. The size is repeated, because a wrong one would make the rest of the file look like a torn
write. `unsynced` counts the bytes before the block that a power cut may still tear. The CRC also covers that number and
the block's offset. Commands outside blocks are accepted, because Redis may have written any part of a file.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO, Final
from zlib import crc32

from ...native.binding import overridden_in_c

MARK: Final = b"#CRC:"
READ_BYTES: Final = 1 << 18
_HEADER: Final = re.compile(MARK + rb"([0-9a-f]{1,12}):\1:([0-9a-f]{1,12}):([0-9a-f]{8})\r\n")
_HEADER_START: Final = re.compile(MARK + rb"[0-9a-f:]{0,47}\r?")
_HEADER_MAX_BYTES: Final = 54
_HEADER_REMAINS: Final = re.compile(rb":[0-9a-f]+:[0-9a-f]{8}$|[^ -~]")


def encode_header(chunks: Iterable[bytes], offset: int, unsynced_bytes: int) -> bytes:
    """Return the annotation for a block that starts at this offset of its file."""
    size, crc = 0, offset + unsynced_bytes
    for chunk in chunks:
        size, crc = size + len(chunk), crc32(chunk, crc)
    return b"#CRC:%x:%x:%x:%08x\r\n" % (size, size, unsynced_bytes, crc)


def is_damaged_header(annotation: bytes) -> bool:
    return _HEADER_REMAINS.search(annotation) is not None


class BlockReader:
    """Reads a file from `offset`, which is then that of the first byte not returned. Zeros at its end are left out."""

    def __init__(self, file: BinaryIO, offset: int) -> None:
        self.offset = offset
        self._file = file
        self._has_blocks = False
        self._buffer, self._buffer_offset = b"", offset
        self.size = self.end = file.seek(0, os.SEEK_END)
        while self.end > offset:
            start = file.seek(max(offset, self.end - READ_BYTES))
            self.end = start + len(file.read(self.end - start).rstrip(b"\0"))
            if self.end > start:
                break

    def _buffer_next(self, size: int) -> int:
        """Get the next `size` bytes into the buffer, as far as they exist, and return their index."""
        if min(self.end, self.offset + size) > self._buffer_offset + len(self._buffer):
            self._buffer_offset = self._file.seek(self.offset)
            self._buffer = self._file.read(min(max(size, READ_BYTES), self.end - self.offset))
        return self.offset - self._buffer_offset

    def is_at_block(self) -> bool:
        start = self._buffer_next(_HEADER_MAX_BYTES)
        return self._buffer.startswith(MARK, start)

    def read_unchecked(self) -> bytes:
        """Return the bytes up to the next place where a block may start."""
        start = self._buffer_next(_HEADER_MAX_BYTES)
        if (stop := self._buffer.find(MARK, start + 1)) < 0:
            stop = max(start + 1, len(self._buffer) - len(MARK))
        self.offset += stop - start
        return self._buffer[start:stop]

    def read_blocks(self) -> bytes:
        """Return the contents of the next valid blocks, or b"" if the first is not one."""
        start = self._buffer_next(_HEADER_MAX_BYTES)
        if header := _HEADER.match(self._buffer, start):
            start = self._buffer_next(len(header[0]) + int(header[1], 16))
        contents, stop = _read_blocks(self._buffer, start, self._buffer_offset, crc32)
        self.offset, self._has_blocks = self.offset + stop - start, True
        return b"".join(contents)

    def is_torn(self, offset: int) -> bool:
        """Return whether the invalid bytes at `offset` are a write that a crash has interrupted, rather than damage.

        Such a write is cut short, or has zeros for a sector that never reached the disk.
        """
        self._file.seek(offset)
        head = self._file.read(min(_HEADER_MAX_BYTES, self.end - offset))
        header = _HEADER.match(head)
        stop = offset + (len(header[0]) + int(header[1], 16) if header else len(head))
        if stop > self.end or _HEADER_START.fullmatch(head):
            return True
        # A value may have zeros, but a header or a block's last byte may not. One flipped bit makes no more than one.
        self._file.seek(stop - 1)
        has_hole = self._file.read(1) == b"\0" if header else b"\0\0" in head and not head.startswith(b"*")
        return (
            has_hole
            and max(self._list_synced_sizes(offset), default=offset if self._has_blocks else self.end) <= offset
        )

    def _list_synced_sizes(self, offset: int) -> Iterator[int]:
        """Yield how much of the file was durable when each of the later blocks was written."""
        for start in range(offset, self.end, READ_BYTES):
            self._file.seek(start)
            for header in _HEADER.finditer(self._file.read(READ_BYTES + _HEADER_MAX_BYTES)):
                yield start + header.start() - int(header[2], 16)


@overridden_in_c("read_aof_blocks")
def _read_blocks(
    buffer: bytes, start: int, buffer_offset: int, checksum: Callable[[bytes, int], int]
) -> tuple[list[bytes], int]:
    """Return the contents of the valid blocks at `buffer[start:]`, and the index after them."""
    contents = []
    while header := _HEADER.match(buffer, start):
        stop = header.end() + int(header[1], 16)
        content = buffer[header.end() : stop]
        if stop > len(buffer) or checksum(content, buffer_offset + start + int(header[2], 16)) != int(header[3], 16):
            break
        contents.append(content)
        start = stop
    return contents, start
