"""Checksums in an AOF. Each write is one *block*: an annotation, which Redis skips, and whole transactions.

    #CRC:<size>:<size>:<unsynced>:<CRC-32>

The numbers are hexadecimal. The size is repeated, because a wrong one would make the rest of the file look like a torn
write. `unsynced` counts the bytes before the block that a power cut may still tear. The CRC also covers that number and
the block's offset. Commands outside blocks are accepted, because Redis may have written any part of a file.
"""

import os
import re
from collections.abc import Callable, Iterable
from typing import BinaryIO, Final
from zlib import crc32

from ...native.binding import overridden_in_c

MARK: Final = b"#CRC:"
READ_BYTES: Final = 1 << 18
_HEADER: Final = re.compile(MARK + rb"([0-9a-f]{1,12}):\1:([0-9a-f]{1,12}):([0-9a-f]{8})\r\n")
_HEADER_START: Final = re.compile(MARK + rb"[0-9a-f:]{0,47}\r?")
_HEADER_MAX_BYTES: Final = 54
_HEADER_REMAINS: Final = re.compile(rb":[0-9a-f]+:[0-9a-f]{8}$|[^ -~]")
_UNIX_LINE: Final = re.compile(rb"[*#][ -~]*\n")
_PAGE_MIN_BYTES: Final = 64
"""A power cut loses aligned multiples of this size."""
_HOLE_IN_ANNOTATIONS: Final = re.compile(rb"(?:#TS:\d+\r\n)*(?:#[\w:]*\r?)?(\0+)")


def encode_header(chunks: Iterable[bytes], offset: int, unsynced_bytes: int) -> bytes:
    """Return the annotation for a block that starts at this offset of its file."""
    size, crc = 0, offset + unsynced_bytes
    for chunk in chunks:
        size, crc = size + len(chunk), crc32(chunk, crc)
    return b"#CRC:%x:%x:%x:%08x\r\n" % (size, size, unsynced_bytes, crc)


def is_damaged_header(annotation: bytes) -> bool:
    return _HEADER_REMAINS.search(annotation) is not None


class BlockReader:
    """Reads a file from `offset`, which is then that of the first byte not returned. Zeros at its end are left out.

    Args:
        synced_size: How much of the file is known to have been synced, or None if no node is known to append to it.
    """

    def __init__(self, file: BinaryIO, offset: int, synced_size: int | None) -> None:
        self.offset = offset
        self._file = file
        self.synced_size = synced_size or 0
        self._next_write = synced_size
        """Where a node would have appended: after the last valid block, or after what was synced."""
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
            self._buffer_offset, self._buffer = self.offset, self._read_at(self.offset, max(size, READ_BYTES))
        return self.offset - self._buffer_offset

    def is_at_block(self) -> bool:
        start = self._buffer_next(_HEADER_MAX_BYTES)
        return self._buffer.startswith(MARK, start)

    def read_unchecked(self) -> bytes:
        """Return the bytes up to the next place where a block may start."""
        start = self._buffer_next(_HEADER_MAX_BYTES)
        if (stop := self._buffer.find(MARK, start + 1)) < 0:
            stop = max(start + 1, len(self._buffer) - len(MARK))
        if self.offset < self.synced_size:
            stop = min(stop, start + self.synced_size - self.offset)
        self.offset += stop - start
        return self._buffer[start:stop]

    def read_blocks(self) -> bytes:
        """Return the contents of the next valid blocks, or b"" if the first is not one."""
        start = self._buffer_next(_HEADER_MAX_BYTES)
        if header := _HEADER.match(self._buffer, start):
            start = self._buffer_next(len(header[0]) + int(header[1], 16))
        contents, stop = _read_blocks(self._buffer, start, self._buffer_offset, crc32)
        self.offset += stop - start
        self._next_write = max(self.offset, self.synced_size)
        return b"".join(contents)

    def is_cut_short(self, offset: int) -> bool:
        """Return whether the file ends within the block at `offset`."""
        head = self._read_at(offset, _HEADER_MAX_BYTES)
        if header := _HEADER.match(head):
            return offset + len(header[0]) + int(header[1], 16) > self.end
        return _HEADER_START.fullmatch(head) is not None

    def has_unix_line_end(self, offset: int) -> bool:
        return _UNIX_LINE.match(self._read_at(offset, _HEADER_MAX_BYTES)) is not None

    def has_lost_page(self, offset: int) -> bool:
        """Return whether the invalid write at `offset` has the zeros that a power cut leaves, and was not synced."""
        return self._has_hole(offset) and not self._was_synced(offset)

    def _has_hole(self, offset: int) -> bool:
        # A value may have zeros, but an annotation or a block's last byte may not.
        if content := self._read_block_at(offset).partition(b"\n")[2]:
            return content.endswith(b"\0") or bytes(_PAGE_MIN_BYTES) in content
        if self._next_write is None:
            return False
        hole = _HOLE_IN_ANNOTATIONS.match(self._read_at(self._next_write, 2 * _HEADER_MAX_BYTES))
        return hole is not None and (len(hole[1]) > 1 or (self._next_write + hole.end()) % _PAGE_MIN_BYTES == 0)

    def _was_synced(self, offset: int) -> bool:
        if offset < self.synced_size:
            return True
        for start in range(offset, self.end, READ_BYTES):
            for header in _HEADER.finditer(self._read_at(start, READ_BYTES + _HEADER_MAX_BYTES)):
                later = start + header.start()
                # Only a valid block counts, because a value may look like a header.
                if later - int(header[2], 16) > offset and _read_blocks(self._read_block_at(later), 0, later, crc32)[0]:
                    return True
        return False

    def _read_block_at(self, offset: int) -> bytes:
        """Return a block with its header, unchecked, or b"" if no header is there."""
        header = _HEADER.match(self._read_at(offset, _HEADER_MAX_BYTES))
        return self._read_at(offset, len(header[0]) + int(header[1], 16)) if header else b""

    def _read_at(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(max(0, min(size, self.end - offset)))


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
