"""A template for every write command, by value type. A new command needs one here, or a place in `NOT_GENERATED`.

Domains are small, so that a command usually finds the element that it names. `Generator` supplies the variables that
depend on its state, such as `key`.
"""

from typing import NamedTuple

NOT_GENERATED = {
    "cluster|importbatch": "only the importer sends it",
    "cluster|restorebatch": "a slot migration sends it",
    "metadata|restore": "a slot migration or an AOF rewrite sends it",
    "metadata|update": "the commands that define an index are journaled as this",
    "migrate": "the drill migrate-keys sends it",
    "pfdebug": "it is for debugging",
    "restore-asking": "MIGRATE sends it",
    "ts._apply": "writes to a time series are journaled as this",
    "ts._link": "changes of compaction rules are journaled as this",
}

LONG = "'" + "x" * 70 + "'"
"""Too long for a packed encoding."""

VARIABLES = {
    "value": "{0..999}",
    "element": "{0..5} | {0..5} | {0..5} | {0..5} | {0..5} | rare-element",
    "rare-element": f"e{{0..2}} | e{{0..2}} | {{6..9}} | {LONG}",
    "count": "{1..3}",
    "index": "{-3..3}",
    "decimal": "{-9..9}.1 | {0..9}.25",
    # Times
    "seconds": "1 | 2 | {3600..3610}",
    "ms": "{1..30} | {100..900} | 720000{0..9}",
    "ttl": "EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms",
    "if-ttl": "[NX|XX|GT|LT]",
    "timeout": "0.00{1..5}",
    "timeout-ms": "{1..5}",
    # Parts of commands
    "keys": "1 key | 2 key other",
    "side": "LEFT | RIGHT",
    "bit-field": "<u4|i8|u16> <{0..40}|#{0..3}>",
    "field": "f{0..7}",
    "fields": "FIELDS <1 field | 2 field field | 3 field field field>",
    "score": "{0..9} | decimal",
    # Other weights could make a score -0. As in Redis, only a skiplist keeps that sign, and a reload may pack it.
    "aggregate": "[WEIGHTS count {0..9}.25] [AGGREGATE <SUM|MIN|MAX|COUNT>]",
    "position": "13.{0..99} 38.{0..99}",
    "geo-store": "{20..99} KM [COUNT count [ANY]] [ASC|DESC] <STORE|STOREDIST> other",
    "id": "1-{0..5} | 1-{0..12}",
    "ids": "IDS <1 id | 3 id id id>",
    "group": "g0 | g0 | g0 | g1",
    "consumer": "c{0..2}",
    "new": "'>'",
    "references": "[KEEPREF|DELREF|ACKED]",
    "threshold": "<MAXLEN [=] {0..6} | MINID id | MAXLEN ~ {0..4} [LIMIT {1..9}]>",
    "cell": "{0..9} | {0..9} | {0..9} | 500000000{0..2}",
    "json": """{0..9} | decimal | '"s"' | 'true' | 'null' | '[1,2]' | '{"n":1,"l":[]}'""",
    "document": """'{"n":1,"s":"a","b":true,"l":[1,2,3],"o":{"n":2.5,"l":["x"]}}'""",
    "path": "$.n | $.s | $.o.n | $..n | '$.l[0]' | '$.l[?(@>1)]' | .o.x",
    "json-array": "$.l | $..l | .o.l",
    "timestamp": "{1..60}",
    "series-options": "[RETENTION <0|30>] [CHUNK_SIZE 48] [DUPLICATE_POLICY <LAST|SUM|MIN>] [LABELS l0 element]",
    "vector": "VALUES 2 {1..9} decimal",
    "search-index": "swarm{0..1}",
    "alias": "alias{0..1}",
    "create-index": "FT.CREATE search-index PREFIX 1 swarm: SCHEMA f0 NUMERIC f1 TEXT",
}

LONG_TIMEOUTS = {"timeout": "0 | 0 | 0.3 | 3600", "timeout-ms": "0 | 0 | 300 | 3600000"}
"""They replace the short ones for clients that stay blocked."""


class Family(NamedTuple):
    """Commands that work on the same keys.

    Attributes:
        weight: How often it is picked.
        fill: Creates a key, or gives it more elements.
        templates: One on each line.
    """

    weight: float
    fill: str
    templates: str


