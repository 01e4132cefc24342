"""The tables of what is measured. To measure something new, add a row.

Commands are templates, separated by semicolons and split at spaces. Within one operation, each variable has one value:

| Variable | Value |
| --- | --- |
| `$n` | The number of the operation, from 1 |
| `$client` | The connection on which the operation runs, which is `n % CLIENTS` |
| `$key`, `$key2`, ... | A random key number. While data is loaded, `$key` takes each number in turn. |
| `$r20`, `$r20b`, `$r20_1`, ... | A random number below 20 |
| `$value` | 200 bytes |
| `$sha` | The SHA-1 of the workload's script |
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from random import Random
from string import Template

import msgpack
from pyredis_cluster.client.protocol.resp import Argument

Command = Sequence[Argument]

CLIENTS = 16
RANGE_KEY = "range"

REDIS_BENCHMARK_TESTS: dict[str, str] = {
    **{
        name: f"-t {name}"
        for name in "PING_INLINE PING_MBULK SET GET INCR LPUSH RPUSH LPOP RPOP SADD HSET SPOP ZADD ZPOPMIN".split()  # noqa: SIM905
    },
    # `-t lrange_100` would include filling the list in the measurement.
    **{f"LRANGE_{count}": f"LRANGE {RANGE_KEY} 0 {count - 1}" for count in (100, 300, 500, 600)},
    "MSET": "-t MSET",
    "XADD": "-t XADD",
}
"""The arguments for each of redis-benchmark's default tests. The order matters: pops consume what was pushed."""


class _Variables(dict[str, object]):
    """The variables of one operation. Random ones are drawn on first use."""

    def __init__(self, random: Random, keys: int, /, **known: object) -> None:
        super().__init__(known, value="v" * 200)
        self._random = random
        self._keys = keys

    def __missing__(self, name: str) -> object:
        match = re.fullmatch(r"key\d*|r(\d+)\w*", name)
        if match is None:
            raise KeyError(name)
        return self.setdefault(name, self._random.randrange(int(match[1] or self._keys)))


def expand(template: str, variables: Mapping[str, object]) -> list[Command]:
    """Return the commands of a template."""
    return [text.split() for text in Template(template).substitute(variables).split(";") if text]


@dataclass(frozen=True, slots=True)
class Workload:
    """A pattern of application traffic.

    Attributes:
        operation: The template of the commands that are measured.
        load: The template of the commands that run once for each of the `keys` key numbers beforehand.
        setup: Further commands that run beforehand.
        script: The Lua script that `$sha` stands for.
    """

    name: str
    description: str
    operation: str
    load: str = ""
    keys: int = 10_000
    setup: tuple[Command, ...] = ()
    script: str = ""
    directives: Mapping[str, str] = field(default_factory=dict)

    def preparation(self) -> Iterator[Command]:
        """Yield the commands that load the data."""
        random = Random(0)
        if self.script:
            yield "SCRIPT", "LOAD", self.script
        yield from self.setup
        for key in range(self.keys if self.load else 0):
            yield from expand(self.load, _Variables(random, self.keys, key=key))

    def operations(self) -> Iterator[tuple[int, list[Command]]]:
        """Yield the connection and the commands of each operation, endlessly."""
        random, sha = Random(1), hashlib.sha1(self.script.encode()).hexdigest()
        for n in count(1):
            client = n % CLIENTS
            yield client, expand(self.operation, _Variables(random, self.keys, n=n, client=client, sha=sha))


def repeat(template: str, times: int, separator: str = " ") -> str:
    """Join `times` copies of a template, in which `#` stands for the number of the copy."""
    return separator.join(template.replace("#", str(number)) for number in range(times))


_CART = {"visits": 0, "items": [{"id": n, "name": f"product-{n}", "price": 9.5} for n in range(12)]}
_JSON_CART = json.dumps(_CART, separators=(",", ":"))
_CARTS = 1_000

_UNLOCK = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end"

