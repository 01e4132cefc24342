"""The commands that describe an array."""

from itertools import groupby
from typing import Final

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.errors import NoSuchKeyError, SyntaxError_
from ...protocol.reply import integer
from ...storage.types.array import operations as arrays
from ...storage.types.array.value import INDEX_MAX, Array
from ._common import index_reply

_SLICE_INDEXES: Final = 4096
_DIRECTORY_SLICES: Final = 2048
_SPARSE_MAX_ELEMENTS: Final = 10
_CAPACITY_MIN: Final = 4


@command("arcount", arity=2, flags="readonly fast", keys=key("RO access"), since="8.8.0", group="array")
def arcount(client: Client, args: list[bytes]) -> bytes:
    """ARCOUNT key -> the number of elements, or 0 if the key is missing

    Counts the elements of an array.
    Complexity: O(1)
    """
    return integer(arrays.lookup_read(client.db, args[1]).count)


@command("arlen", arity=2, flags="readonly fast", keys=key("RO access"), since="8.8.0", group="array")
def arlen(client: Client, args: list[bytes]) -> bytes:
    """ARLEN key -> the highest index plus one, or 0 if the key is missing

    Returns the length of an array, including its gaps.
    Complexity: O(1)
    """
    return index_reply(client, arrays.lookup_read(client.db, args[1]).length)


@command("arnext", arity=2, flags="readonly fast", keys=key("RO access"), since="8.8.0", group="array")
def arnext(client: Client, args: list[bytes]) -> bytes:
    """ARNEXT key -> the index, or null if the indexes are exhausted

    Returns the index that ARINSERT would use next.
    Complexity: O(1)
    """
    value = arrays.lookup_read(client.db, args[1])
    return index_reply(client, value.cursor) if value.cursor <= INDEX_MAX else client.resp.null


@command("arinfo", arity=-2, flags="readonly", keys=key("RO access"), since="8.8.0", group="array")
def arinfo(client: Client, args: list[bytes]) -> bytes:
    """ARINFO key [FULL] -> a map of properties

    Describes an array, and the slices into which Redis would divide it.
    Complexity: O(S log N) for S slices, or O(N) with FULL
    """
    is_full = len(args) > 2
    if is_full and (len(args) > 3 or args[2].upper() != b"FULL"):
        raise SyntaxError_
    value = arrays.lookup_read(client.db, args[1])
    if not value.count:
        raise NoSuchKeyError
    slices = value.count_occupied(_SLICE_INDEXES)
    directory_indexes = _SLICE_INDEXES * _DIRECTORY_SLICES
    directories = value.count_occupied(directory_indexes) if value.length > directory_indexes else 0
    top_entries = max(directories, _CAPACITY_MIN) if directories else (value.length - 1) // _SLICE_INDEXES + 1
    fields = {
        b"count": integer(len(value)),
        b"len": index_reply(client, value.length),
        b"next-insert-index": index_reply(client, value.cursor if value.cursor <= INDEX_MAX else 0),
        b"slices": integer(slices),
        b"directory-size": integer(_power_of_two(top_entries)),
        b"super-dir-entries": integer(directories),
        b"slice-size": integer(_SLICE_INDEXES),
        **(_slice_statistics(client, value) if is_full else {}),
    }
    return client.resp.fields(fields)


def _power_of_two(at_least: int) -> int:
    return 1 << (at_least - 1).bit_length()


def _slice_statistics(client: Client, value: Array) -> dict[bytes, bytes]:
    dense_sizes, sparse_sizes, dense_elements = [], [], 0
    for _, run in groupby((index for index, _ in value.items()), lambda index: index // _SLICE_INDEXES):
        indexes = [*run]
        if len(indexes) > _SPARSE_MAX_ELEMENTS:
            dense_sizes.append(_power_of_two(indexes[-1] - indexes[0] + 1))
            dense_elements += len(indexes)
        else:
            sparse_sizes.append(min(max(_power_of_two(len(indexes)), _CAPACITY_MIN), _SPARSE_MAX_ELEMENTS))
    return {
        b"dense-slices": integer(len(dense_sizes)),
        b"sparse-slices": integer(len(sparse_sizes)),
        b"avg-dense-size": client.resp.double(sum(dense_sizes) / (len(dense_sizes) or 1)),
        b"avg-dense-fill": client.resp.double(dense_elements / (sum(dense_sizes) or 1)),
        b"avg-sparse-size": client.resp.double(sum(sparse_sizes) / (len(sparse_sizes) or 1)),
    }
