"""Typical calls of each data command, on values of any size.

A key ends with a colon, and its letter names its entry in `FIXTURES`. `t2:` shares half of its elements with `t:`, and
`new` keys do not exist at first. Each call on a key takes the next element, starting from the middle:

| Variable | Value |
| --- | --- |
| `$i`, `$m`, `$place` | The element's index, its name of 8 bytes, and its longitude and latitude |
| `$j`, `$m2` | The index and name of the fourth element after it |
| `$new` | A name that no element has |
| `$size`, `$half`, `$most` | The number of elements, half of it, and 80% of it |
| `$dump` | The key's DUMP payload |
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from random import Random
from string import Template

from .workloads import Command, expand

SIZES = 10, 100, 1_000, 10_000, 100_000, 1_000_000


@dataclass(frozen=True, slots=True)
class Fixture:
    """A kind of value.

    Attributes:
        add: The start of the command that adds `$count` elements to `$key`, at most `batch` of them.
        element: The arguments that follow for each element.
        finish: The commands that run afterwards.
        is_sequence: Whether the elements are added in order, rather than at random.
    """

    name: str
    add: str
    element: str = ""
    finish: str = ""
    batch: int = 100
    is_sequence: bool = False
    size_max: int = SIZES[-1]

    def build(self, key: str, size: int, first: int = 0) -> Iterator[Command]:
        """Yield the commands that create a key, with the elements from index `first` on."""
        indexes = list(range(first, first + size))
        if not self.is_sequence:
            Random(0).shuffle(indexes)
        element = Template(self.element)
        for start in range(0, size, self.batch):
            elements = [element.substitute(_element_variables(i)) for i in indexes[start : start + self.batch]]
            yield from expand(self.add + "".join(elements), {"key": key, "count": len(elements)})
        yield from expand(self.finish, {"key": key, **_size_variables(size)})


FIXTURES = {
    "i": Fixture("Counter", "SET $key 1000", size_max=SIZES[0]),
    "e": Fixture("String with a TTL", "SET $key the-quick-brown-fox EX 86400", size_max=SIZES[0]),
    "s": Fixture("String", "APPEND $key ", "$m"),
    "p": Fixture("HyperLogLog", "PFADD $key", " $m"),
    "h": Fixture("Hash", "HSET $key", " $m $i"),
    "v": Fixture("Hash with TTLs", "HSETEX $key EX 86400 FIELDS $count", " $m $i"),
    "l": Fixture("List", "RPUSH $key", " $m", is_sequence=True),
    "k": Fixture("List of integers", "RPUSH $key", " $i", is_sequence=True),
    "t": Fixture("Set", "SADD $key", " $m"),
    "n": Fixture("Set of integers", "SADD $key", " $i"),
    "z": Fixture("Sorted set", "ZADD $key", " $i.5 $m"),
    "a": Fixture("Sorted set, equal scores", "ZADD $key", " 0 $m"),
    "g": Fixture("Geospatial index", "GEOADD $key", " $place $m"),
    "r": Fixture("Array", "ARINSERT $key", " $i", is_sequence=True),
    "d": Fixture("Array of decimals", "ARINSERT $key", " $i.5", is_sequence=True),
    "x": Fixture(
        "Stream",
        "XADD $key",
        " $i-1 f $m",
        finish="XGROUP CREATE $key group 0;XREADGROUP GROUP group one COUNT $most STREAMS $key >",
        batch=1,
        is_sequence=True,
    ),
}

_FUTURE_S = 4_000_000_000

_CALLS = f"""
APPEND s: tail; DECR i:; DECRBY i: 5; DELEX i: IFEQ 1000; DIGEST s:; GET s:; GETDEL s:; GETEX s: EX 60
GETRANGE s: $i $j; GETSET s: value; INCR i:; INCRBY i: 5; INCRBYFLOAT i: 0.25; INCREX i: EX 60; LCS s: s2:; MGET s: s2:
MSET s: value new: value; MSETEX 2 s: value new: value EX 60; MSETNX new: value i: value; PSETEX s: 60000 value
SET s: value; SETEX s: 60 value; SETNX i: value; SETRANGE s: $i QUICK; STRLEN s:; SUBSTR s: $i $j

BITCOUNT s:; BITFIELD s: INCRBY u8 $i 1; BITFIELD_RO s: GET u8 $i; BITOP AND new: s: s2:; BITPOS s: 1; GETBIT s: $i
SETBIT s: $i 1; PFADD p: $new; PFCOUNT p:; PFCOUNT p: p2:; PFMERGE p: p2:

EXISTS s:; EXPIRE s: 60; EXPIREAT s: {_FUTURE_S}; EXPIRETIME e:; MOVE s: 1; OBJECT ENCODING h:; PERSIST e:
PEXPIRE s: 60000; PEXPIREAT s: {_FUTURE_S}000; PEXPIRETIME e:; PTTL e:; RENAME s: new:; RENAMENX s: new:
SORT l: ALPHA LIMIT 0 5; SORT n: LIMIT 0 5; SORT_RO l: ALPHA LIMIT 0 5; TOUCH s:; TTL e:; TYPE h:

