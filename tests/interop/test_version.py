"""A node describes itself, and rejects invalid calls, as the Redis version that it reports."""

import re
import shlex
from collections.abc import Iterator
from itertools import product
from typing import TYPE_CHECKING, Any

import pytest
from pyredis_cluster.client.transport.connection import Connection

if TYPE_CHECKING:
    from tests.support.processes import Processes

pytestmark = pytest.mark.requires("redis-8")

Links = tuple[Connection, Connection]

CALLS = f"""
NOSUCH | NOSUCH a b | EXEC x | EVAL x -1 | EVALSHA x -1 | EVALSHA {"f" * 40} 1 | REPLICAOF x y | LOLWUT VERSION x
CLIENT LIST ID 0 | CLIENT LIST ID x | CLIENT KILL ID 0 | PUBSUB CHANNELS a b | PUBSUB SHARDCHANNELS a b
CONFIG SET maxmemory-samples 65 | CONFIG SET maxmemory-policy x | CONFIG SET notify-keyspace-events b
COMMAND GETKEYS EVAL x 3 a | COMMAND GETKEYS ZUNION 3 a | COMMAND GETKEYSANDFLAGS SET a b IFEQ c
COMMAND GETKEYSANDFLAGS DELEX a | COMMAND GETKEYSANDFLAGS DELEX a IFEQ b
SET n 1 | OBJECT REFCOUNT n | SET s {"x" * 40} | OBJECT ENCODING s | SET s {"x" * 41} | OBJECT ENCODING s
INCREX n BYINT 1 BYINT 1 | INCREX n EX 100 EX 100 | INCREX n SATURATE SATURATE
INCREX n BYFLOAT inf x | INCREX n BYINT x y
HSET h f v | HGETEX h EX 100 FIELDS | HGETEX h EX 100 FIELDS 1 | HGETEX h EX 4611686018427387904 x y
HSETEX h FNX EX 100 FIELDS | HSETEX h EX 100 FIELDS 2 | HSETEX h PXAT 4611686018427387904 FIELDS 2 a b
HEXPIRE h 100 NX FIELDS 1 | HEXPIRE h 100 a\0b FIELDS 1 f | DELEX none x y | DELEX h x y | DELEX n x y
XADD x 1-1 f v | XINFO STREAM x | XINFO STREAM x FULL | GEOADD g 13.361389 38.115556 a | GEOPOS g a
EVAL "return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', 'x', '$')" 0 | XGROUP CREATE x g $ | CLUSTER HELP
EVAL "return redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'BLOCK', 0, 'STREAMS', 'x', '>')" 0
CONFIG SET maxmemory 1000 | SUBSCRIBE a | PSUBSCRIBE a | SSUBSCRIBE a | CONFIG SET maxmemory 0
"""

OTHER_METADATA = re.compile(rb"cluster\|.*")
"""CLUSTER's subcommands differ in the `loading` flag; see docs/reference/compatibility.md."""


@pytest.fixture(scope="module")
def links(module_processes: Processes) -> Iterator[Links]:
    ours, theirs = module_processes.node(), module_processes.redis_8()
    with Connection("127.0.0.1", ours.port) as one, Connection("127.0.0.1", theirs.port) as other:
        yield one, other


def ask(link: Connection, call: str) -> Any:
    """Return a call's reply, or its error as a string."""
    (reply,) = link.pipeline([shlex.split(call)])
    return str(reply) if isinstance(reply, Exception) else reply


def test_the_reported_version_is_the_references(links: Links) -> None:
    ours, theirs = (ask(link, "HELLO")[3].split(b".")[:2] for link in links)
    assert ours == theirs


def test_replies_that_changed_since_redis_7_match(links: Links) -> None:
    calls = re.split(r" \| |\n", CALLS.strip())
    ours, theirs = ([(call, ask(link, call)) for call in calls] for link in links)
    assert ours == theirs


def test_memory_stats_have_the_same_fields(links: Links) -> None:
    ours, theirs = ({*ask(link, "MEMORY STATS")[::2]} for link in links)
    assert ours == theirs - {b"db.0"}


