"""`import --follow` and `--cutover` from a standalone Redis."""

from collections.abc import Callable

import pytest
from pyredis_cluster.client.protocol.errors import RequestTimeoutError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.testing import LocalCluster

from tests.interop.effects import DATA, KEYS, words
from tests.interop.test_effects import CASES, CASES_8, DATA_8
from tests.support.processes import Processes, ServerProcess, wait_until

from .support import LIBRARY, SOURCE_OPTIONS, Importer, command, contents, is_importing, ports_of, url, writing
from .test_copy import write

pytestmark = pytest.mark.requires("redis-8")

StartImport = Callable[..., Importer]


def follow(start_import: StartImport, source: ServerProcess, target: LocalCluster, *options: str) -> Importer:
    importer = start_import(url(source), target, "--follow", *options)
    importer.wait_until_following([source])
    return importer


def finish(importer: Importer, source: ServerProcess, target: LocalCluster) -> str:
    """Kill the importer, end the import with another run, and compare. Return the output of both."""
    importer.kill()
    output = importer.output + command("import", target, url(source))
    assert contents(*ports_of(target)) == contents(source.port)
    assert not is_importing(target)
    return output


@pytest.mark.parametrize("server", ["redis", "redis_8", pytest.param("valkey_9", marks=pytest.mark.long)])
def test_every_write_command_is_replayed(
    processes: Processes, target: LocalCluster, start_import: StartImport, server: str
) -> None:
    source = getattr(processes, server)(**SOURCE_OPTIONS)
    importer = follow(start_import, source, target)
    names = {name.encode() for name in (*KEYS, "timed", "array")}
    setup = [words(line) for line in (*DATA, *DATA_8) if not line.startswith("DEBUG")]
    left_out = ("FLUSH", "SWAPDB", "SORT")  # The next test has them.
    lines = {case.command for case in (*CASES, *CASES_8) if not case.command.startswith(left_out)}
    with Connection("127.0.0.1", source.port) as link:
        for number, line in enumerate(sorted(lines)):
            commands = [*setup, words(line)]
            link.pipeline([[b"{%d}%b" % (number, arg) if arg in names else arg for arg in args] for args in commands])
    importer.wait_until_applied([source])
    assert "0 differences" in command("diff", target, url(source))
    assert "copying again" not in finish(importer, source, target)


def test_commands_that_span_slots_or_databases(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    write(source, "MSET a 1 b 2 c 3", "SELECT 1", "MSET a 1 b 2 c 3", "SELECT 5", "SET a 1")
    source.call("FUNCTION", "LOAD", LIBRARY.replace("lib", "old").replace("'f'", "'g'"))
    importer = follow(start_import, source, target)
    write(source, "FLUSHALL", "FUNCTION FLUSH", "MSET a 1 b 2 c 3 d 4", "DEL a b", "MSETNX e 5 f 6", "PUBLISH news x")
    write(source, "SELECT 1", "MSET a 1 b 2", "MULTI", "INCR a", "FLUSHDB", "INCR b", "SELECT 2", "INCR c", "EXEC")
    write(
        source,
        "MOVE c 3",
        "COPY d d DB 1",
        "SELECT 5",
        "MSET a 1 b 2",
        "RENAME a z",
        "RPUSH l a b",
        "LMOVE l m LEFT LEFT",
    )
    write(source, "RPUSH {t}l 1 2", "MSET {t}w1 9 {t}w2 8", "SORT {t}l BY {t}w* STORE {t}sorted")
    source.call("EVAL", "redis.call('INCR', 'x'); redis.call('INCR', 'y')", 0)
    write(source, "MSETEX 3 g 1 h 2 {g}i 3 NX EX 500", "MSETEX 2 g 4 h 5 XX KEEPTTL")
    write(source, "SELECT 9", "FLUSHDB", "SWAPDB 9 10", "SET expired 1 PXAT 1", "PUBLISH news x")
    source.call("SADD", "wide", *range(20_000))
    source.call("FUNCTION", "LOAD", LIBRARY)
    importer.wait_until_applied([source])
    assert "copying again" not in importer.output
    write(source, "SWAPDB 0 1")
    importer.wait_for("the source ran SWAPDB")
    importer.wait_until_applied([source])
    finish(importer, source, target)
    assert [library[1] for library in target.nodes[0].call("FUNCTION", "LIST")] == [b"lib"]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("RENAME a b", "`RENAME a b`, whose keys are in different slots"),
        pytest.param("SORT {t}l BY w* STORE {t}m", "in different slots", marks=pytest.mark.long),
        pytest.param("MOVE a 5", "in different slots", marks=pytest.mark.long),
    ],
)
def test_a_write_that_cannot_be_applied_stops_the_import(
    source: ServerProcess, target: LocalCluster, start_import: StartImport, line: str, reason: str
) -> None:
    write(source, "SET a 1", "RPUSH {t}l 1 2")
    importer = follow(start_import, source, target)
    write(source, line)
    assert reason in importer.wait_for_exit(1)
    assert reason in command("import", target, url(source), exit_code=1)
    assert "an import is unfinished" in command("check", target)
    command("import", target, "--abandon")
    assert contents(*ports_of(target)).keys() == {(0, b"a"), (0, b"{t}l")}
    assert not is_importing(target)


