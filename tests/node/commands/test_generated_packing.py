"""Random collection commands have the same effects whether their values are kept packed or unpacked."""

from collections.abc import Iterator
from random import Random
from types import SimpleNamespace

import pytest
from pyredis_cluster.node.persistence.rdb.load import load_entries
from pyredis_cluster.node.persistence.rdb.writer import write_snapshot
from pyredis_cluster.node.storage.keyspace.expiry_rule import ExpiryPolicy
from pyredis_cluster.node.storage.types.packed import Packed, kind_of, unpacked

from tests.node.persistence.rdb.test_snapshot import read
from tests.support.node import Node

TEMPLATES = """
HSET h f v; HSET h f v f v f v; HSETNX h f v; HINCRBY h f 1; HINCRBYFLOAT h f 0.5; HDEL h f f; HGET h f; HMGET h f f f
HGETALL h; HKEYS h; HLEN h; HSCAN h 0; HRANDFIELD h 99 WITHVALUES; HGETDEL h FIELDS 2 f f; HPERSIST h FIELDS 3 f f f
HPEXPIRE h t FIELDS 2 f f; HPEXPIRE h t c FIELDS 3 f f f; HPTTL h FIELDS 2 f f; HGETEX h PX t FIELDS 2 f f
HGETEX h PERSIST FIELDS 2 f f; HSETEX h PX t FIELDS 2 f v f v; HSETEX h KEEPTTL FIELDS 1 f v; HSETEX h e FIELDS 1 f v
SADD s f; SADD s f f v; SREM s f f; SMOVE s s f; SMISMEMBER s f f; SMEMBERS s; SCARD s; SSCAN s 0; SINTER s s; SPOP s 99
SDIFF s s; SUNION s s; SINTERCARD 2 s s LIMIT 2; SUNIONSTORE s s s; SDIFFSTORE s s s; SINTERSTORE s s s
COPY h h REPLACE; RENAME h h; DEL h; HSET s f v; SADD h f; DEL s; DUMP h; DUMP s; OBJECT ENCODING h; OBJECT ENCODING s
LPUSH l f; RPUSH l f f b; LPUSH l f f f; RPUSH l f f; RPUSHX l b; LPOP l; RPOP l; LPOP l i; RPOP l i; LMOVE l l d d
LMPOP 2 l l d COUNT 2; LSET l i b; LINSERT l AFTER f b; LINSERT l BEFORE f f; LREM l i f; LTRIM l i i; LINDEX l i
LRANGE l i i; LPOS l f RANK i COUNT i MAXLEN i; LPOS l f; LLEN l; DUMP l; OBJECT ENCODING l; LMOVE l z d d; LPOP z
ZADD z n f; ZADD z n f n v n f; ZADD z c CH n f n f; ZADD z c INCR n f; ZINCRBY z n v; ZREM z f f; ZPOPMIN z; DEL z
ZPOPMAX z i; ZMPOP 2 z z MAX; ZREMRANGEBYRANK z i i; ZREMRANGEBYSCORE z n n; ZRANGE z i i REV WITHSCORES; ZSCORE z f
ZRANGEBYSCORE z n n LIMIT i i; ZREVRANGEBYSCORE z n n LIMIT i i; ZREVRANK z f; ZRANGESTORE z z i i; ZREM l f
ZUNIONSTORE z 2 z s WEIGHTS n n; ZINTER 2 z z WITHSCORES; ZDIFF 2 z s; ZRANDMEMBER z 99; DUMP z; OBJECT ENCODING z
GEOADD z i i f; GEOSEARCH z FROMLONLAT i i BYRADIUS 300 km WITHDIST; GEOPOS z f
"""
CHOICES = {
    "h": ["h1", "h2"],
    "s": ["s1", "s2", "s3"],
    "l": ["l1", "l2"],
    "z": ["z1", "z2"],
    "b": ["1", "b" * 64, "b" * 1300, "b" * 2700],
    "d": ["LEFT", "RIGHT"],
    "i": ["-30", "-2", "-1", "0", "1", "2", "30"],
    "n": ["-inf", "-1.5", "-0", "0", "1", "2", "inf"],
    "f": ["1", "2", "3", "10", "-4", "", "f" * 32],
    "v": ["1", "22", "", "v" * 31, "v" * 64] * 9 + ["v" * 65],
    "t": ["0", "5", "30", "9000"],
    "c": ["NX", "XX", "GT", "LT"],
    "e": ["FNX", "FXX"],
}
STEPS = 3000