_TOKEN_BUCKET = """
local rate, capacity, now = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]) / 1000
local state = redis.call('HMGET', KEYS[1], 'tokens', 'time')
local tokens = math.min(capacity, (tonumber(state[1]) or capacity) + (now - (tonumber(state[2]) or now)) * rate)
local allowed = tokens >= 1
redis.call('HSET', KEYS[1], 'tokens', allowed and tokens - 1 or tokens, 'time', now)
redis.call('EXPIRE', KEYS[1], 600)
return allowed and 1 or 0
"""

_SLIDING_WINDOW = """
local now, window, limit = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - window)
if redis.call('ZCARD', KEYS[1]) >= limit then return 0 end
redis.call('ZADD', KEYS[1], now, ARGV[1])
redis.call('PEXPIRE', KEYS[1], window)
return 1
"""

_QUOTA_LIBRARY = """#!lua name=quota
redis.register_function('take', function(keys, args)
    local used = redis.call('INCRBY', keys[1], args[1])
    if used == tonumber(args[1]) then redis.call('PEXPIRE', keys[1], 60000) end
    return {used <= 100 and 1 or 0, redis.call('PTTL', keys[1])}
end)
"""

_UPDATE_DOCUMENT = """
local document = {decode}(redis.call('GET', KEYS[1]))
document.visits = document.visits + 1
redis.call('SET', KEYS[1], {encode}(document))
return document.visits
"""

_TAKE_DUE_JOB = """
local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1], 'LIMIT', 0, 1)
if due[1] then
    redis.call('ZREM', KEYS[1], due[1])
    redis.call('LPUSH', KEYS[2], due[1])
    redis.call('LTRIM', KEYS[2], 0, 99)
end
return due[1]
"""

_USE_CACHE = repeat("GET page:$key#", 4, ";") + ";SET page:$key $value EX 3600"
_FILL_CACHE = "SET page:$key $value EX 3600"
_FILL_SESSION = f"HSET session:$key {repeat('field# value-#', 20)}"
_FILL_TIMELINE = f"ZADD timeline:$key {repeat('# post:#', 50)}"
_FILL_SCORES = "ZADD game:scores $key player:$key"
_FILL_STREAM = repeat("XADD log:$key * level info request #", 200, ";")
_CREATE_GROUP = "XGROUP CREATE events:$key workers 0 MKSTREAM"


def _full_cache(policy: str) -> Workload:
    directives = {"maxmemory": "24mb", "maxmemory-policy": f"allkeys-{policy}"}
    description = f"as Cache, on 200,000 keys with `maxmemory 24mb` and `allkeys-{policy}`"
    return Workload(
        f"Full {policy.upper()} cache", description, _USE_CACHE, _FILL_CACHE, 200_000, directives=directives
    )


