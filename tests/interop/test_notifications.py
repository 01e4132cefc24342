"""Compare the notifications of random commands with those of Redis, on a primary and on its replica."""

import re
from random import Random

import pytest
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import Processes, ServerProcess, wait_until

from .effects import Listener, words
from .test_effects import OPTIONS, PAYLOAD

pytestmark = pytest.mark.requires("redis-8")

CHOICES = {
    "k": ("a", "b", "c", "'x|y'", r"'x\ny'"),
    "f": ("f", "g", "7", "''", r"'1:,|\n'", "long" * 20),
    "t": ("1", "4000000000000", "4100000000000"),
    "c": ("", "NX", "XX"),
    "n": ("0", "1"),
    "p": (f"'{PAYLOAD}'",),
    "e": ("kept", "old", "older", "none"),
}
"""The values of `$k` and the other placeholders."""

HASHES = """
HSET $k $f 1 | HSET $k $f 1 $f 2 $f x | HMSET $k $f 1 $f 2 | HSETNX $k $f 1 | HINCRBY $k $f 1 | HINCRBYFLOAT $k $f 1
HDEL $k $f $f $f | HGETDEL $k FIELDS 3 $f $f $f | HPEXPIREAT $k $t $c FIELDS 3 $f $f $f | HPERSIST $k FIELDS 3 $f $f $f
HGETEX $k PXAT $t FIELDS 3 $f $f $f | HGETEX $k PERSIST FIELDS 2 $f $f | HSETEX $k EX 9999 FIELDS 2 $f 1 $f 2
HSETEX $k FNX PXAT $t FIELDS 1 $f 1 | HSETEX $k FXX KEEPTTL FIELDS 2 $f 1 $f 2 | HSETEX $k FIELDS 1 $f 1 | DEL $k
MULTI; HSET $k $f 1; HDEL $k $f; EXEC | EVAL "redis.call('HSET', KEYS[1], ARGV[1], 1)" 1 $k $f
"""
OVERWRITES = """
SET $k 1 | SET $k 1 $c PXAT $t | SET $k 1 $c KEEPTTL | SETEX $k 9999 1 | GETSET $k 1 | SETNX $k 1 | MSET $k 1 $k 2
MSETNX $k 1 $k 2 | MSETEX 2 $k 1 $k 2 $c KEEPTTL | INCR $k | INCRBYFLOAT $k 1 | APPEND $k 1 | SETRANGE $k 0 1
RENAME $k $k | RENAMENX $k $k | COPY $k $k DB $n REPLACE | MOVE $k $n | SELECT $n | RESTORE $k $t $p REPLACE ABSTTL
DEL $k $k $k | RPUSH $k 1 | SADD $k 1 | ZADD $k 1 1 | HSET $k f 1 | ARSET $k 0 1 | XADD $k * f 1 | BITOP OR $k $k
SUNIONSTORE $k $k | SINTERSTORE $k $k | SDIFFSTORE $k $k | ZUNIONSTORE $k 1 $k | ZRANGESTORE $k $k 0 -1
"""
EXPIRED_FIELDS = """
HGET h $e | HMGET h $e $e $e | HEXISTS h $e | HSTRLEN h $e | HINCRBY h $e 1 | HINCRBYFLOAT h $e 1 | HSETNX h $e 1
HSET h $e 1 | HDEL h $e $e | HGETDEL h FIELDS 2 $e $e | HGETEX h EX 9999 FIELDS 3 $e $e $e | HGETALL h
HGETEX h PERSIST FIELDS 2 $e $e | HSETEX h FNX FIELDS 1 $e 1 | HSETEX h FXX FIELDS 1 $e 1
"""
EXPIRE_FIELDS = "DEL h; HSET h kept 1 last $f; HSETEX h PX 1 FIELDS 2 old 1 older 1; DEBUG SLEEP 0.003;"

Message = list[bytes]


def generate(templates: str, count: int, prefix: str = "") -> list[str]:
    """Return steps, each of commands that are separated by semicolons. Now and then, one changes the setting."""
    rng, steps = Random(1), []
    for number, template in enumerate(rng.choices(re.split(r" \| |\n", templates.strip()), k=count)):
        if number % 100 == 99:
            steps.append("CONFIG SET notify-keyspace-events " + "".join(rng.sample("KESTIVAhg$noc", 8)))
        steps.append(re.sub(r"\$(\w)", lambda match: rng.choice(CHOICES[match[1]]), prefix + template))
    return steps


def record(primary: ServerProcess, observed: ServerProcess, steps: list[str]) -> list[list[Message]]:
    """Run the steps on `primary`, and return the messages that `observed` publishes for each."""
    primary.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    observed.call("CONFIG", "SET", "notify-keyspace-events", "KESTIVAnoc")
    with Listener(observed.port, b"PSUBSCRIBE *\r\n") as subscriber, Connection("127.0.0.1", primary.port) as link:
        subscriber.until([b"psubscribe", b"*", 1])
        commands = [words(command) for step in steps for command in (*step.split(";"), "PUBLISH step end")]
        link.pipeline(commands, timeout_ms=120_000)
        return [[each[2:] for each in subscriber.until([b"pmessage", b"*", b"step", b"end"])] for _ in steps]


@pytest.mark.parametrize(
    ("templates", "count", "prefix", "on_replica"),
    [
        pytest.param(HASHES, 4000, "", False, id="hashes"),
        # With a time in the past, Redis replicates one HDEL for each field, and a node one for all.
        pytest.param(HASHES.replace("$t", "4000000000000"), 2000, "", True, id="hashes-replica"),
        pytest.param(OVERWRITES, 4000, "", False, id="overwrites"),
        pytest.param(OVERWRITES, 2000, "", True, id="overwrites-replica"),
        pytest.param(EXPIRED_FIELDS, 300, EXPIRE_FIELDS, False, id="expired-fields"),
    ],
)
def test_notifications_match(processes: Processes, templates: str, count: int, prefix: str, on_replica: bool) -> None:
    steps, found = generate(templates, count, prefix), []
    for start in (processes.node, processes.redis_8):
        primary = observed = start(**OPTIONS)
        if on_replica:
            observed = start(**OPTIONS)
            replicate(observed, primary)
        found.append(record(primary, observed, steps))
    assert sum(map(len, found[1])) > count / 2
    differing = [
        f"{step}\n  ours   {ours}\n  theirs {theirs}"
        for step, ours, theirs in zip(steps, *found, strict=True)
        if ours != theirs
    ]
    assert not differing, "\n".join(differing[:8])


def replicate(replica: ServerProcess, primary: ServerProcess) -> None:
    replica.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: replica.call("ROLE")[3] == b"connected", "the replica is in sync")