@pytest.mark.parametrize(("add", "scan"), [("HSET", "HSCAN"), ("SADD", "SSCAN"), ("ZADD", "ZSCAN")])
def test_the_same_collections_are_scanned_in_pages(links: Links, add: str, scan: str) -> None:
    for size, length in product([50, 128, 129, 512, 513], [1, 64, 65]):
        pairs = " ".join(f"{number:0{length}} " * 2 for number in range(size))
        calls = f"{add} scanned {pairs}", f"{scan} scanned 0 COUNT 10", "DEL scanned"
        ours, theirs = ([ask(link, call) for call in calls][1][0] == b"0" for link in links)
        assert ours == theirs, (size, length)


def metadata(link: Connection) -> dict[bytes, object]:
    """Return each command's arity, flags, keys, ACL categories and tips."""
    entries = [each for entry in ask(link, "COMMAND") for each in (entry, *entry[9])]
    return {entry[0]: (entry[1:8], [spec[-6:] for spec in entry[8]]) for entry in entries}


def test_command_metadata_matches(links: Links) -> None:
    ours, theirs = map(metadata, links)
    names = [name for name in ours.keys() & theirs.keys() if not OTHER_METADATA.fullmatch(name)]
    assert len(names) > 350
    assert {name: (ours[name], theirs[name]) for name in names if ours[name] != theirs[name]} == {}


def test_no_other_command_is_missing(links: Links) -> None:
    ours, theirs = ({name.lower() for name in ask(link, "COMMAND LIST")} for link in links)
    assert theirs - ours <= {b"cluster|migration", b"trimslots"}


def test_client_info_has_the_same_fields(links: Links) -> None:
    ours, theirs = (re.findall(rb"(\S+)=", ask(link, "CLIENT INFO")) for link in links)
    assert ours == theirs


def test_config_get_lists_the_same_directives(links: Links) -> None:
    ours, theirs = ({*ask(link, "CONFIG GET *")[::2]} for link in links)
    assert {name for name in theirs - ours if not name.startswith((b"vset-", b"array-"))} == set()


def test_info_has_the_same_sections(links: Links) -> None:
    ours, theirs = (re.findall(rb"^# (\w+)", ask(link, "INFO all"), re.MULTILINE) for link in links)
    assert ours == theirs


def test_keysizes_match(links: Links) -> None:
    commands: list[Any] = [("FLUSHALL",), ("SET", "empty", ""), ("XADD", "stream", "*", "f", "v")]
    for size in (1, 2, 3, 4, 100, 1023, 1024, 2048):
        items = [str(number) for number in range(size)]
        pairs = [part for item in items for part in (item, item)]
        commands += [("SET", f"s{size}", "x" * size), ("RPUSH", f"l{size}", *items), ("SADD", f"e{size}", *items)]
        commands += [("ZADD", f"z{size}", *pairs), ("HSET", f"h{size}", *pairs)]
        commands.append(("HSETEX", f"t{size}", "EX", "1000", "FIELDS", str(size), *pairs))
    commands += [("SETRANGE", "large", str(1 << 20), "x"), ("MOVE", "l3", "2"), ("INFO", "keysizes")]
    ours, theirs = (link.pipeline(commands)[-1] for link in links)
    assert ours == theirs
    assert b"db2_distrib_lists_items:2=1" in ours


def test_slow_log_entries_follow_the_configured_limits(links: Links) -> None:
    for link in links:
        ask(link, "CONFIG SET slowlog-log-slower-than 0 slowlog-entry-max-argc 3 slowlog-entry-max-string-len 6")
        ask(link, "CONFIG RESETSTAT")
        for call in ("RPUSH a-long-name a b c", "ACL GETUSER x", "ACL DELUSER x"):
            ask(link, call)
    ours, theirs = ([entry[3] for entry in ask(link, "SLOWLOG GET 3")] for link in links)
    assert ours == theirs
    for link in links:
        assert re.search(rb"cmdstat_rpush:.*,slowlog_count=1,", ask(link, "INFO commandstats"))