def effects(seed: int, *, pack: bool) -> Iterator[object]:
    node = Node(hash_max_listpack_entries="6", set_max_listpack_entries="5", set_max_intset_entries="4")
    node.ask("CONFIG", "SET", "zset-max-listpack-entries", 5, "list-max-listpack-size", 4 if seed % 4 == 3 else -1)
    db, rng, events = node.client.db, Random(seed), []
    keyspace = db.keyspace
    keyspace.observe(SimpleNamespace(on_key_changed=lambda _, *change: events.append(change)), wanted=seed % 2 == 0)
    if seed % 3 == 2:
        keyspace.expiry_policy = ExpiryPolicy.HIDE
    for template in rng.choices(TEMPLATES.strip().replace("\n", ";").split(";"), k=STEPS):
        args = [rng.choice(CHOICES.get(word, [word])).encode() for word in template.split()]
        for key in map(str.encode, CHOICES["h"] + CHOICES["s"] + CHOICES["l"] + CHOICES["z"]):
            if pack:
                db.pack(key)
            elif type(value := db.get_raw(key)) is Packed:
                db.unpack_for_write(key, value, kind_of(value))
        node.advance(1)
        reply = node.run(*args)
        # Fields that expire together may be deleted in any order.
        journal = [sorted(entry) if entry[0] == b"HDEL" else entry for entry in node.propagated()]
        yield args, reply, journal, [*events], keyspace.dirty, sorted(db.subexpires)
        events.clear()
    db._check()


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(1, 12))])
def test_effects_do_not_depend_on_packing(seed: int) -> None:
    for one, other in zip([*effects(seed, pack=True)], effects(seed, pack=False), strict=True):
        assert one == other


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(1, 6))])
def test_field_ttls_reach_a_lagging_replica_and_its_snapshots(seed: int) -> None:
    primary, replica, rng = Node(), Node(), Random(seed)
    replica.advance(20)
    keyspace = replica.client.db.keyspace
    templates = [each for each in TEMPLATES.replace("\n", ";").split(";") if " h" in each and "SADD" not in each]
    for template in rng.choices(templates, k=STEPS // 2):
        for node in (primary, replica):
            node.advance(1)
            node.client.db.pack(rng.choice([b"h1", b"h2", b"neither"]))
        primary.ask(*[rng.choice(CHOICES.get(word, [word])) for word in template.split()])
        keyspace.expiry_policy = ExpiryPolicy.IGNORE
        for entry in primary.propagated():
            replica.run(*entry)
        if rng.random() < 0.01:
            primary.reclaim()
            for entry in primary.propagated():
                replica.run(*entry)
            entries, _ = read([*write_snapshot(keyspace)])
            replica.client.db.flush()
            load_entries(keyspace, entries)
            replica.client.db._check()
        keyspace.expiry_policy = ExpiryPolicy.HIDE
        replica.ask("HMGET", "h1", *CHOICES["f"])
        assert stored_fields(replica) == stored_fields(primary)


def stored_fields(node: Node) -> dict[tuple[bytes, bytes], tuple[bytes, int]]:
    return {
        (key, field): (string, value.expiry_ms(field))
        for key in (b"h1", b"h2")
        if (value := unpacked(node.client.db.get_raw(key))) is not None
        for field, string in value.fields.items()
    }


def test_hash_whose_last_field_expires_during_a_write_starts_as_a_listpack() -> None:
    node = Node()
    node.ask("HSETEX", "h", "PX", 5, "FIELDS", 1, "f", "v" * 65)
    node.advance(10)
    assert node.ask("HINCRBY", "h", "f", 1) == 1
    assert node.ask("OBJECT", "ENCODING", "h") == b"listpack"
