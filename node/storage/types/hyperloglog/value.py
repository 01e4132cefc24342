"""HyperLogLog: cardinality estimates in 12 KB, with a standard error of 0.81% (Redis: hyperloglog.c).

A value is a string that matches Redis's byte for byte: `HYLL`, the encoding, three zeros, the cached cardinality
(8 bytes, little-endian, with the highest bit set if it is stale) and 16,384 registers. The dense encoding has six bits
per register. The sparse one has runs: 00xxxxxx (x+1 zeros), 01xxxxxx yyyyyyyy (up to 16,384 zeros) and 1vvvvvxx
(x+1 registers of value v+1).
"""

import re
from collections.abc import Iterator
from itertools import compress
from math import inf, sqrt
from operator import gt

from pyredis_cluster.node.native.binding import overridden_in_c
from pyredis_cluster.node.protocol.errors import CommandError

MAGIC = b"HYLL"
DENSE = 0
SPARSE = 1
HEADER_BYTES = 16
REGISTERS = 1 << 14
DENSE_BYTES = HEADER_BYTES + REGISTERS * 6 // 8
EMPTY = MAGIC + bytes([SPARSE]) + bytes(11) + b"\x7f\xff"
"""A single run of zeros."""

_ENCODING_AT = 4
_STALE_AT = 15
_STALE = 128
"""The bit of the byte at `_STALE_AT` that marks the cached cardinality as stale."""
_INDEX_BITS = 14
_HASH_BITS = 64 - _INDEX_BITS
_UINT64 = (1 << 64) - 1
_SEED = 0xADC83B19
_FACTOR = 0xC6A4A7935BD1E995
"""Redis's seed for MurmurHash64A, and that algorithm's multiplier."""
_SPARSE_VALUE_MAX = 32
_ZERO_RUN_MAX = 64
_VALUE_RUN_MAX = 4
_SPLIT_MAX_BYTES = 5
"""The most bytes that splitting a run can produce, before neighboring runs are merged."""

_MERGE_RUNS = 5
"""The number of runs that are checked for merging after a change."""

STANDARD_ERROR = 1.04 / sqrt(REGISTERS)
_ALPHA = 0.721347520444481703680
"""0.5 / ln(2)"""


_RUNS = re.compile(rb"\0+|([^\0])\1{0,%d}" % (_VALUE_RUN_MAX - 1), re.DOTALL)


class CorruptedError(CommandError):
    """The runs of a sparse value do not add up to 16,384 registers."""

    code = "INVALIDOBJ"
    message = "Corrupted HLL object detected"


def is_valid(value: bytes | bytearray) -> bool:
    """Check the magic string, the encoding and the length. O(1)."""
    if len(value) < HEADER_BYTES or not value.startswith(MAGIC):
        return False
    return len(value) == DENSE_BYTES if value[_ENCODING_AT] == DENSE else value[_ENCODING_AT] == SPARSE


def murmur64(data: bytes) -> int:
    """Return MurmurHash64A with Redis's seed."""
    size = len(data)
    found = _SEED ^ (size * _FACTOR & _UINT64)
    whole = size & ~7
    for at in range(0, whole, 8):
        part = int.from_bytes(data[at : at + 8], "little") * _FACTOR & _UINT64
        part = (part ^ part >> 47) * _FACTOR & _UINT64
        found = (found ^ part) * _FACTOR & _UINT64
    if whole < size:
        found = (found ^ int.from_bytes(data[whole:], "little")) * _FACTOR & _UINT64
    found = (found ^ found >> 47) * _FACTOR & _UINT64
    return found ^ found >> 47


@overridden_in_c("register_of")
def register_of(element: bytes) -> tuple[int, int]:
    """Return an element's register and its value: one more than the trailing zeros in the rest of its hash."""
    hashed = murmur64(element)
    rest = hashed >> _INDEX_BITS | 1 << _HASH_BITS
    return hashed & REGISTERS - 1, (rest & -rest).bit_length()


def is_dense(value: bytes | bytearray) -> bool:
    return value[_ENCODING_AT] == DENSE


def cached_count(value: bytes | bytearray) -> int | None:
    """Return the cached cardinality, or None if it is stale."""
    return None if value[_STALE_AT] & _STALE else int.from_bytes(value[8:HEADER_BYTES], "little")


def cache_count(value: bytearray, count: int) -> None:
    value[8:HEADER_BYTES] = count.to_bytes(8, "little", signed=True)


def touch(value: bytearray) -> None:
    """Mark the cached cardinality as stale."""
    value[_STALE_AT] |= _STALE


# Registers


