"""Compare the effects of every write command with redis-server, including no-ops, missing keys and wrong types."""

from dataclasses import replace
from typing import Any

import pytest
from pyredis_cluster.node.commands.table import discover

from .effects import KEYS, Case, Effect, effects

pytestmark = pytest.mark.requires("redis-8")

COMMANDS = {
    # {s} expands to a string key, a missing key, an expired key and a key of another type.
    # {l}, {h}, {e}, {z}, {x} and {a} do the same for lists, hashes, sets, sorted sets, streams and arrays.
    "string": """
        SET {s} 10 | SET {s} v | SET {s} v NX | SET {s} v XX | SET {s} v GET | SET {s} v EX 100
        SET {s} v PXAT 4000000000000 | SET {s} v XX GET EX 100 | SET volatile v KEEPTTL | SET volatile v
        SETNX {s} v | SETEX {s} 100 v | SETEX {s} 0 v | PSETEX {s} 100000 v | GETSET {s} 10 | GETDEL {s}
        GETEX {s} | GETEX {s} EX 100 | GETEX {s} PXAT 1 | GETEX {s} PERSIST | GETEX volatile PERSIST
        APPEND {s} x | APPEND {s} "" | SETRANGE {s} 0 1 | SETRANGE {s} 0 "" | SETRANGE {s} 5 x
        INCR {s} | DECR {s} | INCRBY {s} 0 | INCRBY {s} x | DECRBY {s} 0 | INCRBYFLOAT {s} 0 | INCRBYFLOAT {s} 1.5
        INCR volatile | MSET {s} 10 | MSET s 1 s 2 | MSETNX {s} v other w
    """,
    "bitmap": """
        SETBIT {s} 7 1 | SETBIT {s} 6 0 | SETBIT {s} 100 0 | SETBIT {s} 100 1 | SETBIT {s} x 1 | SETBIT volatile 1 1
        BITOP AND other {s} | BITOP OR {s} s s | BITOP NOT {s} none | BITOP XOR {s} none none | BITOP NOT other l
        BITFIELD {s} GET u8 0 | BITFIELD {s} SET u8 0 49 | BITFIELD {s} SET u8 0 1 INCRBY i5 3 4 SET u8 #1 48
        BITFIELD {s} SET u8 200 0 GET u8 0 | BITFIELD {s} INCRBY u8 200 0 INCRBY u8 0 0
        BITFIELD s OVERFLOW FAIL SET u8 0 300 | BITFIELD {s} OVERFLOW SAT INCRBY u8 0 300
    """,
    "list": """
        LPUSH {l} x | RPUSH {l} x y | LPUSHX {l} x | RPUSHX {l} x y | LPOP {l} | RPOP {l} | LPOP {l} 0 | LPOP {l} 2
        RPOP {l} 9 | LINSERT {l} BEFORE b x | LINSERT {l} AFTER nothing x | LSET {l} 0 a | LSET {l} 0 x | LSET {l} 9 x
        LREM {l} 0 b | LREM {l} 0 nothing | LTRIM {l} 0 -1 | LTRIM {l} 1 1 | LTRIM {l} 5 9 | LMPOP 1 {l} LEFT
        LMPOP 2 none {l} RIGHT COUNT 9 | LMOVE {l} other LEFT RIGHT | LMOVE {l} {l} LEFT LEFT | LMOVE {l} {l} LEFT RIGHT
        LMOVE l {l} LEFT RIGHT | RPOPLPUSH {l} other | RPOPLPUSH {l} {l} | BLPOP {l} 0.001 | BRPOP none {l} 0.001
        BLMPOP 0.001 1 {l} LEFT COUNT 2 | BLMOVE {l} other LEFT RIGHT 0.001 | BRPOPLPUSH {l} other 0.001
    """,
    "hash": """
        HSET {h} f 1 | HSET {h} f 2 | HSET {h} f 1 new 2 | HMSET {h} f 1 | HSETNX {h} f 2 | HSETNX {h} new 2
        HINCRBY {h} f 0 | HINCRBY {h} f 1 | HINCRBY {h} g 1 | HINCRBYFLOAT {h} f 0 | HINCRBYFLOAT {h} f 1.5
        HDEL {h} f | HDEL {h} nothing | HDEL {h} f g
    """,
    "set": """
        SADD {e} a | SADD {e} new | SADD {e} a new newer | SREM {e} a | SREM {e} nothing | SREM {e} a b 1
        SMOVE {e} other a | SMOVE {e} other nothing | SMOVE {e} {e} a | SMOVE e {e} a | SMOVE single {e} a
        SPOP single | SPOP {e} 0 | SPOP {e} 9 | SPOP single 1 | SINTERSTORE other {e} | SINTERSTORE {e} none
        SUNIONSTORE other {e} none | SUNIONSTORE {e} e | SDIFFSTORE other {e} | SDIFFSTORE {e} e e
    """,
    "sorted set": """
        ZADD {z} 1 a | ZADD {z} 5 a | ZADD {z} 3 new | ZADD {z} NX 5 a | ZADD {z} XX 5 new | ZADD {z} GT 0 a
        ZADD {z} LT CH 0 a 1 a 7 new | ZADD {z} INCR 0 a | ZADD {z} INCR 1 a | ZADD {z} XX INCR 1 new | ZADD {z} x a
        ZINCRBY {z} 0 a | ZINCRBY {z} 1 a | ZINCRBY {z} 0 new | ZREM {z} a | ZREM {z} nothing | ZREM {z} a b
        ZREMRANGEBYRANK {z} 0 0 | ZREMRANGEBYRANK {z} 5 9 | ZREMRANGEBYSCORE {z} 0 9 | ZREMRANGEBYSCORE {z} 7 9
        ZREMRANGEBYLEX {z} - + | ZREMRANGEBYLEX {z} [x [y | ZPOPMIN {z} | ZPOPMAX {z} | ZPOPMIN {z} 0 | ZPOPMAX {z} 9
        ZMPOP 1 {z} MIN | ZMPOP 2 none {z} MAX COUNT 9 | BZPOPMIN {z} 0.001 | BZPOPMAX none {z} 0.001
        BZMPOP 0.001 1 {z} MIN | ZRANGESTORE other {z} 0 -1 | ZRANGESTORE {z} z 0 -1 | ZRANGESTORE {z} z 5 9
        ZUNIONSTORE other 1 {z} | ZUNIONSTORE {z} 1 none | ZINTERSTORE other 2 z {z} | ZINTERSTORE {z} 1 none
        ZDIFFSTORE other 1 {z} | ZDIFFSTORE {z} 2 z z
    """,
    "stream": """
        XADD {x} 9-1 f v | XADD {x} 9-* f v | XADD {x} * f v | XADD {x} 1-1 f v | XADD {x} NOMKSTREAM 9-1 f v
        XADD {x} MAXLEN 2 9-1 f v | XADD {x} MAXLEN = 9 9-1 f v | XADD {x} MAXLEN ~ 2 9-1 f v
        XADD {x} MAXLEN ~ 0 9-* f v
        XADD {x} MINID ~ 2 9-1 f v | XADD {x} MINID ~ 10 LIMIT 9 9-1 f v | XADD {x} MINID = 2 9-1 f v
        XTRIM {x} MAXLEN 1 | XTRIM {x} MAXLEN 9 | XTRIM {x} MAXLEN ~ 1 | XTRIM {x} MAXLEN ~ 0 | XTRIM {x} MINID 3
        XTRIM {x} MINID ~ 3 | XTRIM {x} MINID ~ 9 | XDEL {x} 1-1 | XDEL {x} 9-9 | XDEL {x} 3-1 2-1 1-1
        XDEL {x} 1-1 1-1
        XSETID {x} 9-1 | XSETID {x} 1-1 | XSETID {x} 9-1 ENTRIESADDED 9 MAXDELETEDID 3-1
        XGROUP CREATE {x} new $ | XGROUP CREATE {x} group $ | XGROUP CREATE {x} new 0 MKSTREAM ENTRIESREAD 1
        XGROUP CREATE {x} new x MKSTREAM | XGROUP SETID {x} group 0 | XGROUP SETID {x} nobody 0
        XGROUP SETID {x} group $
        XGROUP DESTROY {x} group | XGROUP DESTROY {x} nobody | XGROUP CREATECONSUMER {x} group alice
        XGROUP CREATECONSUMER {x} group bob | XGROUP DELCONSUMER {x} group alice | XGROUP DELCONSUMER {x} group bob
        XACK {x} group 1-1 | XACK {x} group 9-9 | XACK {x} group 1-1 2-1 | XACK {x} nobody 1-1
        XREADGROUP GROUP group alice STREAMS {x} > | XREADGROUP GROUP group alice STREAMS {x} 0
        XREADGROUP GROUP group bob COUNT 1 STREAMS {x} > | XREADGROUP GROUP group bob NOACK STREAMS {x} >
        XREADGROUP GROUP group alice NOACK BLOCK 1 STREAMS {x} > | XREADGROUP GROUP group bob STREAMS {x} 0
        XREADGROUP GROUP nobody bob BLOCK 1 STREAMS {x} > | XREADGROUP GROUP group bob BLOCK 1 STREAMS {x} x > >
        XCLAIM {x} group bob 0 1-1 | XCLAIM {x} group bob 0 1-1 2-1 3-1 | XCLAIM {x} group bob 0 3-1 FORCE
        XCLAIM {x} group alice 0 1-1 JUSTID RETRYCOUNT 7 TIME 5 | XCLAIM {x} group bob 100000 1-1
        XCLAIM {x} group bob 0 9-1 LASTID 3-1 | XCLAIM {x} group alice 0 1-1 LASTID 3-1
        XCLAIM {x} group bob 0 1-1 WHAT
        XAUTOCLAIM {x} group bob 0 0 | XAUTOCLAIM {x} group bob 0 1-2 COUNT 1 JUSTID | XAUTOCLAIM {x} group bob 100000 0
        XAUTOCLAIM {x} group bob 0 0 COUNT 1 | XAUTOCLAIM {x} nobody bob 0 0
    """,
    "geo": """
        GEOADD {z} 13.4 38.1 a | GEOADD {z} 0 0 new 0 0 a | GEOADD {z} XX 1 1 new | GEOADD {z} NX CH 1 1 a
        GEOADD {z} 181 0 a | GEOSEARCHSTORE other {z} FROMLONLAT -180 -85 BYRADIUS 500 km
        GEOSEARCHSTORE {z} z FROMMEMBER a BYBOX 1 1 m STOREDIST
        GEOSEARCHSTORE {z} z FROMLONLAT 0 0 BYRADIUS 1 m | GEOSEARCHSTORE {z} none FROMMEMBER a BYRADIUS 1 m
        GEORADIUS {z} -180 -85 500 km | GEORADIUS {z} -180 -85 500 km STORE other | GEORADIUS {z} 0 0 1 m STORE z
        GEORADIUSBYMEMBER {z} a 1 km | GEORADIUSBYMEMBER {z} a 1 km STOREDIST other
    """,
    "hyperloglog": """
        PFADD {s} a | PFADD {s} | PFADD none a b a | PFMERGE {s} | PFMERGE {s} none | PFMERGE other {s}
        PFADD p a b | PFADD p new newer | PFADD p | PFMERGE p | PFMERGE other p | PFMERGE p none | PFCOUNT p
        PFCOUNT p p | PFDEBUG TODENSE {s} | PFDEBUG TODENSE p | PFDEBUG GETREG p | PFDEBUG ENCODING p | PFDEBUG DECODE p
    """,
    "generic": """
        DEL {x} | COPY {x} other | RENAME {x} other
        DEL {s} | DEL s none l s | UNLINK {s} | UNLINK s none l s | EXPIRE {s} 100 | EXPIRE {s} 0 | EXPIRE {s} -1 NX
        PEXPIRE {s} 100000 XX | PEXPIRE volatile 100000 GT | PEXPIRE volatile 100000 LT | PEXPIRE {s} -9
        EXPIREAT {s} 4000000000 | EXPIREAT {s} 1 | PEXPIREAT {s} 4000000000000 | PEXPIREAT {s} 1
        PERSIST {s} | PERSIST volatile | RENAME {s} other | RENAME {s} {s} | RENAME volatile {s} | RENAMENX {s} other
        RENAMENX {s} {s} | RENAMENX {s} l | COPY {s} other | COPY {s} l | COPY {s} l REPLACE | COPY volatile {s} REPLACE
        MOVE {s} 1 | MOVE {s} 0
        SORT {l} ALPHA | SORT {l} ALPHA STORE other | SORT {l} STORE other | SORT {l} ALPHA DESC STORE {l}
        SORT none STORE {l} | SORT l ALPHA LIMIT 5 5 STORE {s} | SORT {e} BY nosort GET # GET s STORE other
        RESTORE {s} 0 PAYLOAD | RESTORE {s} 0 PAYLOAD REPLACE | RESTORE {s} 100000 PAYLOAD REPLACE
        RESTORE {s} 1 PAYLOAD REPLACE ABSTTL | RESTORE {s} 4000000000000 PAYLOAD ABSTTL
        RESTORE-ASKING {s} 0 PAYLOAD REPLACE | FLUSHDB | FLUSHALL | SWAPDB 0 1 | SWAPDB 0 0
    """,
}
COMMANDS_8 = {
    "array": """
        ARSET {a} 0 x | ARSET {a} 1 x y z | ARSET {a} -1 x | ARMSET {a} 0 a 9 b 9 c | ARMSET {a} 0 a x b
        ARINSERT {a} x y | ARRING {a} 2 x y z | ARRING {a} 9 x | ARRING {a} 0 x | ARSEEK {a} 0 | ARSEEK {a} 3
        ARDEL {a} 0 | ARDEL {a} 7 | ARDEL {a} 0 1 2 2 | ARDEL {a} 0 x | ARDELRANGE {a} 1 0 | ARDELRANGE {a} 7 9
        ARDELRANGE {a} 0 0 1 99 | COPY {a} other | RENAME {a} other | DEL {a}
    """,
    "string": """
        SET {s} v PXAT 1 | SET {s} v GET PXAT 1 | SET {s} v XX EXAT 1 | SET {s} v IFEQ 10
        SET s v IFEQ 11 | SET {s} v IFNE 10
        DELEX {s} | DELEX {s} IFEQ 10 | DELEX {s} IFEQ 11 | DELEX {s} IFNE 11
        MSETEX 1 {s} v | MSETEX 2 {s} v other w EX 100 | MSETEX 2 {s} v other w NX
        MSETEX 1 {s} v XX PXAT 4000000000000 | MSETEX 1 volatile v KEEPTTL | MSETEX 1 {s} v PXAT 1
        INCREX {s} | INCREX {s} BYINT 5 UBOUND 12 | INCREX {s} BYINT 5 UBOUND 12 SATURATE
        INCREX {s} BYFLOAT 1.5 EX 100 | INCREX {s} EX 100 ENX | INCREX volatile EX 100 ENX
        INCREX volatile PERSIST | INCREX {s} EXAT 1
    """,
    "sorted set": """
        ZUNIONSTORE other 2 z {z} AGGREGATE COUNT | ZINTERSTORE {z} 2 z e AGGREGATE COUNT
    """,
    "stream": """
        XDELEX {x} IDS 1 1-1 | XDELEX {x} DELREF IDS 2 1-1 9-1 | XDELEX {x} ACKED IDS 1 1-1 | XDELEX {x} ACKED IDS 1 3-1
        XACKDEL {x} group IDS 1 1-1 | XACKDEL {x} group DELREF IDS 2 1-1 3-1 | XACKDEL {x} group ACKED IDS 1 2-1
        XNACK {x} group SILENT IDS 1 1-1 | XNACK {x} group FAIL IDS 2 1-1 3-1 | XNACK {x} group FATAL IDS 1 2-1
        XCFGSET {x} IDMP-DURATION 10 | XCFGSET {x} IDMP-MAXSIZE 5
        XADD {x} IDMP producer one 5-* f v | XADD {x} DELREF MAXLEN 1 9-1 f v | XTRIM {x} MAXLEN 1 ACKED
    """,
    "hash": """
        HEXPIRE {h} 100 FIELDS 1 f | HEXPIRE {h} 100 FIELDS 3 f none g | HEXPIRE {h} 0 FIELDS 2 f none
        HPEXPIRE {h} 0 FIELDS 1 f | HPEXPIRE timed 100000 NX FIELDS 1 f | HPEXPIRE timed 100000 GT FIELDS 1 f
        HEXPIREAT timed 4000000000 FIELDS 2 f g | HPEXPIREAT {h} 4000000000000 FIELDS 1 f | HPEXPIREAT {h} 1 FIELDS 1 f
        HPERSIST {h} FIELDS 1 f | HPERSIST timed FIELDS 1 f | HGETEX {h} FIELDS 1 f | HGETEX {h} EX 100 FIELDS 1 f
        HGETEX {h} PXAT 1 FIELDS 1 f | HGETEX timed PERSIST FIELDS 1 f | HGETEX timed PERSIST FIELDS 1 g
        HGETDEL {h} FIELDS 1 f | HGETDEL {h} FIELDS 2 f g | HGETDEL timed FIELDS 1 none
        HSETEX {h} EX 100 FIELDS 1 f 2 | HSETEX {h} PXAT 1 FIELDS 1 f 2 | HSETEX timed KEEPTTL FIELDS 2 f 2 g 3
        HSETEX {h} FXX EX 100 FIELDS 2 f 2 none 3 | HSETEX {h} FNX EX 100 FIELDS 2 f 2 none 3
        HEXPIRE h 100 FIELDS 3 f g f | HGETEX h EX 100 FIELDS 3 f g f
        HINCRBY timed f 1 | HINCRBYFLOAT timed f 1.5 | HSET timed f 2 | HDEL timed f | COPY timed other | RENAME timed h
    """,
}
"""Cases that Redis 7.0 cannot run: newer commands and options, and hashes with field TTLs."""

