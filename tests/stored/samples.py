"""The data that `generate` has each release store, and the replies that show it to be whole.

A release's `samples.json` names the samples that it has. So add samples freely, but never change one.
"""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple, Protocol

import redis

PASSWORD = "old-password"
USER = "user app on >app-password ~app:* &news +@read +set -strlen"
SETTING = "slowlog-max-len", "77"
TAGS = "journal", "base", "migrated"
"""Each sample is stored once for each: as commands in the AOF, in the AOF's base, and by a slot migration."""
FIRST_PORT = 21_100
FAR_MS = 4_102_444_800_000
LONG = "x" * 100
MANY = [str(number) for number in range(600)]
"""More elements than a compact encoding takes."""


class Sample(NamedTuple):
    """Commands, and the replies to reads. In both, `%` stands for the start of a key."""

    writes: list[str]
    replies: dict[str, Any]


SAMPLES = {
    "string": Sample(
        ["SET %s héllo", f"SET %ttl 1 PXAT {FAR_MS}", "INCRBY %n -7", "INCRBYFLOAT %f 1.5", "SET %lines 'a\r\nb\nc'"],
        {"MGET %s %n %f %lines": ["héllo", "-7", "1.5", "a\r\nb\nc"], "PEXPIRETIME %ttl": FAR_MS, "TTL %s": -1},
    ),
    "bitmap": Sample(["SETBIT %bits 77 1"], {"BITPOS %bits 1": 77}),
    "hyperloglog": Sample(["PFADD %hll a b c", "PFCOUNT %hll"], {"PFCOUNT %hll": 3}),
    "geo": Sample(["GEOADD %geo 13.361389 38.115556 Palermo"], {"GEOHASH %geo Palermo": ["sqc8b49rny0"]}),
    "list": Sample(
        ["RPUSH %list a 2 c", "LPOP %list", f"RPUSH %long-list {' '.join(MANY)}"],
        {"LRANGE %list 0 -1": ["2", "c"], "LRANGE %long-list 0 -1": MANY},
    ),
    "set": Sample(
        ["SADD %ints 3 1", "SADD %set b a", f"SADD %long-set {LONG} a"],
        {"SORT_RO %ints": ["1", "3"], "SORT_RO %set ALPHA": ["a", "b"], "SORT_RO %long-set ALPHA": ["a", LONG]},
    ),
    "sorted set": Sample(
        ["ZADD %zset 1.5 a -inf b", f"ZADD %long-zset 2 {LONG}"],
        {"ZRANGE %zset 0 -1 WITHSCORES": ["b", "-inf", "a", "1.5"], "ZSCORE %long-zset " + LONG: "2"},
    ),
    "hash": Sample(
        ["HSET %hash a 1 b 2", f"HSET %long-hash a {LONG}"],
        {"HGETALL %hash": ["a", "1", "b", "2"], "HGETALL %long-hash": ["a", LONG]},
    ),
    "field TTL": Sample(
        [f"HSETEX %fields PXAT {FAR_MS} FIELDS 1 a 1", "HSET %fields b 2"],
        {"HPEXPIRETIME %fields FIELDS 2 a b": [FAR_MS, -1], "HMGET %fields a b": ["1", "2"]},
    ),
    "stream": Sample(
        [
            *(f"XADD %stream {number}-1 n {number}" for number in (1, 2, 3)),
            "XGROUP CREATE %stream workers 0",
            "XREADGROUP GROUP workers ada COUNT 2 STREAMS %stream >",
            "XACK %stream workers 1-1",
            "XDEL %stream 1-1",
        ],
        {
            "XRANGE %stream - +": [["2-1", ["n", "2"]], ["3-1", ["n", "3"]]],
            "XPENDING %stream workers": [1, "2-1", "2-1", [["ada", "1"]]],
        },
    ),
    "script": Sample(["""EVAL "return redis.call('SET', KEYS[1], 'ran')" 1 %script"""], {"GET %script": "ran"}),
    "array": Sample(["ARSET %array 5 a b"], {"ARMGET %array 4 5 6": [None, "a", "b"]}),
    "json": Sample(
        ["""JSON.SET %json $ '{"a":[1,2.5,null],"b":"é"}'""", "JSON.ARRAPPEND %json $.a true"],
        {"JSON.GET %json": '{"a":[1,2.5,null,true],"b":"é"}'},
    ),
    "bloom": Sample(["BF.RESERVE %bloom 0.01 10", "BF.ADD %bloom a"], {"BF.MEXISTS %bloom a b": [1, 0]}),
    "cuckoo": Sample(["CF.RESERVE %cuckoo 16", "CF.ADD %cuckoo a"], {"CF.MEXISTS %cuckoo a b": [1, 0]}),
    "count-min": Sample(["CMS.INITBYDIM %cms 50 3", "CMS.INCRBY %cms a 5"], {"CMS.QUERY %cms a b": [5, 0]}),
    "top-k": Sample(["TOPK.RESERVE %topk 2", "TOPK.ADD %topk a a b"], {"TOPK.LIST %topk WITHCOUNT": ["a", 2, "b", 1]}),
    "t-digest": Sample(["TDIGEST.CREATE %digest", "TDIGEST.ADD %digest 1 2 9"], {"TDIGEST.MAX %digest": "9"}),
    "time series": Sample(
        [
            "TS.CREATE %raw LABELS room hall",
            "TS.CREATE %sums",
            "TS.CREATERULE %raw %sums AGGREGATION sum 10",
            "TS.MADD %raw 1 5 %raw 2 1.5 %raw 11 6",
        ],
        {"TS.RANGE %raw - +": [[1, "5"], [2, "1.5"], [11, "6"]], "TS.RANGE %sums - +": [[0, "6.5"]]},
    ),
    "expired bucket": Sample(
        [
            "TS.CREATE %brief RETENTION 5",
            "TS.CREATE %brief-sums",
            "TS.CREATERULE %brief %brief-sums AGGREGATION sum 10",
            "TS.MADD %brief 1 1 %brief 900 2",
        ],
        {"TS.RANGE %brief - +": [[900, "2"]], "TS.RANGE %brief-sums - +": [[0, "1"]]},
    ),
    "vector set": Sample(
        ["""VADD %vectors VALUES 2 1 0 east SETATTR '{"n":1}'""", "VADD %vectors VALUES 2 0 1 north"],
        {"VSIM %vectors VALUES 2 0.1 1": ["north", "east"], "VGETATTR %vectors east": '{"n":1}'},
    ),
    "suggestions": Sample(["FT.SUGADD %suggestions hello 2"], {"FT.SUGGET %suggestions he": ["hello"]}),
    "document": Sample(["HSET book:% title 'Straße running' year 1999 genre a,b"], {"HGET book:% year": "1999"}),
}
_BOOKS = [3, "book:{base}", "book:{journal}", "book:{migrated}"]
SHARED_SAMPLES = {
    "function": Sample(
        ["""FUNCTION LOAD "#!lua name=old\nredis.register_function('answer', function() return 42 end)" """],
        {"FCALL answer 1 {journal}": 42, "FCALL answer 1 {base}": 42},
    ),
    "index": Sample(
        [
            "FT.CREATE books PREFIX 1 book: SCHEMA title TEXT year NUMERIC SORTABLE",
            "FT.ALTER books SCHEMA ADD genre TAG",
            "FT.ALIASADD library books",
            "FT.SYNUPDATE books roads Straße avenue",
        ],
        {
            "FT.SEARCH library 'run @year:[1999 1999] @genre:{b}' NOCONTENT": _BOOKS,
            "FT.SEARCH books avenue NOCONTENT": _BOOKS,
        },
    ),
    "database": Sample(
        ["SELECT 1", "MSET one 1 two 2", "SELECT 0"], {"SELECT 1": "OK", "MGET one two": ["1", "2"], "SELECT 0": "OK"}
    ),
}
"""These are stored only once."""