def runs(value: bytes | bytearray) -> Iterator[tuple[int, int, int]]:
    """Yield the register value, the length and the encoded size of each run of a sparse value.

    Raises:
        CorruptedError: If the last run is truncated.
    """
    at, size = HEADER_BYTES, len(value)
    while at < size:
        code = value[at]
        if code & 0x80:
            yield (code >> 2 & 31) + 1, (code & 3) + 1, 1
            at += 1
        elif code & 0x40:
            if at + 1 == size:
                raise CorruptedError
            yield 0, ((code & 63) << 8 | value[at + 1]) + 1, 2
            at += 2
        else:
            yield 0, code + 1, 1
            at += 1


def registers(value: bytes | bytearray) -> bytes:
    """Return all registers, one byte each. Raise `CorruptedError` for an invalid sparse value."""
    found = _unpack_registers(value)
    if found is None:
        raise CorruptedError
    return found


@overridden_in_c("unpacked_registers")
def _unpack_registers(value: bytes | bytearray) -> bytes | None:
    """Like `registers`, but return None if a sparse value has too few or too many."""
    if is_dense(value):
        digits = f"{int.from_bytes(value[HEADER_BYTES:], 'little'):0{REGISTERS * 2}o}"
        # Two octal digits make a register, in reverse order.
        return bytes([int(digits[at : at + 2], 8) for at in range(len(digits) - 2, -1, -2)])
    if _sparse_histogram(value) is None:
        return None
    return b"".join([bytes((number,)) * length for number, length, _ in runs(value)])


def dense(value: bytes | bytearray) -> bytearray:
    """Convert a sparse value to the dense encoding. Raise `CorruptedError` if it is invalid."""
    result = bytearray(value[:HEADER_BYTES])
    result[_ENCODING_AT] = DENSE
    return result + packed_registers(registers(value))


@overridden_in_c("packed_registers")
def packed_registers(all_registers: bytes) -> bytes:
    """Pack one-byte registers into six bits each."""
    digits = "".join([f"{number:02o}" for number in reversed(all_registers)])
    return int(digits, 8).to_bytes(DENSE_BYTES - HEADER_BYTES, "little")


def sparse(all_registers: bytes) -> bytearray | None:
    """Encode registers as a sparse value, or return None if one is too large for that.

    The bytes are the same as after setting the registers in ascending order.
    """
    result = bytearray(EMPTY[:HEADER_BYTES])
    for run in _RUNS.finditer(all_registers):
        first, stop = run.span()
        number = all_registers[first]
        if number > _SPARSE_VALUE_MAX:
            return None
        result += _values(number, stop - first) if number else _zeros(stop - first)
    return result


def _raise_dense(value: bytearray, register: int, number: int) -> bool:
    """Increase a register of a dense value to `number`, and return whether it was lower."""
    at, shift = divmod(HEADER_BYTES * 8 + register * 6, 8)
    window = value[at : at + 2]
    bits = int.from_bytes(window, "little")
    if bits >> shift & 63 >= number:
        return False
    value[at : at + 2] = (bits & ~(63 << shift) | number << shift).to_bytes(len(window), "little")
    return True


def _find_run(value: bytearray, register: int) -> tuple[int, int, int] | None:
    """Find the run with a register. Return its offset, its first register and the previous run's offset (or 0)."""
    first, at, before = 0, HEADER_BYTES, 0
    for _, length, size in runs(value):
        if register < first + length:
            return at, first, before
        before = at
        at += size
        first += length
    return None


def _zeros(count: int) -> bytes:
    if not count:
        return b""
    return bytes((count - 1,)) if count <= _ZERO_RUN_MAX else (0x4000 | count - 1).to_bytes(2, "big")


def _values(number: int, count: int) -> bytes:
    return bytes((0x80 | number - 1 << 2 | count - 1,)) if count else b""


def _raise_sparse(value: bytearray, register: int, number: int, max_bytes: int) -> bool | None:
    """Like `_raise_dense`, but return None if the value is invalid or has to become dense."""
    try:
        run = _find_run(value, register)
    except CorruptedError:
        return None
    if run is None:
        return None
    at, first, before = run
    code = value[at]
    if code & 0x80:
        present, length, size = (code >> 2 & 31) + 1, (code & 3) + 1, 1
        if present >= number:
            return False
        left = _values(present, register - first)
        right = _values(present, first + length - register - 1)
    else:
        size = 2 if code & 0x40 else 1
        length = int.from_bytes(value[at : at + size], "big") % 0x4000 + 1
        left, right = _zeros(register - first), _zeros(first + length - register - 1)
    new = left + _values(number, 1) + right
    if len(new) > size and len(value) + len(new) - size > max_bytes:
        return None
    value[at : at + size] = new
    _merge_runs(value, before or HEADER_BYTES)
    return True


@overridden_in_c("raise_in_place")
def raise_in_place(value: bytearray, register: int, number: int, sparse_max_bytes: int) -> bool | None:
    """Raise a register to a positive `number` and return whether it was lower. The caller must `touch` the value.

    Return None, without any change, if the value is invalid or has to become dense. Runs are split as in Redis, so the
    bytes match.
    """
    if not is_valid(value):
        return None
    if is_dense(value):
        return _raise_dense(value, register, number)
    return _raise_sparse(value, register, number, sparse_max_bytes) if number <= _SPARSE_VALUE_MAX else None