DATA_8 = ("HSET timed f 1 g 2", "HPEXPIREAT timed 3900000000000 FIELDS 1 f", "ARINSERT array a b c")

PAYLOAD = r"\x00\xc0\x0a\x0a\x00n\x9fWE\x0e\xaec\xbb"
"""redis-server 7.0's DUMP of the string 10."""

NOT_HERE = {
    "delifeq": "Valkey's name of DELEX with IFEQ",
    "xidmprecord": "nobody calls it but a primary",
    "migrate": "needs a second server: tests/interop/test_redis_cli.py",
    "function": "nothing is written where no function can be loaded",
}
"""Write commands that have no case, with the reason."""

OTHER_STREAM = frozenset(("DELEX", "INCREX", "MSETEX", "XACKDEL", "XADD", "XCFGSET", "XDELEX", "XNACK", "XTRIM"))
"""Commands that Redis 8 propagates by name, but a node rewrites so that Redis 7 replicas can apply them."""

STREAM_OF_REDIS_7 = frozenset(("HINCRBYFLOAT", "XREADGROUP"))
"""Commands that a node propagates as Redis 7 does."""

NEW_CONSUMER = "Redis does not replicate the new consumer"
EXPIRED_CAME_BACK = "to who watched the key when it had expired, it has changed now"
WITHOUT_CONDITION = "replicas get the write without the condition, which was met here"
DELIBERATE = {
    "XREADGROUP GROUP group alice STREAMS x 0": "Redis does not replicate the new delivery counts",
    "XREADGROUP GROUP group bob STREAMS x 0": NEW_CONSUMER,
    "XCLAIM x group bob 100000 1-1": NEW_CONSUMER,
    "XCLAIM x group bob 0 9-1 LASTID 3-1": NEW_CONSUMER,
    "XAUTOCLAIM x group bob 100000 0": NEW_CONSUMER,
    "SET none v NX": WITHOUT_CONDITION,
    "SET expired v NX": WITHOUT_CONDITION,
    "SET s v XX": WITHOUT_CONDITION,
    "SET l v XX": WITHOUT_CONDITION,
    "SET s v IFEQ 10": WITHOUT_CONDITION,
    "SET none v IFNE 10": WITHOUT_CONDITION,
    "SET expired v IFNE 10": WITHOUT_CONDITION,
    "HSETEX none FNX EX 100 FIELDS 2 f 2 none 3": WITHOUT_CONDITION,
    "HSETEX expired FNX EX 100 FIELDS 2 f 2 none 3": WITHOUT_CONDITION,
    "PEXPIRE volatile 100000 LT": WITHOUT_CONDITION,
    f"RESTORE expired 0 '{PAYLOAD}' REPLACE": EXPIRED_CAME_BACK,
    f"RESTORE expired 100000 '{PAYLOAD}' REPLACE": EXPIRED_CAME_BACK,
    f"RESTORE-ASKING expired 0 '{PAYLOAD}' REPLACE": EXPIRED_CAME_BACK,
}
"""Commands whose effects differ on purpose, with the reason."""


