"""A damaged batch with a valid checksum is rejected whole or replicated exactly. `make sanitize` runs this too."""

from random import Random

import pytest
from pyredis_cluster.node.persistence.rdb.batch import batch_command
from pyredis_cluster.node.persistence.rdb.reader import CHECKSUM_BYTES, HEADER_BYTES
from pyredis_cluster.node.storage.codecs import rdb

from tests.support.batches import assert_replica_follows, batch_of, serving_node
from tests.support.node import START_MS, Node

WRITES = (
    "SET s text|SET n -70000|HSET h f v g 300|RPUSH l a 1 -5000 a|SADD i 1 2 70000|SADD e a b 3|ZADD z 1.5 a inf b 0 c"
)


def mutate(rng: Random, body: bytes) -> bytearray:
    data = bytearray(body)
    for _ in range(rng.choice((1, 1, 2, 4))):
        at, start = rng.randrange(len(data) + 1), rng.randrange(len(body))
        boundary = bytes([rng.choice(b"\x00\x01\x3f\x40\x7f\x80\x81\xc0\xc3\xf0\xfc\xff")])
        new = rng.choice((rng.randbytes(1), bytes([rng.randrange(30)]), boundary, b"", body[start : start + 9]))
        data[at : at + rng.choice((len(new), len(new), 1))] = new
    return data


@pytest.mark.parametrize("rounds", [20, pytest.param(1000, marks=pytest.mark.long)])
def test_mutated_batch_is_rejected_or_replicated(rounds: int) -> None:
    rng, node, replica = Random(rounds), serving_node(), Node()
    bodies = [b"\x00\x01c" + rdb.encode_string(b"compressed " * 9)]
    for args in map(str.split, WRITES.split("|")):
        node.ask(*args)
        key = args[1].encode()
        for expiry_ms in (None, START_MS + 1000):
            *_, batch = batch_of((key, node.client.db.get_raw(key), expiry_ms))
            bodies.append(batch[HEADER_BYTES : -CHECKSUM_BYTES - 1])
    accepted = 0
    for _ in range(rounds):
        for _ in range(100):
            changes = node.server.keyspace.dirty
            reply = node.run(*batch_command(rng.choice(bodies) + mutate(rng, rng.choice(bodies))))
            if reply == b"+OK\r\n":
                accepted += 1
            else:
                assert reply.startswith(b"-ERR The batch is corrupt")
                assert node.server.keyspace.dirty == changes
        assert_replica_follows(node, replica)
        node.ask("FLUSHDB")
        replica.propagated()
    assert accepted > 5 * rounds