class Call(Protocol):
    def __call__(self, line: str) -> Any: ...


@contextmanager
def connect(where: int | str, password: str | None = PASSWORD, username: str | None = None) -> Iterator[Call]:
    """Yield a function that sends a line to a port or a socket's path, and returns the reply as text."""
    options = {"username": username, "password": password, "protocol": 2, "decode_responses": True}
    is_port = isinstance(where, int)
    options["socket_timeout"] = 60
    link = (
        redis.Connection("127.0.0.1", where, **options)
        if is_port
        else redis.UnixDomainSocketConnection(where, **options)
    )

    def call(line: str) -> Any:
        link.send_command(*shlex.split(line))
        return link.read_response()

    try:
        yield call
    finally:
        link.disconnect()


def write(call: Call, tag: str, names: list[str]) -> list[str]:
    """Store those of the samples whose commands the server has, and return their names."""
    writes = {name: (SAMPLES | SHARED_SAMPLES)[name].writes for name in names}
    names = [name for name in names if call(f"COMMAND INFO {writes[name][0].split()[0]}") != [None]]
    for name in names:
        for line in writes[name]:
            call(line.replace("%", f"{{{tag}}}"))
    return names


def write_all(call: Call) -> list[str]:
    for tag in TAGS:
        names = write(call, tag, [*SAMPLES])
    return names + write(call, "", [*SHARED_SAMPLES])


def check(call: Call, names: list[str], tags: tuple[str, ...] = TAGS) -> None:
    """Assert that a server or a gateway has these samples."""
    for name in names:
        for tag in tags if name in SAMPLES else tags[:1]:
            for line, expected in (SAMPLES | SHARED_SAMPLES)[name].replies.items():
                reply = call(line.replace("%", f"{{{tag}}}"))
                assert reply == expected, f"{line} returned {reply!r} for the tag {tag}"
