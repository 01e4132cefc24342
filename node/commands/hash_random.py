"""HRANDFIELD: random fields of a hash (Redis: t_hash.c).

Law: every field is as likely as any other, whatever the hash's size; the randomness is the keyspace's.
"""

from __future__ import annotations

from random import Random

from ..arguments.numbers import INT64_MAX, parse_integer_between
from ..dispatch.command import command, key
from ..errors import CommandError, SyntaxError_
from ..networking.client import Client
from ..resp.reply import EMPTY_ARRAY, array, bulk, bulk_array
from ..values.expiring_hash import ExpiringHash
from ..values.hash import Hash
from ..values.table import Mapping, random_key
from .hashes import read_hash

SAMPLE_ALL_FACTOR = 3
"""Asked for more than a third of the fields, a sample of all is drawn instead of one after the other."""

DRAWS_MAX = 64
"""Of a large hash of which so many fields have expired at once that this doesn't do, fewer are given for a moment."""


def _drawn(value: Hash, count: int, rng: Random) -> list[bytes]:
    """|count| fields, as `_chosen` takes them, of those that haven't expired."""
    if type(value) is not ExpiringHash:
        return _chosen(value.fields, count, rng)
    fields = value.fields
    fields.delete_due()
    entries = fields.entries
    if entries and not fields.may_hide():
        return _chosen(entries, count, rng)
    if type(entries) is dict or abs(count) * SAMPLE_ALL_FACTOR > len(entries):
        living = dict(fields.items())
        return _chosen(living, count, rng) if living else []
    found: list[bytes] = []
    for _ in range(DRAWS_MAX):
        found += [name for name in _chosen(entries, count, rng) if not fields.hides(name)]
        found = [*dict.fromkeys(found)] if count > 0 else found
        if len(found) >= abs(count):
            break
    return found[: abs(count)]


def _chosen(fields: Mapping[bytes], count: int, rng: Random) -> list[bytes]:
    """|count| fields: distinct ones if positive (all, if there are fewer), with repetition if negative."""
    size = len(fields)
    if count < 0:
        if -count * SAMPLE_ALL_FACTOR > size:
            return rng.choices([*fields], k=-count)
        return [random_key(fields, rng) for _ in range(-count)]
    if count >= size:
        return [*fields]
    if count * SAMPLE_ALL_FACTOR > size:
        return rng.sample([*fields], count)
    chosen: dict[bytes, None] = {}
    while len(chosen) < count:
        chosen[random_key(fields, rng)] = None
    return [*chosen]


@command(
    "hrandfield",
    arity=-2,
    flags="readonly",
    keys=key("RO access"),
    since="6.2.0",
    group="hash",
    tips=("nondeterministic_output",),
)
def hrandfield(client: Client, args: list[bytes]) -> bytes:
    """HRANDFIELD key [count [WITHVALUES]] -> bulk | null | array

    Returns one or more random fields from a hash.
    Complexity: O(N) where N is the number of fields returned
    """
    if len(args) == 2:
        value = read_hash(client, args[1])
        if value is None:
            return client.resp.null
        if type(value) is Hash:
            return bulk(random_key(value.fields, client.server.keyspace.rng))
        names = _drawn(value, 1, client.server.keyspace.rng)
        return bulk(names[0]) if names else client.resp.null
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    with_values = len(args) == 4
    if len(args) > 4 or (with_values and args[3].upper() != b"WITHVALUES"):
        raise SyntaxError_
    if with_values and abs(count) > INT64_MAX // 2:
        raise CommandError("value is out of range")
    value = read_hash(client, args[1])
    if value is None or count == 0:
        return EMPTY_ARRAY
    client.server.output_limits.admit_repeats(client, -count)
    names = _drawn(value, count, client.server.keyspace.rng)
    if not with_values:
        return bulk_array(names)
    fields = value.fields
    if client.resp.version == 2:
        return bulk_array([text for name in names for text in (name, fields[name])])
    return array([bulk_array([name, fields[name]]) for name in names])
