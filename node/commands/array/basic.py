"""The commands that write, delete and read array elements. Removing the last element deletes the key."""

from itertools import islice
from typing import Final

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import parse_integer
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import EMPTY_ARRAY, ONE, ZERO, bulk, integer
from ...storage.types.array import operations as arrays
from ...storage.types.array.value import INDEX_MAX
from ._common import index_reply, items_reply, parse_index, parse_limit

RANGE_MAX_INDEXES: Final = 1_000_000

# Writing


@command("arset", arity=-4, flags="write denyoom fast", keys=key("RW update"), since="8.8.0", group="array")
def arset(client: Client, args: list[bytes]) -> bytes:
    """ARSET key index value [value ...] -> the number of indexes that were empty

    Sets consecutive elements of an array, creating it if necessary.
    Complexity: O(M log N) for M values
    """
    first, elements = parse_index(args[2]), args[3:]
    if first + len(elements) - 1 > INDEX_MAX:
        raise CommandError("array index overflow")
    value = arrays.lookup_write(client.db, args[1])
    return integer(arrays.write(client.db, args[1], value, [(first, elements)]))


@command("armset", arity=-4, flags="write denyoom fast", keys=key("RW update"), since="8.8.0", group="array")
def armset(client: Client, args: list[bytes]) -> bytes:
    """ARMSET key index value [index value ...] -> the number of indexes that were empty

    Sets elements at any indexes of an array, creating it if necessary.
    Complexity: O(M log N) for M values
    """
    if len(args) % 2:
        assert client.command is not None
        raise client.command.arity_error()
    runs = [(parse_index(args[at]), [args[at + 1]]) for at in range(2, len(args), 2)]
    value = arrays.lookup_write(client.db, args[1])
    return integer(arrays.write(client.db, args[1], value, runs))


@command("arinsert", arity=-3, flags="write denyoom fast", keys=key("RW update"), since="8.8.0", group="array")
def arinsert(client: Client, args: list[bytes]) -> bytes:
    """ARINSERT key value [value ...] -> the index of the last value

    Sets consecutive elements at an array's cursor, and advances it.
    Complexity: O(M log N) for M values
    """
    value, elements = arrays.lookup_write(client.db, args[1]), args[2:]
    indexes = range(value.cursor, value.cursor + len(elements))
    if indexes[-1] > INDEX_MAX:
        raise CommandError("insert index overflow")
    value.cursor = indexes.stop
    arrays.write(client.db, args[1], value, [(indexes.start, elements)])
    return index_reply(client, indexes[-1])


@command("arring", arity=-4, flags="write denyoom", keys=key("RW update"), since="8.8.0", group="array")
def arring(client: Client, args: list[bytes]) -> bytes:
    """ARRING key size value [value ...] -> the index of the last value

    Inserts values into an array as into a ring buffer, overwriting the oldest elements.
    Complexity: O(M log N) for M values, plus O(N log N) if the size changes
    """
    size, elements = parse_integer(args[2], "invalid size"), args[3:]
    if size <= 0:
        raise CommandError("size must be positive")
    value = arrays.lookup_write(client.db, args[1])
    value.fit_ring(size)
    start = value.cursor % size
    runs = [(start, elements[: size - start])]
    if len(elements) > size - start:
        runs += [(0, elements[at : at + size]) for at in range(size - start, len(elements), size)]
    value.cursor = (start + len(elements) - 1) % size + 1
    arrays.write(client.db, args[1], value, runs)
    return integer(value.cursor - 1)


@command("arseek", arity=3, flags="write fast", keys=key("RW update"), since="8.8.0", group="array")
def arseek(client: Client, args: list[bytes]) -> bytes:
    """ARSEEK key index -> 1, or 0 if the key is missing

    Moves the cursor of ARINSERT and ARRING.
    Complexity: O(1)
    """
    cursor = parse_index(args[2], INDEX_MAX + 1)
    value = arrays.lookup_write(client.db, args[1])
    if not value.count:
        return ZERO
    value.cursor = cursor
    client.db.mark_modified(args[1])
    return ONE


# Deleting


