"""HyperLogLog commands (Redis: hyperloglog.c).

A HyperLogLog is a string in Redis's format, which `storage.types.hyperloglog` implements.
"""

from collections.abc import Callable

from ..execution.client import CLIENT_PRIMARY, Client
from ..execution.command import command, key, keys
from ..protocol.errors import CommandError, as_text
from ..protocol.reply import OK, ONE, ZERO, array, bulk, integer, simple
from ..storage.types.hyperloglog import operations as hyperloglogs
from ..storage.types.hyperloglog import value as hll

_SELF_TEST_ELEMENTS = 100_000
_SELF_TEST_ERRORS = 6
"""The tolerated error, as a multiple of the standard error."""


@command("pfadd", arity=-2, flags="write denyoom fast", keys=key("RW insert"), since="2.8.9", group="hyperloglog")
def pfadd(client: Client, args: list[bytes]) -> bytes:
    """PFADD key [element [element ...]] -> 1 if the count may have changed, else 0

    Adds elements to a HyperLogLog key. Creates the key if it doesn't exist.
    Complexity: O(1) to add every element.
    """
    return ONE if hyperloglogs.add(client.db, args[1], args[2:]) else ZERO


@command(
    "pfcount",
    arity=-2,
    flags="readonly may_replicate",
    keys=keys("RW access"),
    since="2.8.9",
    group="hyperloglog",
    event="",
)
def pfcount(client: Client, args: list[bytes]) -> bytes:
    """PFCOUNT key [key ...] -> estimated number of distinct elements

    Returns the approximated cardinality of the set(s) observed by the HyperLogLog key(s). The count is cached in the
    value, so the command may be replicated.
    Complexity: O(1) with a very small average constant time when called with a single key. O(N) with N being the number of keys, and much bigger constant times, when called with multiple keys.
    """  # noqa: E501
    if len(args) > 2:
        return integer(hll.estimate(hyperloglogs.union(client.db, args[1:])[0]))
    found = client.db.lookup_read(args[1])
    if found is None:
        return ZERO
    value = hyperloglogs.require(found)
    count = hll.cached_count(value)
    if count is None:
        count = hll.cardinality(value)
        # The cache is part of the string, so a replica that filled it by itself would differ from its primary.
        if client.flags & CLIENT_PRIMARY or not client.context.state.is_replica:
            updated = bytearray(value)  # a copy, because a read that fails halfway is not journaled
            hll.cache_count(updated, count)
            client.db.put(args[1], updated, b"")
    return integer(count)


@command(
    "pfmerge",
    arity=-2,
    flags="write denyoom",
    keys=key("RW access insert") + keys("RO access", 2),
    since="2.8.9",
    group="hyperloglog",
    event="pfadd",
)
def pfmerge(client: Client, args: list[bytes]) -> bytes:
    """PFMERGE destkey [sourcekey [sourcekey ...]] -> OK

    Merges one or more HyperLogLog values into a single key.
    Complexity: O(N) to merge N HyperLogLogs, but with high constant times.
    """
    hyperloglogs.merge(client.db, args[1:])
    return OK


# Debugging commands


def _get_registers(client: Client, name: bytes, value: bytes | bytearray) -> bytes:
    numbers = hll.registers(value)
    _to_dense(client, name, value)
    return array([integer(number) for number in numbers])


def _decode(client: Client, name: bytes, value: bytes | bytearray) -> bytes:
    if hll.is_dense(value):
        raise CommandError("HLL encoding is not sparse")
    runs = [*hll.runs(value)]
    texts = [f"v:{number},{length}" if number else f"{'zZ'[size - 1]}:{length}" for number, length, size in runs]
    return bulk(" ".join(texts).encode())


def _encoding(client: Client, name: bytes, value: bytes | bytearray) -> bytes:
    return simple(b"dense" if hll.is_dense(value) else b"sparse")


def _to_dense(client: Client, name: bytes, value: bytes | bytearray) -> bytes:
    if hll.is_dense(value):
        return ZERO
    converted = hll.dense(value)
    if type(value) is bytearray:
        value[:] = converted  # converting in place does not fail WATCH
        client.db.keyspace.dirty += 1
    else:
        client.db.put(name, converted, b"")
    return ONE


_DEBUG: dict[bytes, Callable[[Client, bytes, bytes | bytearray], bytes]] = {
    b"getreg": _get_registers,
    b"decode": _decode,
    b"encoding": _encoding,
    b"todense": _to_dense,
}


@command(
    "pfdebug",
    arity=3,
    flags="write denyoom admin",
    keys=key("RW access", 2),
    since="2.8.9",
    group="hyperloglog",
    event="",
)
def pfdebug(client: Client, args: list[bytes]) -> bytes:
    """PFDEBUG <GETREG | DECODE | ENCODING | TODENSE> key -> the registers, the runs, the encoding, or 1 if it was converted

    Internal commands for debugging HyperLogLog values.
    Complexity: N/A
    """  # noqa: E501
    found = client.db.lookup_write(args[2])
    if found is None:
        raise CommandError("The specified key does not exist")
    value = hyperloglogs.require(found)
    run = _DEBUG.get(args[1].lower())
    if run is None:
        raise CommandError(f"Unknown PFDEBUG subcommand '{as_text(args[1])}'")
    return run(client, args[2], value)


@command("pfselftest", arity=1, flags="admin", since="2.8.9", group="hyperloglog")
def pfselftest(client: Client, args: list[bytes]) -> bytes:
    """PFSELFTEST -> OK

    An internal command for testing HyperLogLog values. It uses a hundredth as many elements as Redis does, because it
    blocks other clients.
    Complexity: N/A
    """
    rng = client.db.keyspace.rng
    numbers = bytes(rng.choices(range(64), k=hll.REGISTERS))
    dense = bytearray(hll.dense(hll.EMPTY))
    dense[hll.HEADER_BYTES :] = hll.packed_registers(numbers)
    if hll.registers(dense) != numbers:
        raise CommandError("TESTFAILED register round trip mismatch")
    dense, sparse = hll.dense(hll.EMPTY), bytearray(hll.EMPTY)
    seed = rng.getrandbits(64)
    checkpoint = 1
    for number in range(1, _SELF_TEST_ELEMENTS + 1):
        register, rank = hll.register_of((number ^ seed).to_bytes(8, "little"))
        hll.raise_register(dense, register, rank, 0)
        hll.raise_register(sparse, register, rank, client.config.hll_sparse_max_bytes)
        if number == checkpoint:
            _check_estimate(dense, sparse, number)
            checkpoint *= 10
    return OK


def _check_estimate(dense: bytearray, sparse: bytearray, count: int) -> None:
    if hll.registers(dense) != hll.registers(sparse):
        raise CommandError("TESTFAILED dense/sparse disagree")
    error = abs(hll.estimate(hll.registers(dense)) - count)
    allowed = 1 if count == 10 else int(_SELF_TEST_ERRORS * hll.STANDARD_ERROR * count) + 1
    if error > allowed:
        raise CommandError(f"TESTFAILED Too big error. card:{count} abserr:{error}")