CATEGORIES: dict[str, tuple[Workload, ...]] = {
    "Caches": (
        Workload("Cache", "80% GET and 20% SET EX, on 50,000 values of 200 bytes", _USE_CACHE, _FILL_CACHE, 50_000),
        _full_cache("lru"),
        _full_cache("lfu"),
        Workload(
            "Batched cache", "MGET of 10 keys and MSET of 2",
            f"MGET {repeat('{shop}:$key#', 10)};MSET {{shop}}:$key $value {{shop}}:$key1 $value",
            "SET {shop}:$key $value",
        ),
        Workload("Sliding cache", "GETEX, which renews the TTL", "GETEX page:$key EX 3600", _FILL_CACHE),
        Workload(
            "Large values", "80% GET and 20% SET EX, on 2,000 values of 4 KB",
            _USE_CACHE.replace("$value", "$value" * 20), _FILL_CACHE.replace("$value", "$value" * 20), 2_000,
        ),
        Workload(
            "Invalidation", "SETEX, EXISTS, TTL and UNLINK",
            "SETEX page:$key 3600 $value;EXISTS page:$key2;TTL page:$key3;UNLINK page:$key4", _FILL_CACHE,
        ),
    ),
    "Sessions and objects": (
        Workload(
            "Sessions", "HGETALL, HGET, HSET and HINCRBY on 5,000 hashes of 20 fields",
            "HGETALL session:$key;HGET session:$key field$r20;HSET session:$key field$r20 value-$n;"
            "HINCRBY session:$key visits 1",
            _FILL_SESSION, 5_000,
        ),
        Workload(
            "Profiles", "HMGET and HEXISTS on 20,000 such hashes",
            "HMGET session:$key field1 field$r20 field19;HEXISTS session:$key2 field$r20", _FILL_SESSION, 20_000,
        ),
        Workload(
            "Logins", "HSET of 5 fields and EXPIRE on a new key, and DEL",
            f"HSET login:$key {repeat('field# $n', 5)};EXPIRE login:$key 3600;DEL login:$key2",
        ),
        Workload(
            "Carts", "HINCRBY, HDEL, HLEN and HKEYS on small hashes",
            "HINCRBY cart:$key item$r10 1;HDEL cart:$key2 item$r10;HLEN cart:$key;HKEYS cart:$key",
            f"HSET cart:$key {repeat('item# 1', 5)}",
        ),
        Workload(
            "Field TTLs", "HSETEX and HGET on hashes of up to 10 fields",
            "HSETEX tokens:$key EX 3600 FIELDS 1 device$r10 $n;HGET tokens:$key2 device$r10",
        ),
        Workload(
            "Directory", "HGET and HSET on one hash of 50,000 fields",
            "HGET all:users user$key;HGET all:users user$key2;HSET all:users user$key3 $n",
            "HSET all:users user$key $key", 50_000,
        ),
    ),
    "Locks": (
        Workload(
            "Lock", "SET NX PX, and release by script",
            "SET lock:$key $n NX PX 30000;EVALSHA $sha 1 lock:$key $n", script=_UNLOCK,
        ),
        Workload(
            "Optimistic lock", "WATCH, GET, MULTI, SET and EXEC",
            "WATCH account:$key;GET account:$key;MULTI;SET account:$key $n;EXEC", "SET account:$key 0",
        ),
        Workload("Idempotency keys", "SET NX EX GET", "SET request:$r100000 done NX GET EX 3600"),
    ),
    "Counters and rate limiters": (
        Workload("Counters", "INCR, INCRBY and DECR", "INCR views:$key;INCRBY bytes:$key $r1000;DECR stock:$key2"),
        Workload(
            "Float counters", "INCRBYFLOAT and HINCRBYFLOAT",
            "INCRBYFLOAT total:$key $r100.25;HINCRBYFLOAT spend:$key day$r7 $r100.99",
        ),
        Workload(
            "Fixed window", "MULTI, INCR, EXPIRE and EXEC", "MULTI;INCR requests:$key;EXPIRE requests:$key 600;EXEC"
        ),
        Workload(
            "Sliding window", "ZREMRANGEBYSCORE, ZADD, ZCARD and PEXPIRE in MULTI, on 2,000 keys",
            "MULTI;ZREMRANGEBYSCORE window:$key 0 $r1000;ZADD window:$key $r1000b $n;ZCARD window:$key;"
            "PEXPIRE window:$key 60000;EXEC",
            keys=2_000,
        ),
        Workload(
            "Token bucket", "a script that calls HMGET, HSET and EXPIRE",
            "EVALSHA $sha 1 bucket:$key 0.5 10 $n", script=_TOKEN_BUCKET,
        ),
        Workload(
            "Quota", "a function that calls INCRBY, PEXPIRE and PTTL",
            "FCALL take 1 quota:$key 1", setup=(("FUNCTION", "LOAD", _QUOTA_LIBRARY),),
        ),
    ),
    "Leaderboards and feeds": (
        Workload(
            "Leaderboard", "ZINCRBY, ZREVRANK and ZREVRANGE on one sorted set of 50,000 members",
            "ZINCRBY game:scores $r100 player:$key;ZREVRANK game:scores player:$key;ZREVRANGE game:scores 0 9",
            _FILL_SCORES, 50_000,
        ),
        Workload(
            "Ratings", "ZADD GT with fractional scores, ZSCORE, and the top 10 with scores, on the same",
            "ZADD game:scores GT $r100000.$r100 player:$key;ZSCORE game:scores player:$key;"
            "ZRANGE game:scores 0 9 REV WITHSCORES",
            _FILL_SCORES, 50_000,
        ),
        Workload(
            "Timelines", "ZRANGEBYSCORE with LIMIT on 2,000 sorted sets of 50 members",
            "ZRANGEBYSCORE timeline:$key $r40 +inf WITHSCORES LIMIT 0 10", _FILL_TIMELINE, 2_000,
        ),
        Workload(
            "Fan-out", "ZADD and ZREMRANGEBYRANK on the same",
            "ZADD timeline:$key $n new:$n;ZREMRANGEBYRANK timeline:$key 0 -51", _FILL_TIMELINE, 2_000,
        ),
        Workload(
            "Recent items", "LPUSH, LTRIM and LRANGE on 5,000 lists of 20 elements",
            "LPUSH recent:$key item:$n;LTRIM recent:$key 0 19;LRANGE recent:$key2 0 9",
            f"RPUSH recent:$key {repeat('item:#', 20)}", 5_000,
        ),
        Workload(
            "Autocomplete", "ZRANGE BYLEX with LIMIT on 50,000 members",
            "ZRANGE search:terms [term$r1000 + BYLEX LIMIT 0 10", "ZADD search:terms 0 term$key", 50_000,
        ),
    ),
    "Queues": (
        Workload(
            "Queue", "RPUSH and BLPOP, which finds a job",
            "RPUSH queue:$client $n:$value;BLPOP queue:$client 1",
        ),
        Workload(
            "Reliable queue", "LPUSH, LMOVE and LREM",
            "LPUSH {queue:$client} $n:$value;LMOVE {queue:$client} {queue:$client}:active RIGHT LEFT;"
            "LREM {queue:$client}:active 1 $n:$value",
        ),
        Workload(
            "Priority queue", "ZADD and ZPOPMIN on 10,000 jobs",
            "ZADD jobs:ready $r100000 new:$n;ZPOPMIN jobs:ready", "ZADD jobs:ready $r100000 job:$key",
        ),
        Workload(
            "Delayed jobs", "ZADD, and a script that moves a due job to a list",
            "ZADD {jobs:$client}:delayed $n job:$n;EVALSHA $sha 2 {jobs:$client}:delayed {jobs:$client}:ready $n",
            script=_TAKE_DUE_JOB,
        ),
    ),
    "Streams": (
        Workload(
            "Consumer group", "XADD, XREADGROUP and XACK",
            "XADD events:$client MAXLEN ~ 1000 $n-0 type click user $r10000;"
            "XREADGROUP GROUP workers worker COUNT 1 STREAMS events:$client >;XACK events:$client workers $n-0",
            _CREATE_GROUP, CLIENTS,
        ),
        Workload(
            "Event log", "XADD with MAXLEN on 200 streams",
            "XADD log:$key MAXLEN ~ 200 * level info request $n", _FILL_STREAM, 200,
        ),
        Workload(
            "Log reader", "XREAD and XREVRANGE of 10 entries, and XLEN, on the same",
            "XREAD COUNT 10 STREAMS log:$key 0;XREVRANGE log:$key2 + - COUNT 10;XLEN log:$key", _FILL_STREAM, 200,
        ),
    ),
    "Sets and analytics": (
        Workload(
            "Tags", "SADD, SISMEMBER, SMEMBERS and SREM on sets of about 15 members",
            "SADD tags:$key tag$r30;SISMEMBER tags:$key2 tag$r30;SMEMBERS tags:$key3;SREM tags:$key4 tag$r30",
            f"SADD tags:$key {repeat('tag#', 15)}",
        ),
        Workload(
            "Mutual friends", "SINTER and SCARD on 2,000 sets of about 50 integers",
            "SINTER {friends}:$key {friends}:$key2;SCARD {friends}:$key",
            f"SADD {{friends}}:$key {repeat('$r200_#', 50)}", 2_000,
        ),
        Workload(
            "Unique visitors", "four PFADD and a PFCOUNT on 200 counters",
            repeat("PFADD visitors:$key# user$r1000000", 4, ";") + ";PFCOUNT visitors:$key",
            f"PFADD visitors:$key {repeat('user#', 500)}", 200,
        ),
        Workload(
            "Daily activity", "SETBIT, GETBIT and BITCOUNT on 30 bitmaps of 12 KB",
            "SETBIT active:$key $r100000 1;GETBIT active:$key2 $r100000;BITCOUNT active:$key",
            "SETBIT active:$key 99999 1", 30,
        ),
        Workload("Packed counters", "BITFIELD with INCRBY and GET", "BITFIELD stats:$key INCRBY u16 #$r24 1 GET u16 0"),
        Workload(
            "Nearby", "GEOADD, and GEOSEARCH for the nearest 10 of 10,000 places",
            "GEOADD city:cars 13.$r1000 52.$r1000b car$key;"
            "GEOSEARCH city:cars FROMLONLAT 13.$r1000 52.$r1000b BYRADIUS 2 km ASC COUNT 10 WITHDIST",
            "GEOADD city:cars 13.$r1000 52.$r1000b car$key",
        ),
    ),
    "Scans": (
        Workload("Key scan", "SCAN with MATCH and COUNT 100", "SCAN $r16384 MATCH page:1* COUNT 100", _FILL_CACHE),
        Workload(
            "Collection scan", "HSCAN and ZSCAN with COUNT 20 on 10,000 elements",
            "HSCAN all:users 0 COUNT 20;ZSCAN game:scores 0 COUNT 20",
            f"HSET all:users user$key $key;{_FILL_SCORES}",
        ),
    ),
    "Documents in Lua": (
        Workload(
            "cjson", f"a script that decodes, changes and encodes {len(_JSON_CART)} bytes of JSON",
            "EVALSHA $sha 1 cart:$key", f"SET cart:$key {_JSON_CART}", _CARTS,
            script=_UPDATE_DOCUMENT.format(decode="cjson.decode", encode="cjson.encode"),
        ),
        Workload(
            "cmsgpack", "the same with MessagePack",
            "EVALSHA $sha 1 cart:$key", keys=_CARTS,
            setup=tuple(("SET", f"cart:{key}", msgpack.packb(_CART)) for key in range(_CARTS)),
            script=_UPDATE_DOCUMENT.format(decode="cmsgpack.unpack", encode="cmsgpack.pack"),
        ),
    ),
}  # fmt: skip

