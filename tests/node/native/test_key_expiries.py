"""The expiry times that the C extension stores with a database's keys."""

import tracemalloc
from collections import Counter
from contextlib import nullcontext
from random import Random

import pytest
from pyredis_cluster.node.persistence.rdb.load import load_entries
from pyredis_cluster.node.storage.keyspace.database import SLOT_DICT_MAX_ENTRIES, Database
from pyredis_cluster.node.storage.keyspace.sizes import key_bytes, slot_bytes
from pyredis_cluster.node.storage.types.set.value import Set

from tests.support.node import create_keyspace

from .pure_python import python_methods

pytestmark = pytest.mark.c_extension

TAGGED = [b"{tag}%d" % number for number in range(SLOT_DICT_MAX_ENTRIES + 2500)]
KEYS = [*TAGGED, *(b"%d:" % number * (1 + number % 3 * 40) for number in range(1000))]


@pytest.fixture
def database() -> Database:
    return create_keyspace(1).databases[0]


def change_key(database: Database, model: dict[bytes, int], rng: Random, key: bytes, when_ms: int) -> None:
    value, choice = rng.choice([b"", b"v" * 40, b"v" * 300, bytearray(3)]), rng.random()
    if database.get_raw(key) is None:
        load_entries(database.keyspace, [(0, key, value, when_ms)])
        model[key] = when_ms
    elif choice < 0.5:
        database.set_expiry(key, when_ms)
        model[key] = when_ms
    elif choice < 0.7:
        database.put(key, value)
    elif choice < 0.85:
        assert database.clear_expiry(key) == (model.pop(key, None) is not None)
    else:
        database.set(key, value)
        model.pop(key, None)


@pytest.mark.parametrize("in_python", [False, True])
def test_expiry_times_match_a_dict_while_a_slot_grows_and_shrinks(database: Database, in_python: bool) -> None:
    rng, now_ms = Random(1), 0
    model: dict[bytes, int] = {}

    def expire_some() -> bool:
        keys = database.expires.due(now_ms, rng.randint(1, 40))
        for key in keys or ():
            assert model.pop(key) <= now_ms
            database.expire(key)
        return keys is not None

    with python_methods() if in_python else nullcontext():
        for is_growing in [True, True, False] * 2:
            for key in rng.sample(KEYS, len(KEYS) * 9 // 10):
                if is_growing:
                    change_key(database, model, rng, key, now_ms + rng.randrange(-100, 50_000))
                else:
                    database.remove(key)
                    model.pop(key, None)
                now_ms += 1
                if now_ms % 50 == 0:
                    expire_some()
            for _ in range(2):  # The first pass has already begun.
                while expire_some():
                    pass
            assert min(model.values()) > now_ms
            assert {key: database.expiry_ms(key) for key in database.expires} == model
            database._check()


def test_sampling_is_fair_to_large_and_small_slots(database: Database) -> None:
    load_entries(database.keyspace, [(0, key, b"", at % 2 or None) for at, key in enumerate(KEYS)])
    seen = Counter(key for _ in range(1000) for key in database.expires.sample(100, database.keyspace.rng))
    assert set(seen) == set(KEYS[1::2])
    assert sum(seen[key] for key in TAGGED) / seen.total() == pytest.approx(len(TAGGED) / len(KEYS), abs=0.05)


def test_ttl_does_not_store_its_key_again(database: Database) -> None:
    keys = [b"%032d" % number for number in range(2000)]
    tracemalloc.start()
    try:
        load_entries(database.keyspace, [(0, key, b"v" * 32, None) for key in keys])
        before_bytes = tracemalloc.get_traced_memory()[0]
        for key in keys:
            database.set_expiry(key, 1 << 41)
        assert tracemalloc.get_traced_memory()[0] - before_bytes <= 16 * len(keys)
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("is_string", [True, False])
def test_slot_size_includes_one_large_key_among_many(database: Database, is_string: bool) -> None:
    keys = TAGGED[:200]
    for key in keys:
        database.put(key, b"small")
    database.put(keys[100], b"v" * 100_000 if is_string else Set(TAGGED))
    assert slot_bytes(database, database.slot_of(b"tag"), 1) == sum(key_bytes(database, key, 5) for key in keys)