def test_an_unsharded_database_takes_any_command(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    write(source, "SET a 1")
    follow(start_import, source, target, "--map-db", "0:4", "--map-db", "1:0").kill()
    write(source, "RENAME a b", "COPY b c", "SELECT 1", "SET d 1")
    assert "started with --map-db 0:4 --map-db 1:0" in command("import", target, url(source), exit_code=1)
    command("import", target, url(source), "--map-db", "0:4", "--map-db", "1:0")
    assert contents(*ports_of(target)).keys() == {(4, b"b"), (4, b"c"), (0, b"d")}
    assert "0 differences" in command("diff", target, url(source), "--map-db", "0:4", "--map-db", "1:0")


def test_keys_expire_only_when_the_source_says_so(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    importer = follow(start_import, source, target)
    write(source, "SET kept 1 EX 500", "SET longer 1 EX 500", "SET gone 1 EX 500")
    write(source, "HSETEX hash EX 500 FIELDS 1 f 1")
    importer.wait_until_applied([source])
    importer.kill()
    write(source, "INCR kept", "PERSIST kept", "EXPIRE longer 1000", "HPERSIST hash FIELDS 1 f")
    source.call("PEXPIRE", "gone", 0)
    target.elapse(600)
    assert target.primary_for("kept", 0).call("PTTL", "kept") == 0
    finish(importer, source, target)
    assert target.primary_for("kept", 0).call("GET", "kept") == b"2"


def test_cutover_takes_over_from_a_running_import_and_leaves_the_source_paused(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    with writing(source.port):
        importer = follow(start_import, source, target)
        with Connection("127.0.0.1", source.port) as link:
            assert link.pipeline([("SET", "a", 1), ("WAIT", 1, 300)]) == [b"OK", 0]
        output = command("import", target, url(source), "--cutover")
        assert "Switch your clients now" in output and "copying again" not in output
        assert contents(*ports_of(target)) == contents(source.port)
        with pytest.raises(RequestTimeoutError), Connection("127.0.0.1", source.port, 200) as link:
            link.call("SET", "late", 1)
        source.call("CLIENT", "UNPAUSE")
    importer.wait_for_exit(1)
    assert not is_importing(target)


@pytest.mark.long
def test_repeated_crashes_apply_nothing_twice(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    with writing(source.port):
        for _ in range(8):
            importer = follow(start_import, source, target)
            importer.kill()
            assert "copying again" not in importer.output
    finish(importer, source, target)


@pytest.mark.long
def test_copy_restarts_when_the_backlog_is_gone(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    write(source, "CONFIG SET repl-backlog-size 16384", "MSET deleted 1 kept 1")
    importer = follow(start_import, source, target)
    importer.kill()
    wait_until(lambda: source.info("replication")["connected_slaves"] == "0", "the source notices")
    write(source, "DEL deleted", *(f"SET filler{number} {'x' * 20_000}" for number in range(50)))
    assert "copying again, because the source no longer has the backlog" in finish(importer, source, target)


@pytest.mark.long
@pytest.mark.parametrize("is_behind", [False, True])
def test_import_resumes_from_a_promoted_replica_unless_it_is_behind(
    processes: Processes, source: ServerProcess, target: LocalCluster, start_import: StartImport, is_behind: bool
) -> None:
    replica = processes.redis_8(**SOURCE_OPTIONS, replicaof=f"127.0.0.1 {source.port}")
    wait_until(lambda: replica.info("replication")["master_link_status"] == "up", "the replica is in sync")
    importer = follow(start_import, source, target)
    write(source, "INCR a", "INCR b", "WAIT 1 0")
    if not is_behind:
        importer.wait_until_applied([source])
        importer.kill()
    write(replica, "REPLICAOF NO ONE", "INCRBY a 10", f"SET padding {'x' * 1000}")
    if is_behind:
        write(source, "INCR a", "SET lost 1")
        importer.wait_until_applied([source])
    assert ("a replica that lacks imported writes" in finish(importer, replica, target)) == is_behind


@pytest.mark.long
def test_import_gives_up_if_the_source_cannot_save(source: ServerProcess, target: LocalCluster) -> None:
    source.call("CONFIG", "SET", "repl-diskless-sync", "no")
    (source.directory / "dump.rdb").mkdir()
    assert "5 copies in a row failed" in command("import", target, url(source), exit_code=1)


@pytest.mark.long
def test_full_target_stops_the_import_instead_of_evicting(
    source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    importer = follow(start_import, source, target)
    for node in target.nodes:
        used_bytes = int(node.call("INFO", "memory").split(b"used_memory:")[1].split()[0])
        node.call("CONFIG", "SET", "maxmemory", used_bytes + (4 << 20), "maxmemory-policy", "allkeys-lru")
    for number in range(300):
        source.call("SET", number, "x" * 100_000)
    assert "OOM" in importer.wait_for_exit(1)
    for node in target.nodes:
        assert b"evicted_keys:0" in node.call("INFO", "stats")
        node.call("CONFIG", "SET", "maxmemory", 0)
    assert "copying again" not in finish(importer, source, target)