def cases(commands: dict[str, str]) -> list[Case]:
    """Expand the templates into one case per key substitution and watched key."""
    found = []
    for template in " | ".join(" | ".join(text.strip().splitlines()) for text in commands.values()).split("|"):
        command = template.strip().replace("PAYLOAD", f"'{PAYLOAD}'")
        own = next((letter for letter in "slhezxa" if f"{{{letter}}}" in command), None)
        for name in ("array" if own == "a" else own, "none", "expired", "l" if own == "s" else "s") if own else ("",):
            filled = command.replace(f"{{{own}}}", str(name))
            watched = sorted({*KEYS, "timed", "array"}.intersection(filled.split()[1:])) or ["s"]
            found += [Case(filled, key) for key in watched]
    return list(dict.fromkeys(found))


CASES, CASES_8 = cases(COMMANDS), cases(COMMANDS_8)
NAMES, NAMES_8 = (sorted({case.command.split()[0] for case in each}) for each in (CASES, CASES_8))
OPTIONS = {"enable_debug_command": "yes", "repl_diskless_sync_delay": "0", "repl_timeout": "600"}


@pytest.fixture(scope="module")
def both(module_processes: Any) -> tuple[dict[Case, Effect], dict[Case, Effect]]:
    """Record the effects of every case on a node and on redis-server."""
    ours, theirs = module_processes.node(**OPTIONS), module_processes.redis_8(**OPTIONS)
    return effects(ours.port, CASES), effects(theirs.port, CASES)