def split_lines(templates: str) -> list[str]:
    return [line.strip() for line in templates.strip().splitlines()]


FAMILIES = {
    "string": Family(
        5,
        "SET key element [KEEPTTL]",
        """
        SET key element [NX | XX | IFEQ element | IFNE element] [GET] [ttl | KEEPTTL]
        SETNX key value; DELIFEQ key element
        SETEX key seconds value
        PSETEX key ms value
        GETSET key value
        GETDEL key
        GETEX key <ttl | ttl | PERSIST>
        DELEX key [IFEQ element | IFNE element]
        MSET key value other value
        UNLINK key other; MSETNX key value other value
        MSETEX 2 key value other value [NX|XX] [ttl | KEEPTTL]
        APPEND key element
        SETRANGE key {0..9} value
        <INCR|DECR> key
        <INCRBY|DECRBY> key value
        INCRBYFLOAT key decimal
        INCREX key [BYFLOAT decimal | BYINT index] [SATURATE UBOUND 7] [ttl [ENX] | PERSIST]
        """,
    ),
    "bitmap": Family(
        1,
        "SETBIT key {0..99} 1",
        """
        SETBIT key {0..99} {0..1}
        BITFIELD key <[OVERFLOW <WRAP|SAT|FAIL>] <SET|INCRBY> bit-field value>...
        BITOP <<AND|OR|XOR|DIFF|DIFF1|ANDOR|ONE> key key other | NOT key other>
        """,
    ),
    "hyperloglog": Family(0.5, "PFADD key value...", "PFMERGE key other \n PFCOUNT key [other]"),
    "list": Family(
        5,
        "RPUSH key element...",
        """
        LPUSH key element...
        <LPUSHX|RPUSHX> key element...
        LPOP key [count]
        RPOP key [count]
        LMPOP keys side [COUNT count]
        LMOVE key other side side
        RPOPLPUSH key other
        LINSERT key <BEFORE|AFTER> element value
        LSET key index value
        LREM key index element
        LTRIM key {0..2} {-3..5}
        SORT key [BY 'nosort' | BY key-pattern] [LIMIT 0 {1..9}] [GET <#|key-pattern>] [DESC] ALPHA STORE other
        BLPOP key [other] timeout
        BRPOP key [other] timeout
        BLMPOP timeout keys side [COUNT count]
        BLMOVE key other side side timeout
        BRPOPLPUSH key other timeout
        """,
    ),
    "set": Family(
        4,
        "SADD key <element | value>... element",
        """
        SPOP key
        SPOP key count
        SREM key element...
        SMOVE key other element
        <SUNIONSTORE|SINTERSTORE|SDIFFSTORE> other key [other]
        SORT key [BY 'nosort' | BY key-pattern] [LIMIT 0 count] ALPHA STORE result
        """,
    ),
    "zset": Family(
        4,
        "ZADD key <score element>...",
        """
        ZADD key [NX | XX [GT|LT] | GT | LT] [CH] [INCR] score element
        ZINCRBY key score element
        ZREM key element...
        <ZPOPMIN|ZPOPMAX> key [count]
        ZMPOP keys <MIN|MAX> [COUNT count]
        ZREMRANGEBYRANK key index index
        ZREMRANGEBYSCORE key <score | -inf> ({0..9}
        ZREMRANGEBYLEX key <- | '[2'> ({1..6}
        <ZUNIONSTORE|ZINTERSTORE> other 2 key other aggregate
        ZDIFFSTORE other keys
        ZRANGESTORE other key <0 index [REV] | 0 +inf BYSCORE [LIMIT 1 count] | - + BYLEX>
        <BZPOPMIN|BZPOPMAX> key [other] timeout
        BZMPOP timeout keys <MIN|MAX> [COUNT count]
        """,
    ),
    "geo": Family(
        0.7,
        "GEOADD key [NX|CH] <position element>...",
        """
        GEORADIUS key position geo-store
        GEORADIUSBYMEMBER key element geo-store
        GEOSEARCHSTORE other key <FROMMEMBER element | FROMLONLAT position> BYBOX 99 99 KM [COUNT 2 [ANY]] [STOREDIST]
        """,
    ),
    "hash": Family(
        6,
        "HSET key <field value>...",
        """
        HMSET key <field element>...
        HSETNX key field value
        HDEL key field...
        HGETDEL key fields
        HINCRBY key field index
        HINCRBYFLOAT key field decimal
        HSETEX key [FNX|FXX] [ttl | KEEPTTL] FIELDS <1 field element | 2 field value field value>
        HGETEX key <ttl | ttl | PERSIST> fields
        <HEXPIRE key seconds | HPEXPIRE key ms> if-ttl fields [; HPERSIST key fields]
        <HEXPIREAT key unix-seconds | HPEXPIREAT key unix-ms> if-ttl fields [; HGETALL other]
        """,
    ),
    "stream": Family(
        4,
        "[XGROUP CREATE key group 0 MKSTREAM;] XADD key 1-* field value [; XREADGROUP GROUP g0 c0 STREAMS key new]",
        """
        XADD key [NOMKSTREAM] references threshold 1-* <field element>...
        XTRIM key threshold references
        XDEL key id...
        XDELEX key references ids
        XSETID key 1-{5..12} [ENTRIESADDED {9..20} MAXDELETEDID 1-{0..4}]
        XGROUP <SETID key group <id | $> [ENTRIESREAD {0..5}] | DESTROY key group>
        XGROUP <CREATECONSUMER|DELCONSUMER> key group consumer
        XREADGROUP GROUP group consumer [COUNT count] [CLAIM {0..9}] [NOACK] STREAMS key <new | 0>
        XREADGROUP GROUP group consumer BLOCK timeout-ms [COUNT count] [CLAIM {1..99}] [NOACK] STREAMS key new
        XACK key group id...
        XACKDEL key group references ids
        XNACK key group <SILENT|FAIL|FATAL> ids [RETRYCOUNT count] [FORCE]
        XCLAIM key group consumer <0|5> id... [IDLE ms | TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]
        XAUTOCLAIM key group consumer <0|5> <0 | id> [COUNT count] [JUSTID]
        """,
    ),
    "timed-stream": Family(
        1,
        "XADD key [MAXLEN [~] {2..6}] * field value",
        """
        XADD key <IDMPAUTO p{0..1} | IDMP p{0..1} element> * field element
        XCFGSET key <IDMP-DURATION seconds | IDMP-MAXSIZE count>
        XADD other 1-* field value; XIDMPRECORD other p{0..1} element 1-0
        """,
    ),
    "array": Family(
        1.5,
        "ARINSERT key element...",
        """
        ARSET key cell element...
        ARMSET key <cell value>...
        ARDEL key cell...
        ARDELRANGE key cell cell [cell cell]
        ARRING key {2..6} value...
        ARSEEK key cell
        """,
    ),
    "json": Family(
        2.5,
        "JSON.SET key $ document [NX]",
        """
        JSON.SET key path json [NX|XX]
        JSON.MSET key path json other $ document
        JSON.MERGE key <$.o | path> json
        <JSON.DEL|JSON.FORGET|JSON.CLEAR> key [path | json-array]
        <JSON.NUMINCRBY|JSON.NUMMULTBY> key <$.n | $..n> <index | decimal>
        JSON.STRAPPEND key <$.s | $..*> '"b"'
        JSON.TOGGLE key <$.b | .b>
        <JSON.ARRAPPEND key json-array | JSON.ARRINSERT key json-array {-1..1}> json...
        JSON.ARRPOP key json-array [index]
        JSON.ARRTRIM key json-array {0..1} index
        """,
    ),
    "bloom": Family(
        0.7,
        "[BF.RESERVE key 0.1 4 [EXPANSION 2 | NONSCALING];] BF.ADD key value",
        """
        BF.MADD key value...
        BF.INSERT key [CAPACITY 4 ERROR 0.1 | NOCREATE] ITEMS value...
        BF.SCANDUMP key 0; DEL other; BF.LOADCHUNK other bloom-chunk
        """,
    ),
    "cuckoo": Family(
        0.7,
        "CF.RESERVE key 8 [BUCKETSIZE 2] [MAXITERATIONS 5] [EXPANSION 1]; CF.ADD key element",
        """
        CF.ADDNX key value
        <CF.INSERT|CF.INSERTNX> key <CAPACITY 8 | NOCREATE> ITEMS value...
        CF.DEL key element
        CF.SCANDUMP key 0; DEL other; CF.LOADCHUNK other cuckoo-chunk
        """,
    ),
    "count-min": Family(
        0.5,
        "<CMS.INITBYDIM key 4 1 | CMS.INITBYPROB key 0.5 0.5>; CMS.INCRBY key <element count>...",
        "CMS.MERGE key <1 other | 2 key other [WEIGHTS 1 count]>",
    ),
    "top-k": Family(0.5, "TOPK.RESERVE key 3 [4 2 0.9]; TOPK.ADD key element...", "TOPK.INCRBY key <value count>..."),
    "t-digest": Family(
        0.5,
        "TDIGEST.CREATE key [COMPRESSION 10]; TDIGEST.ADD key decimal...",
        "TDIGEST.MERGE other 1 key [COMPRESSION 10] [OVERRIDE] \n TDIGEST.RESET key",
    ),
    "series": Family(
        1.5,
        "[TS.CREATE key [ENCODING UNCOMPRESSED] series-options;] TS.ADD key timestamp value [ON_DUPLICATE SUM]",
        """
        TS.MADD key timestamp value other <timestamp | timestamp | *> decimal
        <TS.INCRBY|TS.DECRBY> key decimal [TIMESTAMP {50..99}]
        TS.DEL key {0..30} timestamp
        TS.ALTER key series-options
        [TS.DELETERULE key other;] TS.CREATERULE key other AGGREGATION <'avg'|'sum'|'last'|'twa'> 10 [3]
        """,
    ),
    "vector-set": Family(
        0.7,
        "VADD key vector element",
        """
        VADD key [REDUCE 1] vector element [CAS] [NOQUANT|BIN] [SETATTR '{"n":1}'] [M 4]
        VREM key element
        VSETATTR key element <'{"n":2}' | ''>
        """,
    ),
    "suggestions": Family(0.5, "FT.SUGADD key element count [INCR] [PAYLOAD value]", "FT.SUGDEL key element"),
}