WORKLOADS = {workload.name: workload for workloads in CATEGORIES.values() for workload in workloads}

PRODUCTION_WORKLOADS = (
    "Cache", "Batched cache", "Sessions", "Lock", "Fixed window", "Token bucket", "Leaderboard", "Reliable queue",
    "Consumer group", "Tags",
)  # fmt: skip
"""The workloads that are also measured in the production configuration."""


def _evicting_cache(policy: str) -> Workload:
    return Workload(
        f"Evicting {policy.upper()} cache",
        f"GET of an old key and SET EX of a new key, with room for about 60,000 values under `allkeys-{policy}`",
        "GET page:$key;SET new:$n $value EX 3600", _FILL_CACHE, 80_000,
        directives={"maxmemory": "18mb", "maxmemory-policy": f"allkeys-{policy}"},
    )  # fmt: skip


_PATTERNS = (
    _evicting_cache("lru"),
    _evicting_cache("lfu"),
    Workload(
        "Expiring fields", "HEXPIRE of one field and HGET, on 3,000 hashes of 21 fields",
        "HEXPIRE session:$key 3600 FIELDS 1 field$r20;HGET session:$key field$r20b", f"{_FILL_SESSION} visits 0", 3_000,
    ),
    WORKLOADS["Consumer group"],
    WORKLOADS["Token bucket"],
    Workload(
        "Sliding-window script", "a script that calls ZREMRANGEBYSCORE, ZCARD, ZADD and PEXPIRE, on 2,000 keys",
        "EVALSHA $sha 1 window:$key $n 20000 100", keys=2_000, script=_SLIDING_WINDOW,
    ),
    Workload(
        "Bits", "SETBIT in a million bits, and BITFIELD INCRBY on 10,000 counters of 8 bits",
        "SETBIT active:today $r1000000 1;BITFIELD stats:today INCRBY u8 #$key 1",
    ),
    Workload(
        "Sparse counters", "PFADD of a new element and PFCOUNT, on 50 counters",
        "PFADD visitors:$key user$n;PFCOUNT visitors:$key", keys=50,
    ),
    Workload(
        "Blocking move", "LPUSH, BLMOVE and LREM of one job",
        "LPUSH jobs:ready job:$n;BLMOVE jobs:ready jobs:active RIGHT LEFT 1;LREM jobs:active 1 job:$n",
    ),
)  # fmt: skip

