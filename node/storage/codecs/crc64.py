"""CRC-64/REDIS, the checksum of RDB files and DUMP payloads.

The Jones polynomial, reflected in and out, with an initial value of 0 and no final XOR (Redis: crc64.c).
"""

from typing import Final

import anycrc

POLYNOMIAL: Final = 0xAD93D23594C935A9
_model = anycrc.CRC(64, POLYNOMIAL, 0, True, True, 0)


def crc64(data: bytes | bytearray | memoryview, crc: int = 0) -> int:
    """Return the checksum of `data`, continuing from the checksum `crc` of the preceding bytes."""
    return int(_model.calc(data, crc)) if len(data) else crc
