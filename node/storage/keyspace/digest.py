"""DEBUG DIGEST: a SHA-1 signature of the dataset that equals Redis's for the same data.

It depends on databases, keys, values and on whether a key or field has a TTL, but not on encodings or expiry times.
"""

from ..types.base import type_of
from ..types.digest import DIGEST_BYTES, hash_bytes, mix
from ..types.packed import unpacked
from .database import Database
from .keyspace import Keyspace


def value_digest(database: Database, key: bytes, digest: int = 0) -> int:
    """Return `digest` with the key's value mixed in, if it has one."""
    value = unpacked(database.get_raw(key))
    if value is None:
        return digest
    value_type = type_of(value)
    digest = value_type.digest(value, mix(digest, value_type.object_type.to_bytes(4)))
    return digest if database.expiry_ms(key) is None else digest ^ hash_bytes(b"!!expire!!")


def dataset_digest(keyspace: Keyspace) -> int:
    """Return the digest of all databases. O(elements)."""
    digest = 0
    for database in filter(len, keyspace.databases):
        digest = mix(digest, database.index.to_bytes(4))
        for key in database.keys():  # noqa: SIM118 - a database is not a mapping
            digest ^= hash_bytes(value_digest(database, key, mix(0, key)).to_bytes(DIGEST_BYTES))
    return digest


def hexadecimal(digest: int) -> bytes:
    return b"%040x" % digest