@command("ardel", arity=-3, flags="write fast", keys=key("RW delete"), since="8.8.0", group="array")
def ardel(client: Client, args: list[bytes]) -> bytes:
    """ARDEL key index [index ...] -> the number of deleted elements

    Deletes elements of an array. The others keep their indexes.
    Complexity: O(M log N) for M indexes
    """
    indexes = [*map(parse_index, args[2:])]
    return integer(arrays.delete(client.db, args[1], indexes, indexes))


@command("ardelrange", arity=-4, flags="write", keys=key("RW delete"), since="8.8.0", group="array")
def ardelrange(client: Client, args: list[bytes]) -> bytes:
    """ARDELRANGE key start end [start end ...] -> the number of deleted elements

    Deletes the elements of an array in ranges of indexes.
    Complexity: O(log N) per range, plus O(M) for M deleted elements
    """
    if len(args) % 2:
        assert client.command is not None
        raise client.command.arity_error()
    bounds = [*map(parse_index, args[2:])]
    return integer(arrays.delete(client.db, args[1], bounds[::2], bounds[1::2]))


# Reading


@command("arget", arity=3, flags="readonly fast", keys=key("RO access"), since="8.8.0", group="array")
def arget(client: Client, args: list[bytes]) -> bytes:
    """ARGET key index -> the element, or null

    Returns an element of an array.
    Complexity: O(log N)
    """
    value, index = arrays.lookup_read(client.db, args[1]), parse_index(args[2])
    element = value.get(index)
    return client.resp.null if element is None else bulk(element)


@command("armget", arity=-3, flags="readonly fast", keys=key("RO access"), since="8.8.0", group="array")
def armget(client: Client, args: list[bytes]) -> bytes:
    """ARMGET key index [index ...] -> the element or null for each index

    Returns elements at any indexes of an array.
    Complexity: O(M log N) for M indexes
    """
    value = arrays.lookup_read(client.db, args[1])
    return client.resp.bulks([*map(value.get, map(parse_index, args[2:]))])


@command("argetrange", arity=4, flags="readonly", keys=key("RO access"), since="8.8.0", group="array")
def argetrange(client: Client, args: list[bytes]) -> bytes:
    """ARGETRANGE key start end -> the element or null for each index

    Returns a range of an array, including its gaps.
    Complexity: O(log N + M) for M indexes
    """
    start, end = parse_index(args[2]), parse_index(args[3])
    value = arrays.lookup_read(client.db, args[1])
    if abs(end - start) >= RANGE_MAX_INDEXES:
        raise CommandError(f"range exceeds maximum of {RANGE_MAX_INDEXES} items")
    return client.resp.bulks(value.between(start, end))


@command("arscan", arity=-4, flags="readonly", keys=key("RO access"), since="8.8.0", group="array")
def arscan(client: Client, args: list[bytes]) -> bytes:
    """ARSCAN key start end [LIMIT limit] -> pairs of an index and its element

    Returns the elements in a range of an array, skipping its gaps.
    Complexity: O(log N + M) for M returned elements
    """
    start, end = parse_index(args[2]), parse_index(args[3])
    if len(args) not in (4, 6):
        assert client.command is not None
        raise client.command.arity_error()
    if len(args) == 6 and args[4].upper() != b"LIMIT":
        raise SyntaxError_
    limit = parse_limit(args[5]) if len(args) == 6 else None
    value = arrays.lookup_read(client.db, args[1])
    return items_reply(client, islice(value.items(start, end), limit))


@command("arlastitems", arity=-3, flags="readonly", keys=key("RO access"), since="8.8.0", group="array")
def arlastitems(client: Client, args: list[bytes]) -> bytes:
    """ARLASTITEMS key count [REV] -> the element or null for each index, oldest first unless REV is given

    Returns what precedes an array's cursor, wrapping around at index 0.
    Complexity: O(M log N) for M returned elements
    """
    count = parse_integer(args[2], "invalid COUNT")
    if count <= 0:
        return EMPTY_ARRAY
    if len(args) > 4:
        assert client.command is not None
        raise client.command.arity_error()
    if len(args) == 4 and args[3].upper() != b"REV":
        raise SyntaxError_
    value = arrays.lookup_read(client.db, args[1])
    newest_first = value.walk_back(value.cursor - 1, min(count, value.count))
    return client.resp.bulks(newest_first if len(args) == 4 else newest_first[::-1])
