"""CRC-64/REDIS, the checksum of RDB files and DUMP payloads.

The Jones polynomial, reflected in and out, with an initial value of 0 and no final XOR (Redis: crc64.c).
"""

from __future__ import annotations

from typing import Final

import anycrc

POLYNOMIAL: Final = 0xAD93D23594C935A9
_REFLECTED: Final = int(f"{POLYNOMIAL:064b}"[::-1], 2)
_model = anycrc.CRC(64, POLYNOMIAL, 0, True, True, 0)


def crc64(data: bytes | bytearray | memoryview, crc: int = 0) -> int:
    """Return the checksum of `data`, continuing from the checksum `crc` of the preceding bytes."""
    return int(_model.calc(data, crc)) if len(data) else crc


def _table() -> tuple[int, ...]:
    table = []
    for byte in range(256):
        crc = byte
        for _ in range(8):
            crc = crc >> 1 ^ (_REFLECTED if crc & 1 else 0)
        table.append(crc)
    return tuple(table)


_TABLE: Final = _table()


def crc64_by_table(data: bytes, crc: int = 0) -> int:
    """Compute the same as `crc64` one byte at a time, as a reference for tests."""
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 255] ^ crc >> 8
    return crc