HDEL h: $m; HDEL v: $m; HEXISTS h: $m; HEXPIRE h: 60 FIELDS 1 $m; HEXPIREAT h: {_FUTURE_S} FIELDS 1 $m
HEXPIRETIME v: FIELDS 1 $m; HGET h: $m; HGETALL h:; HGETALL v:; HGETDEL h: FIELDS 1 $m; HGETEX v: EX 60 FIELDS 1 $m
HINCRBY h: $m 1; HINCRBYFLOAT h: $m 0.25; HKEYS h:; HLEN h:; HMGET h: $m $m2; HMSET h: $m value $m2 value
HPERSIST v: FIELDS 1 $m; HPEXPIRE h: 60000 FIELDS 1 $m; HPEXPIREAT h: {_FUTURE_S}000 FIELDS 1 $m
HPEXPIRETIME v: FIELDS 1 $m; HPTTL v: FIELDS 1 $m; HRANDFIELD h:; HRANDFIELD h: 5; HSCAN h: 0; HSET h: $m value
HSETEX v: EX 60 FIELDS 1 $m value; HSETNX h: $new value; HSTRLEN h: $m; HTTL v: FIELDS 1 $m; HVALS h:

BLMOVE l: l2: LEFT RIGHT 1; BLMPOP 1 1 l: LEFT; BLPOP l: 1; BRPOP l: 1; BRPOPLPUSH l: l2: 1; LINDEX l: $i
LINSERT l: BEFORE $m element; LLEN l:; LMOVE l: l2: LEFT RIGHT; LMPOP 1 l: LEFT; LPOP l:; LPOS l: $m; LPUSH l: element
LPUSHX l: element; LRANGE l: $i $j; LRANGE l: 0 -1; LREM l: 1 $m; LSET l: $i element; LTRIM l: 1 -1; LTRIM l: 0 $half
RPOP l:; RPOPLPUSH l: l2:; RPUSH l: element; RPUSHX l: element

SADD t: $new; SADD n: -$i; SCARD t:; SDIFF t: t2:; SDIFFSTORE new: t: t2:; SINTER t: t2:; SINTER n: n2:
SINTERCARD 2 t: t2:; SINTERCARD 2 t: t2: LIMIT 5; SINTERSTORE new: t: t2:; SISMEMBER t: $m; SISMEMBER n: $i; SMEMBERS t:
SMEMBERS n:; SMISMEMBER t: $m $m2; SMOVE t: t2: $m; SPOP t:; SPOP n:; SPOP t: $half; SRANDMEMBER t:; SRANDMEMBER t: 5
SREM t: $m; SREM n: $i; SSCAN t: 0; SUNION t: t2:; SUNIONSTORE new: t: t2:

BZMPOP 1 1 z: MIN; BZPOPMAX z: 1; BZPOPMIN z: 1; ZADD z: $i.25 $new; ZCARD z:; ZCOUNT z: 0 $i; ZDIFF 2 z: z2:
ZDIFFSTORE new: 2 z: z2:; ZINCRBY z: 1 $m; ZINTER 2 z: z2:; ZINTERCARD 2 z: z2:; ZINTERCARD 2 z: z2: LIMIT 5
ZINTERSTORE new: 2 z: z2:; ZLEXCOUNT a: - [$m; ZMPOP 1 z: MIN; ZMSCORE z: $m $m2; ZPOPMAX z:; ZPOPMIN z:; ZRANDMEMBER z:
ZRANDMEMBER z: 5; ZRANGE z: $i $j WITHSCORES; ZRANGE z: 0 -1 WITHSCORES; ZRANGEBYLEX a: [$m [$m2; ZRANGEBYSCORE z: $i $j
ZRANGEBYSCORE z: 0 inf LIMIT $i 5; ZRANGESTORE new: z: 0 $i; ZRANK z: $m; ZREM z: $m; ZREMRANGEBYLEX a: [$m [$m
ZREMRANGEBYRANK z: 0 $half; ZREMRANGEBYSCORE z: $i $j; ZREVRANGE z: $i $j; ZREVRANGEBYLEX a: [$m2 [$m
ZREVRANGEBYSCORE z: $j $i; ZREVRANK z: $m; ZSCAN z: 0; ZSCORE z: $m; ZUNION 2 z: z2:; ZUNIONSTORE new: 2 z: z2:

GEOADD g: $place $new; GEODIST g: $m $m2; GEOHASH g: $m; GEOPOS g: $m; GEORADIUS g: $place 200 m
GEORADIUS_RO g: $place 200 m; GEORADIUSBYMEMBER g: $m 200 m; GEORADIUSBYMEMBER_RO g: $m 200 m
GEOSEARCH g: FROMMEMBER $m BYRADIUS 200 m ASC; GEOSEARCH g: FROMMEMBER $m BYBOX 500 500 km COUNT 5
GEOSEARCHSTORE new: g: FROMMEMBER $m BYRADIUS 200 m

XACK x: group $i-1; XACKDEL x: group IDS 1 $i-1; XADD x: * f v; XAUTOCLAIM x: group two 0 $i COUNT 5
XCFGSET x: IDMP-DURATION 60; XCLAIM x: group two 0 $i-1; XDEL x: $i-1; XDELEX x: IDS 1 $i-1; XGROUP CREATE x: $new $i
XGROUP CREATECONSUMER x: group $new; XGROUP DELCONSUMER x: group one; XGROUP DESTROY x: group; XGROUP SETID x: group $i
XINFO CONSUMERS x: group; XINFO GROUPS x:; XINFO STREAM x:; XLEN x:; XNACK x: group FAIL IDS 1 $i-1; XPENDING x: group
XPENDING x: group $i + 5 one; XRANGE x: $i $j; XRANGE x: - +; XREAD COUNT 5 STREAMS x: $i
XREADGROUP GROUP group one COUNT 1 STREAMS x: >; XREADGROUP GROUP group one COUNT 5 STREAMS x: $i; XREVRANGE x: $j $i
XSETID x: $size-0; XTRIM x: MAXLEN $half

ARCOUNT r:; ARDEL r: $i; ARDELRANGE r: 0 $half; ARGET r: $i; ARGETRANGE r: $i $j; ARGREP r: 0 $size MATCH $i; ARINFO r:
ARINSERT r: element; ARLASTITEMS r: 5; ARLEN r:; ARMGET r: $i $j; ARMSET r: $i a $j b; ARNEXT r:; AROP r: 0 $size SUM
ARRING r: $size element; ARSCAN r: $i $j; ARSEEK r: $i; ARSET r: $i element; AROP d: 0 $size SUM
"""
_CALLS_ON_EVERY_TYPE = "COPY @ new: REPLACE", "DEL @", "DUMP @", "RESTORE @ 0 $dump REPLACE", "UNLINK @"

CALLS = {
    letter: [
        *(call.strip() for call in re.split(r"[;\n]", _CALLS) if f" {letter}:" in call),
        *(call.replace("@", f"{letter}:") for call in _CALLS_ON_EVERY_TYPE),
    ]
    for letter in FIXTURES
}
"""The calls on each fixture."""

# A second such call on a key would not find a value of the intended size.
_DESTRUCTIVE = re.compile(
    r"^(DEL|DELEX|GETDEL|GETSET|MOVE|[MP]?SET(EX)?|RENAME(NX)?|UNLINK|XGROUP (DELCONSUMER|DESTROY)) |\$half"
)
_LCS_SIZE_MAX = 100  # Its time and memory are quadratic.
_KEY = re.compile(r"\b[a-z]+2?:")
_SOURCE_DATABASE = 2


def has_size(call: str, size: int) -> bool:
    return size <= _LCS_SIZE_MAX or not call.startswith("LCS ")


def build_sources(letter: str, size: int) -> Iterator[Command]:
    """Yield the commands that create the values that `copy_sources` needs."""
    yield "SELECT", _SOURCE_DATABASE
    yield from FIXTURES[letter].build(f"{letter}:", size)
    if any(f" {letter}2:" in call for call in CALLS[letter]):
        yield from FIXTURES[letter].build(f"{letter}2:", size, first=size // 2)


def copy_sources(call: str, copies: int) -> Iterator[Command]:
    """Yield the commands that replace what earlier calls have left with new copies of a call's keys."""
    for database in range(_SOURCE_DATABASE):
        yield "SELECT", database
        yield "FLUSHDB", "SYNC"
    yield "SELECT", _SOURCE_DATABASE
    for key, n in product(_KEY.findall(call), range(copies)):
        yield "COPY", key, f"{key}{n}", "DB", 0
    yield "SELECT", 0


def generate_calls(call: str, size: int, copies: int, dump: bytes) -> Iterator[Command]:
    """Yield a call for each copy in turn, until a tenth of the elements has been used."""
    template = _KEY.sub(r"\g<0>$n", call)
    middle = size // 2
    repeats = 1 if _DESTRUCTIVE.search(call) else size // 10
    for i, n in product(range(middle, middle + repeats), range(copies)):
        variables = {"n": n, "j": i + 4, "m2": f"m{i + 4:07}", "new": f"n{i:07}", "dump": "$dump"}
        (command,) = expand(template, variables | _element_variables(i) | _size_variables(size))
        yield [dump if word == "$dump" else word for word in command]


def _element_variables(i: int) -> dict[str, object]:
    return {"i": i, "m": f"m{i:07}", "place": f"13.{i % 1000:03} 52.{i // 1000:03}"}


def _size_variables(size: int) -> dict[str, object]:
    return {"size": size, "half": size // 2, "most": size * 4 // 5}