KEY_COMMANDS = """
    EXPIRE key seconds if-ttl
    PEXPIRE key ms if-ttl [; PERSIST other]
    <EXPIREAT key unix-seconds | PEXPIREAT key unix-ms> if-ttl [; EXISTS other]
    <DEL|UNLINK> key [other]
    <RENAME|RENAMENX> key other
    COPY key other [DB database] [REPLACE]
    MOVE key database
    DUMP other; RESTORE key <0 | ms | unix-ms> dumped REPLACE ABSTTL [IDLETIME 9]
    DUMP other; RESTORE key <0 | ms> dumped [REPLACE]
"""
"""They work on the keys of any family."""

READS = """
    <GET|TYPE|PTTL|DUMP> key
    <EXISTS|MGET> <key | quiet key | key other quiet>
    <DELIFEQ key 'never' | RENAMENX key key | MSETNX quiet value key value>
    SORT_RO digits BY 'nosort' GET similar-keys
    <DBSIZE | RANDOMKEY | SCAN 0 | KEYS similar-keys>
"""
"""They change nothing, so they may be answered beside uncommitted writes, unless they would reveal one."""
QUIET_READS = "GET quiet | SETNX quiet value | EXISTS missing | SCARD digits"
"""No other client writes their keys."""
QUIET_FILL = "SETNX quiet value; SADD digits 0 1 2 3 4 5 6 7 8 9"

SERVER_COMMANDS = """
    WAIT count timeout-ms; WAITAOF {0..1} {0..1} timeout-ms
    FUNCTION DUMP; FUNCTION <DELETE 'swarm' | FLUSH [ASYNC]>; FUNCTION RESTORE dumped-functions [FLUSH|REPLACE]
    create-index; <FT.ALTER search-index SCHEMA ADD field TAG | FT.SYNUPDATE search-index group e0 e1>
    create-index; <FT.ALIASADD|FT.ALIASUPDATE> alias search-index [; FT.ALIASDEL alias]
    create-index; FT.DROPINDEX search-index [DD]
"""
"""They take long, so they are rare even in an episode that has picked them."""

WIPING_COMMANDS = "<FLUSHALL|FLUSHDB> [ASYNC|SYNC] | SWAPDB 0 2"
"""They hit keys that are not the swarm's."""