def raise_register(value: bytearray, register: int, number: int, sparse_max_bytes: int) -> bool:
    """Like `raise_in_place`, but make the value dense if necessary. Raise `CorruptedError` if it is invalid."""
    raised = raise_in_place(value, register, number, sparse_max_bytes)
    if raised is None:
        value[:] = dense(value)
        _raise_dense(value, register, number)
    return raised is not False


def _merge_runs(value: bytearray, at: int) -> None:
    """Merge adjacent runs of the same value, among the first few from offset `at`."""
    for _ in range(_MERGE_RUNS):
        if at >= len(value):
            return
        code = value[at]
        if not code & 0x80:
            at += 2 if code & 0x40 else 1
            continue
        if at + 1 < len(value) and code >> 2 == value[at + 1] >> 2:
            length = (code & 3) + (value[at + 1] & 3) + 2
            if length <= _VALUE_RUN_MAX:
                value[at : at + 2] = bytes((code & ~3 | length - 1,))
                continue
        at += 1


def merge_registers(value: bytes | bytearray, all_registers: bytes, sparse_max_bytes: int, *, dense: bool) -> bytearray:
    """Return a new value with `all_registers`, none of which may be lower than in `value`.

    With `dense`, the result is always dense. Like Redis, this sets the registers in ascending order.
    """
    if dense or is_dense(value):
        result = bytearray(value[:HEADER_BYTES])
        result[_ENCODING_AT] = DENSE
        return result + packed_registers(all_registers)
    if value[HEADER_BYTES:] == EMPTY[HEADER_BYTES:]:  # Setting the registers one by one takes quadratic time.
        sparse_result = sparse(all_registers)
        if sparse_result is not None and len(sparse_result) + _SPLIT_MAX_BYTES <= sparse_max_bytes:
            sparse_result[:HEADER_BYTES] = value[:HEADER_BYTES]
            return sparse_result
    result = bytearray(value)
    for register in _higher_registers(all_registers, registers(value)):
        raise_register(result, register, all_registers[register], sparse_max_bytes)
    return result


@overridden_in_c("higher_registers")
def _higher_registers(first: bytes, second: bytes) -> list[int]:
    """Return the registers that are higher in `first`."""
    return [*compress(range(REGISTERS), map(gt, first, second))]


@overridden_in_c("register_union")
def union(first: bytes, second: bytes) -> bytes:
    """Return the larger of each pair of registers."""
    return bytes(map(max, first, second))


def _sparse_histogram(value: bytes | bytearray) -> list[int] | None:
    """Return how many registers of a sparse value have each number, or None if the value is invalid."""
    counts = [0] * (_SPARSE_VALUE_MAX + 1)
    try:
        for number, length, _ in runs(value):
            counts[number] += length
    except CorruptedError:
        return None
    return counts if sum(counts) == REGISTERS else None


# The estimator is from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", arXiv:1702.01284


def _sigma(x: float) -> float:
    if x == 1.0:
        return inf
    y, z = 1.0, x
    while True:
        x *= x
        before = z
        z += x * y
        y += y
        if before == z:
            return z


def _tau(x: float) -> float:
    if x in (0.0, 1.0):
        return 0.0
    y, z = 1.0, 1 - x
    while True:
        x = sqrt(x)
        before = z
        y *= 0.5
        z -= (1 - x) ** 2 * y
        if before == z:
            return z / 3


@overridden_in_c("estimate_registers")
def estimate(all_registers: bytes) -> int:
    """Return the estimated cardinality of registers."""
    return _estimate([all_registers.count(number) for number in range(_HASH_BITS + 2)])


@overridden_in_c("estimate_sparse")
def _estimate_sparse(value: bytes | bytearray) -> int | None:
    numbers = _sparse_histogram(value)
    return None if numbers is None else _estimate(numbers)


def cardinality(value: bytes | bytearray) -> int:
    """Return the estimated cardinality of a value. Raise `CorruptedError` if it is an invalid sparse one."""
    count = estimate(registers(value)) if is_dense(value) else _estimate_sparse(value)
    if count is None:
        raise CorruptedError
    return count


def _estimate(numbers: list[int]) -> int:
    z = REGISTERS * _tau((REGISTERS - numbers[-1]) / REGISTERS) if len(numbers) > _HASH_BITS + 1 else 0.0
    for count in reversed(numbers[1 : _HASH_BITS + 1]):
        z = (z + count) * 0.5
    z += REGISTERS * _sigma(numbers[0] / REGISTERS)
    estimate = _ALPHA * REGISTERS * REGISTERS / z + 0.5 if z else inf
    return int(estimate) if estimate < 1 << 63 else -1 << 63  # Only for crafted values, as llround does on x86.