@pytest.fixture(scope="module")
def both_8(module_processes: Any) -> tuple[dict[Case, Effect], dict[Case, Effect]]:
    """Record the effects of the Redis 8 cases on a node and on Redis 8."""
    ours, theirs = module_processes.node(**OPTIONS), module_processes.redis_8(**OPTIONS)
    return effects(ours.port, CASES_8, DATA_8), effects(theirs.port, CASES_8, DATA_8)


def test_every_write_command_has_a_case() -> None:
    written = {command.name for command in discover() if command.is_write}
    assert written - {name.lower() for name in NAMES + NAMES_8} == NOT_HERE.keys() & written


@pytest.mark.parametrize("name", NAMES)
def test_write_effects_match_redis_server(name: str, both: tuple[dict[Case, Effect], dict[Case, Effect]]) -> None:
    assert_same(name, *both, compares_stream=name not in STREAM_OF_REDIS_7)


@pytest.mark.parametrize("name", NAMES_8)
def test_write_effects_match_redis_8(name: str, both_8: tuple[dict[Case, Effect], dict[Case, Effect]]) -> None:
    assert_same(name, *both_8, compares_stream=name not in OTHER_STREAM)


def _without_stream(effect: Effect) -> Effect:
    return replace(effect, stream=(), events=(*sorted(effect.events),))


def assert_same(name: str, ours: dict[Case, Effect], theirs: dict[Case, Effect], *, compares_stream: bool) -> None:
    if not compares_stream:
        ours, theirs = ({case: _without_stream(effect) for case, effect in each.items()} for each in (ours, theirs))
    differing = [
        f"{case}\n  ours   {ours[case]}\n  theirs {theirs[case]}"
        for case in ours
        if case.command.split()[0] == name and case.command not in DELIBERATE and ours[case] != theirs[case]
    ]
    assert not differing, "\n".join(differing)
