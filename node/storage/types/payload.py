"""The payload of DUMP and RESTORE: an RDB type code, the value, a u16 RDB version and a CRC-64 of all that."""

from typing import Any, Final

from ...native.binding import native
from ...protocol.reply import collect
from ..codecs import rdb
from ..codecs.crc64 import crc64
from ..codecs.errors import RdbFormatError
from .base import Limits, encode_value, packing_limits, read_value
from .readers import PartsReader

_FOOTER_BYTES: Final = 10


class PayloadFooterError(RdbFormatError):
    """A payload has an unsupported version or a wrong checksum."""


def dump_value(value: Any) -> bytes:
    """Return the DUMP payload of a value. O(n)."""
    if native is not None and (body := native.rdb_entry(None, value, None)) is not None:
        return seal(body)
    return dump_in_chunks(value)


def dump_in_chunks(value: Any) -> bytes:
    """Like `dump_value`, but slower, and a read command stops as soon as it has reached its reply's limit."""
    rdb_type, chunks = encode_value(value)
    version = rdb.VERSION_WRITTEN if rdb_type < rdb.TYPE_FOREIGN_MIN else rdb.VERSION_WITH_FIELD_TTLS
    if rdb_type == rdb.TYPE_ARRAY:
        version = rdb.VERSION_WITH_ARRAYS
    return seal(b"%c%b" % (rdb_type, b"".join(collect(chunks))), version)


def seal(body: bytes, version: int = rdb.VERSION_WRITTEN) -> bytes:
    """Append the version and the checksum, for DUMP and FUNCTION DUMP."""
    sealed = b"%b%c\x00" % (body, version)
    return sealed + crc64(sealed).to_bytes(8, "little")


def unseal(payload: bytes, *, verify_checksum: bool = True, accepts_newer: bool = False) -> bytes:
    """Check and remove the footer. Raise `PayloadFooterError` if it is invalid."""
    body_bytes = len(payload) - _FOOTER_BYTES
    if body_bytes < 0:
        raise PayloadFooterError("payload has no footer")
    intact = not verify_checksum or crc64(payload) == 0  # Data that is followed by its CRC has the CRC 0.
    if has_newer_version(payload):  # Redis 8.10 replicates HIMPORT as a RESTORE without a checksum.
        intact = accepts_newer and (intact or not any(payload[body_bytes + 2 :]))
    if not intact:
        raise PayloadFooterError("payload has a wrong version or checksum", body_bytes)
    return payload[:body_bytes]


def payload_version(payload: bytes) -> int:
    """Return the RDB version in a payload's footer."""
    return int.from_bytes(payload[-_FOOTER_BYTES : 2 - _FOOTER_BYTES], "little")


def has_newer_version(payload: bytes) -> bool:
    """Return whether a payload's version is too new for a node."""
    return rdb.VERSION_MAX < payload_version(payload) != rdb.VERSION_VALKEY


def load_value(payload: bytes, limits: Limits, *, verify_checksum: bool = True, may_pack: bool = False) -> Any:
    """Decode a DUMP payload, validating it as Redis does with `sanitize-dump-payload yes`. O(n).

    With `may_pack`, a small collection may be returned packed, which is much faster than packing it afterwards.

    Raises:
        PayloadFooterError: If the footer is invalid.
        RdbFormatError: If the value is invalid.
    """
    body = unseal(payload, verify_checksum=verify_checksum, accepts_newer=limits.reads_newer_rdb)
    if not body:
        raise RdbFormatError("payload has no value")
    if may_pack and native is not None and (value := native.rdb_value(body, packing_limits(limits))) is not None:
        return value
    try:
        rdb_type = rdb.qualified_type(body[0], is_valkey=payload_version(payload) >= rdb.VERSION_VALKEY)
        value, position = read_value(rdb_type, body, 1, limits)
        if isinstance(value, PartsReader):
            while value.remaining:
                position = value.read(body, position)
            value = value.build(limits)
    except rdb.NeedMoreData:
        raise RdbFormatError("value is truncated", len(body)) from None
    if value is None or position != len(body):
        raise RdbFormatError("value is empty or followed by extra bytes", position)
    return value