PATTERNS = {pattern.name: pattern for pattern in _PATTERNS}
"""The workloads that are measured on a single connection."""


def _elements(template: str, n: int) -> str:
    return " ".join(template.format(element=f"m{n:07}:{index:03}", score=n + index / 16) for index in range(10))


DATA_SETS: dict[str, tuple[Callable[[int], str], int]] = {
    "String of 32 bytes": (lambda n: f"SET k{n:07} {n:x>32}", 1),
    "String of 32 bytes with a TTL": (lambda n: f"SET k{n:07} {n:x>32} EX 3600", 1),
    "Hash of 10 fields": (lambda n: f"HSET k{n:07} {_elements('{element} {element}', n)}", 1),
    "List of 10 elements": (lambda n: f"RPUSH k{n:07} {_elements('{element}', n)}", 1),
    "Set of 10 members": (lambda n: f"SADD k{n:07} {_elements('{element}', n)}", 1),
    "Sorted set of 10 members": (lambda n: f"ZADD k{n:07} {_elements('{score} {element}', n)}", 1),
    "Field of a large hash": (lambda n: f"HSET large {_elements('{element} {element}', n)}", 10),
    "Member of a large sorted set": (lambda n: f"ZADD large {_elements('{score} {element}', n)}", 10),
}
"""For each memory measurement, the nth command that loads it and the number of items that one command adds."""

