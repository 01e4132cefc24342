"""LCS: the longest common subsequence of two strings (Redis: lcsCommand in t_string.c).

Each row of the table is one big integer, computed with Hyyrö's bit-parallel recurrence. Backtracking breaks ties as
Redis does, so the reported ranges are the same.
"""

from ...execution.client import Client
from ...execution.command import command, keys
from ...protocol.arguments.numbers import parse_integer
from ...protocol.arguments.options import Options, flag, option
from ...protocol.errors import CommandError
from ...protocol.reply import array, bulk, integer
from ...storage.types.string import operations as strings

CELL_BYTES = 4
"""The size of a cell in Redis's table. As in Redis, the table's size is limited by proto-max-bulk-len."""

_ONE_AMONG_ZEROS = b"0" * 255 + b"1" + b"0" * 255
"""Each slice of 256 bytes is a translation table that turns one byte into `1` and all others into `0`."""


class _LcsOptions(Options):
    length_only: bool = flag("LEN")
    indexes: bool = flag("IDX")
    with_match_length: bool = flag("WITHMATCHLEN")
    match_length_min: int = option("MINMATCHLEN", parse_integer, 0)


def _rows(first: bytes, second: bytes) -> list[int]:
    """Compute the table. Bit j of row i is clear if LCS(first[:i], second[:j + 1]) > LCS(first[:i], second[:j])."""
    full = (1 << len(second)) - 1
    backwards = second[::-1]
    masks = {
        byte: int(backwards.translate(_ONE_AMONG_ZEROS[255 - byte : 511 - byte]), 2)
        for byte in {*first}
        if byte in second
    }
    row = full
    rows = [row]
    for byte in first:
        if byte in masks and (matched := row & masks[byte]):
            row = (row + matched | row - matched) & full
        rows.append(row)
    return rows


def _common_ranges(first: bytes, second: bytes) -> list[tuple[int, int, int]]:
    """Return the subsequence's ranges as (start in first, start in second, length), from last to first."""
    rows, ranges = _rows(first, second), []
    i, j = len(first), len(second)
    while i and j:
        end = i
        while i and j and first[i - 1] == second[j - 1]:
            i, j = i - 1, j - 1
        if i < end:
            ranges.append((i, j, end - i))
        elif rows[i] >> (j - 1) & 1:
            j -= 1
        else:
            i -= 1
    return ranges


@command("lcs", arity=-3, flags="readonly", keys=keys("RO access", 1, 2), since="7.0.0", group="string")
def lcs(client: Client, args: list[bytes]) -> bytes:
    """LCS key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN] -> bulk | length | map

    Finds the longest common subsequence.
    Complexity: O(N*M) where N and M are the lengths of s1 and s2, respectively
    """
    values = client.db.lookup_read(args[1]), client.db.lookup_read(args[2])
    for value in values:
        if value is not None and type(value) not in strings.CLASSES:
            raise CommandError("The specified keys must contain string values")
    first, second = bytes(values[0] or b""), bytes(values[1] or b"")
    options = _LcsOptions.parse(args, 3)
    if options.length_only and options.indexes:
        raise CommandError("If you want both the length and indexes, please just use IDX.")
    if (len(first) + 1) * (len(second) + 1) * CELL_BYTES > client.config.proto_max_bulk_len:
        raise CommandError("Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
    ranges = _common_ranges(first, second)
    common = b"".join([first[start : start + size] for start, _, size in ranges[::-1]])
    if not options.indexes:
        return integer(len(common)) if options.length_only else bulk(common)
    matches = []
    for start, other, size in ranges:
        if size >= options.match_length_min:
            match = [
                array([integer(start), integer(start + size - 1)]),
                array([integer(other), integer(other + size - 1)]),
            ]
            if options.with_match_length:
                match.append(integer(size))
            matches.append(array(match))
    return client.resp.map([bulk(b"matches"), array(matches), bulk(b"len"), integer(len(common))])
