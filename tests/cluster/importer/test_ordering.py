"""Generated writes whose results depend on iteration order, ties or rounding are imported as the source has them."""

import time
from collections.abc import Iterator
from random import Random

import pytest
from pyredis_cluster.client.protocol.errors import RequestTimeoutError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes, ServerProcess, wait_until

from .support import SOURCE_OPTIONS, contents, ports_of, url
from .test_follow import StartImport, finish, follow

pytestmark = pytest.mark.requires("redis-8")

CASES = 60


def generate_data(rng: Random) -> Iterator[str]:
    """Yield commands that fill collections of any encoding. `@` stands for a hash tag."""
    size, prefixes = rng.choice([3, 8, 8, 50, 200]), rng.choice([[""], ["m"], ["", "", "", "É"]])
    members = [f"{rng.choice(prefixes)}{number}" for number in range(size)]

    def some(*values: object) -> str:
        return " ".join(f"{rng.choice(values or [''])} {member}" for member in rng.sample(members, size * 3 // 4))

    yield from (
        f"SADD @s {some()}",
        f"SADD @t {some()}",
        f"RPUSH @l {some()}",
        f"PFADD @h {some()}",
        f"PFADD @i {some()}",
    )
    yield from (f"ZADD @{key} {some(0.1, 0.2, 0.3, 1e16, -1e16, 'inf', '-inf', 0)}" for key in "xyz")
    yield f"GEOADD @g {some('1 1', '1.01 1', '0.99 1', '1 1.3')}"
    yield "MSET " + " ".join(f"@w{member} {rng.choice(['1', '1', '01', '2'])}" for member in members[:8])
    combinations = [f"S{name}STORE @s @s @t" for name in ("UNION", "INTER", "DIFF")]
    yield rng.choice([f"SREM @s {some()}", f"SMOVE @t @s {members[0]}", f"SPOP @s {size // 2}", *combinations])


def generate_stores(rng: Random) -> Iterator[str]:
    def pick(*choices: str) -> str:
        return " ".join(rng.choice(each.split("|")) for each in choices)

    for key in "stlz":
        by = "|BY @w*|BY @w*|BY @none*|BY nosort|BY nosort BY @w*"
        yield pick(f"SORT @{key}", by, "|ALPHA|ALPHA", "|DESC", "|LIMIT 1 4", "|GET # GET @w*", f"STORE @sorted-{key}")
    yield pick("LMOVE @sorted-s @moved LEFT LEFT|RENAME @sorted-t @renamed|EXPIRE @sorted-z 1000|LPOP @sorted-l")
    limits = "|ASC|DESC", "|COUNT 3|COUNT 3 ANY"
    yield pick("GEOSEARCHSTORE @near @g FROMLONLAT 1 1", "BYRADIUS 50 km|BYBOX 9 9 mi", *limits, "|STOREDIST")
    yield pick("GEORADIUS @g 1 1 50 km", *limits, "STORE|STOREDIST", "@radius")
    for name in ("UNION", "INTER"):
        weights, aggregate = "|WEIGHTS 0.1 3 -0.7 0", "||AGGREGATE MIN|AGGREGATE MAX"
        yield pick(f"Z{name}STORE @{name} 4 @x @y @z", "@t|@x", weights, aggregate)
    yield from ("PFMERGE @merged @h @i", "PFCOUNT @merged", "ZINCRBY @x 0.1 1", "ZPOPMIN @y 2")


def send(source: ServerProcess, case: int, lines: Iterator[str]) -> None:
    with Connection("127.0.0.1", source.port) as link:
        link.pipeline([line.replace("@", f"{{{case}}}").split() for line in lines])


@pytest.mark.parametrize(
    "server", ["redis_8", *(pytest.param(name, marks=pytest.mark.long) for name in ("redis", "valkey_9"))]
)
def test_results_match_the_source_even_where_its_replica_differs(
    processes: Processes, target: LocalCluster, start_import: StartImport, server: str
) -> None:
    rng, source = Random(1), getattr(processes, server)(**SOURCE_OPTIONS)
    for case in range(0, CASES, 2):
        send(source, case, generate_data(rng))
    replica = getattr(processes, server)(**SOURCE_OPTIONS, replicaof=f"127.0.0.1 {source.port}")
    wait_until(lambda: replica.info("replication")["master_link_status"] == "up", "the replica is in sync")
    importer = follow(start_import, source, target)
    for case in range(CASES):
        if case % 2:
            send(source, case, generate_data(rng))
        send(source, case, generate_stores(rng))
    source.call("SET", "done", 1)
    importer.wait_until_applied([source])
    assert "copying again" not in finish(importer, source, target)
    wait_until(lambda: replica.call("GET", "done"), "the replica catches up")
    assert contents(replica.port) != contents(source.port)


@pytest.mark.long
def test_cutover_succeeds_while_an_uncertain_key_keeps_changing(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    source.call("SADD", "{t}s", *(f"m{number}" for number in range(200)))
    importer = start_import(url(source), target, "--cutover")
    with Connection("127.0.0.1", source.port, 2000) as link, pytest.raises(RequestTimeoutError):
        while importer.process.poll() in (None, 0):
            link.call("SORT", "{t}s", "BY", "{t}w*", "ALPHA", "STORE", "{t}o")
            link.call("LMOVE", "{t}o", "{t}log", "LEFT", "LEFT")
            time.sleep(0.002)
    assert "copying again" not in importer.wait_for_exit()
    assert contents(*ports_of(target)) == contents(source.port)
