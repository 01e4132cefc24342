"""Operations on HyperLogLogs, which are strings in the format of `value`."""

from pyredis_cluster.node.protocol.errors import CommandError, WrongTypeError

from ...keyspace.database import Database, Value
from ..string import operations as strings
from . import value as hll


def require(value: Value) -> bytes | bytearray:
    """Return the value, or raise an error if it is not a HyperLogLog."""
    if not isinstance(value, strings.CLASSES):
        raise WrongTypeError
    if not hll.is_valid(value):
        raise CommandError("Key is not a valid HyperLogLog string value.", "WRONGTYPE")
    return value


def add(db: Database, key: bytes, elements: list[bytes]) -> bool:
    """Add elements and return whether the key has changed."""
    value = db.lookup_write(key)
    changes = 1 if value is None else 0
    # A sparse value may turn out to be corrupt after the first element was added, so several are added to a copy.
    if type(value) is not bytearray or (len(elements) != 1 and not hll.is_dense(require(value))):
        value = bytearray(hll.EMPTY if value is None else require(value))
    for element in elements:
        register, number = hll.register_of(element)
        raised = hll.raise_in_place(value, register, number, db.config.hll_sparse_max_bytes)
        if raised is None:
            value = hll.dense(require(value))
            hll.raise_in_place(value, register, number, 0)
        if raised is not False:
            changes += 1
    if changes > 0:
        hll.touch(value)
        db.put(key, value)
        db.keyspace.dirty += changes - 1
    return changes > 0


def union(db: Database, keys: list[bytes]) -> tuple[bytes, bool]:
    """Return the maximum of each register over the keys, and whether any of them is dense."""
    merged, is_dense = bytes(hll.REGISTERS), False
    seen = set()
    for key in keys:
        if (value := db.lookup_read(key)) is not None and key not in seen:
            seen.add(key)
            merged = hll.union(merged, hll.registers(require(value)))
            is_dense = is_dense or hll.is_dense(value)
    return merged, is_dense


def merge(db: Database, keys: list[bytes]) -> None:
    """Store the union of the keys in the first one."""
    merged, is_dense = union(db, keys)
    present = db.lookup_write(keys[0]) or hll.EMPTY
    value = hll.merge_registers(present, merged, db.config.hll_sparse_max_bytes, dense=is_dense)
    hll.touch(value)
    db.put(keys[0], value)