_FIELD_VALUE = "v" * 40
_FILL_HASH = f"HSET hash:$key {repeat(f'field# {_FIELD_VALUE}', 20)}"
_FILL_DOCUMENT = "JSON.SET document:$key $$ {" + repeat(f'"field#":"{_FIELD_VALUE}"', 20, ",") + "}"

MODULE_WORKLOADS = (
    Workload("HGET", "one of 20 fields", "HGET hash:$key field$r20", _FILL_HASH, 2_000),
    Workload("HSET", "one of 20 fields", f"HSET hash:$key field$r20 {_FIELD_VALUE}", keys=2_000),
    Workload("JSON.GET", "one field of 1 KB", "JSON.GET document:$key $$.field$r20", _FILL_DOCUMENT, 2_000),
    Workload("JSON.SET", "one field of 1 KB", f'JSON.SET document:$key $$.field$r20 "{_FIELD_VALUE}"', keys=2_000),
    Workload("BF.ADD", "at 1% errors", "BF.ADD filter:$key item:$n", "BF.RESERVE filter:$key 0.01 1000", 2_000),
)
"""Commands of the built-in modules, and the hash commands that they are compared with."""

MODULE_BASELINES = {"JSON.GET": "HGET", "JSON.SET": "HSET", "BF.ADD": "HSET"}
