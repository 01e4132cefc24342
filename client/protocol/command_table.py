"""Routing metadata for commands: where the first key is, which nodes can serve it, and whether it can be resent.

The table is static, so that connecting needs no COMMAND round trip. Its request and response policies follow Redis's
command tips. `core.operations` looks up other commands with COMMAND INFO and COMMAND GETKEYS. One key is enough to
route by in a cluster, because the node checks the others and replies CROSSSLOT. A ring needs them all.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any

from .resp import to_bytes


class Keys(Enum):
    """Where the first key of a command is."""

    NONE = auto()
    AT = auto()  # at `position`
    COUNTED = auto()  # after the number of keys, which is at `position`
    STREAMS = auto()  # after the word STREAMS
    ASK = auto()  # only the node knows: COMMAND GETKEYS
    CHANNEL = auto()  # no key; routed by channel, to keep each channel's messages in order


class Target(Enum):
    """Which nodes receive a command."""

    SLOT = auto()  # the owner of its key's slot; any primary if it has no key
    SPLIT = auto()  # each slot's owner gets its keys (Redis's request policy multi_shard)
    PRIMARIES = auto()  # all_shards
    NODES = auto()  # all_nodes
    CONTAINER = auto()  # depends on the subcommand
    OWN_CONNECTION = auto()  # changes connection state, so it cannot use a pooled connection


class Combine(Enum):
    """How the replies of several nodes are merged (Redis's response policies)."""

    FIRST = auto()  # all_succeeded: return one of the replies
    SUM = auto()
    SUM_BY_NAME = auto()  # arrays of the same names, each followed by a count
    MIN = auto()
    AND = auto()  # the element-wise minimum
    CHAIN = auto()  # concatenate arrays
    ORDER = auto()  # merge arrays in the order of the command's keys
    PICK = auto()  # any non-null reply
    ANY = auto()  # one_succeeded: return one of the replies, unless all are errors


@dataclass(frozen=True, slots=True)
class CommandSpec:
    """The routing metadata of one command.

    Attributes:
        replica: Whether a replica can serve it.
        repeatable: Whether it only reads, and so can be resent.
        step: The distance between keys.
        block: For a blocking command, the index of its timeout argument and that argument's unit in milliseconds.
        runs_script: Whether user code produces the reply.
        last: For `Keys.AT`, the index of the last key, which may be negative. It is 0 if there is only one key, and
            None if only the node can tell.
        is_exclusive: Whether it needs a connection of its own, although it has no `block`. An administrative command
            can take long, and some, such as CLIENT UNPAUSE, must not queue behind the commands that they release.
        is_urgent: Whether a node that is busy with a script accepts it. See `Batch.is_urgent`.
    """

    keys: Keys = Keys.NONE
    position: int = 0
    replica: bool = False
    repeatable: bool = False
    target: Target = Target.SLOT
    combine: Combine = Combine.FIRST
    step: int = 1
    block: tuple[int, float] | None = None
    runs_script: bool = False
    last: int | None = 0
    is_exclusive: bool = False
    is_urgent: bool = False


READ = CommandSpec(Keys.AT, 1, replica=True, repeatable=True)
# A cursor is valid only on the node that returned it.
READ_BY_CURSOR = replace(READ, replica=False)
WRITE = CommandSpec(Keys.AT, 1)
SERVER = CommandSpec(is_exclusive=True)
SERVER_READ = CommandSpec(repeatable=True)
_SECONDS, _MILLISECONDS = 1000.0, 1.0


def _all(target: Target, combine: Combine, *, repeatable: bool = True, replica: bool = False) -> CommandSpec:
    return CommandSpec(
        target=target, combine=combine, repeatable=repeatable, replica=replica, is_exclusive=not repeatable
    )


_ROWS: tuple[tuple[CommandSpec, str], ...] = (
    (
        READ,
        "BITCOUNT BITFIELD_RO BITPOS DIGEST DUMP EXPIRETIME GEODIST GEOHASH GEOPOS GEORADIUS_RO "
        "GEORADIUSBYMEMBER_RO GEOSEARCH GET GETBIT GETRANGE HEXISTS HGET HGETALL HKEYS HLEN HMGET "
        "HRANDFIELD HSTRLEN HVALS LINDEX LLEN LPOS LRANGE PEXPIRETIME PTTL SCARD "
        "SISMEMBER SMEMBERS SMISMEMBER SRANDMEMBER STRLEN SUBSTR TTL TYPE XLEN XPENDING "
        "XRANGE XREVRANGE ZCARD ZCOUNT ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK "
        "ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCORE",
    ),
    (replace(READ, last=2), "LCS"),
    (replace(READ, last=-1), "PFCOUNT SDIFF SINTER SUNION"),
    (replace(READ, last=None), "SORT_RO"),
    (READ_BY_CURSOR, "CLUSTERSCAN HSCAN SSCAN ZSCAN"),
    (
        replace(READ, position=2),
        "OBJECT|ENCODING OBJECT|FREQ OBJECT|IDLETIME OBJECT|REFCOUNT MEMORY|USAGE DEBUG|OBJECT "
        "XINFO|CONSUMERS XINFO|GROUPS XINFO|STREAM",
    ),
    (replace(READ, keys=Keys.COUNTED), "SINTERCARD ZDIFF ZINTER ZINTERCARD ZUNION"),
    (replace(READ, keys=Keys.COUNTED, position=2, runs_script=True), "EVAL_RO EVALSHA_RO FCALL_RO"),
    (replace(READ, keys=Keys.STREAMS), "XREAD"),
    (
        WRITE,
        "APPEND BITFIELD DECR DECRBY DELEX DELIFEQ EXPIRE EXPIREAT GEOADD GETDEL GETEX GETSET HDEL HINCRBY "
        "HINCRBYFLOAT HMSET HSET HSETNX INCR INCRBY INCRBYFLOAT INCREX LINSERT LPOP LPUSH LPUSHX LREM LSET LTRIM MOVE "
        "PERSIST PEXPIRE PEXPIREAT PFADD PSETEX RESTORE-ASKING RESTORE RPOP RPUSH RPUSHX SADD SET SETBIT SETEX SETNX "
        "SETRANGE SPOP SPUBLISH SREM XACK XADD XAUTOCLAIM XCLAIM XDEL XSETID XTRIM ZADD ZINCRBY ZPOPMAX ZPOPMIN ZREM "
        "ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE",
    ),
    (replace(WRITE, last=2), "COPY GEOSEARCHSTORE LMOVE RENAME RENAMENX RPOPLPUSH SMOVE ZRANGESTORE"),
    (replace(WRITE, last=-1), "PFMERGE SDIFFSTORE SINTERSTORE SUNIONSTORE"),
    (replace(WRITE, last=-1, step=2), "MSETNX"),
    (replace(WRITE, last=None), "GEORADIUS GEORADIUSBYMEMBER SORT ZDIFFSTORE ZINTERSTORE ZUNIONSTORE"),
    (replace(WRITE, position=2, last=-1), "BITOP"),
    (
        replace(WRITE, position=2),
        "CLUSTER|IMPORTBATCH PFDEBUG "
        "XGROUP|CREATE XGROUP|CREATECONSUMER XGROUP|DELCONSUMER XGROUP|DESTROY XGROUP|SETID",
    ),
    (replace(WRITE, keys=Keys.COUNTED), "LMPOP ZMPOP"),
    (replace(WRITE, keys=Keys.COUNTED, step=2), "MSETEX"),
    (replace(WRITE, keys=Keys.COUNTED, position=2, runs_script=True), "EVAL EVALSHA FCALL"),
    (replace(WRITE, keys=Keys.STREAMS), "XREADGROUP"),
    (replace(WRITE, keys=Keys.ASK, is_exclusive=True), "MIGRATE"),
    (replace(WRITE, last=-2, block=(-1, _SECONDS)), "BLPOP BRPOP BZPOPMIN BZPOPMAX"),
    (replace(WRITE, last=2, block=(-1, _SECONDS)), "BLMOVE BRPOPLPUSH"),
    (replace(WRITE, keys=Keys.COUNTED, position=2, block=(1, _SECONDS)), "BLMPOP BZMPOP"),
    (replace(WRITE, last=-1, target=Target.SPLIT, combine=Combine.SUM), "DEL UNLINK"),
    (replace(READ, last=-1, target=Target.SPLIT, combine=Combine.SUM), "EXISTS TOUCH"),
    (replace(READ, last=-1, target=Target.SPLIT, combine=Combine.ORDER), "MGET"),
    (replace(WRITE, last=-1, target=Target.SPLIT, step=2), "MSET"),
    (_all(Target.PRIMARIES, Combine.SUM, replica=True), "DBSIZE"),
    (_all(Target.PRIMARIES, Combine.CHAIN, replica=True), "KEYS"),
    (_all(Target.PRIMARIES, Combine.PICK, replica=True), "RANDOMKEY"),
    (
        _all(Target.PRIMARIES, Combine.FIRST, repeatable=False),
        "FLUSHALL FLUSHDB FUNCTION|DELETE FUNCTION|FLUSH FUNCTION|LOAD FUNCTION|RESTORE MEMORY|PURGE",
    ),
    (replace(_all(Target.PRIMARIES, Combine.ANY, repeatable=False), is_urgent=True), "FUNCTION|KILL SCRIPT|KILL"),
    (_all(Target.PRIMARIES, Combine.AND), "SCRIPT|EXISTS"),
    # On a new connection, WAIT would confirm writes that it knows nothing about.
    (replace(_all(Target.PRIMARIES, Combine.MIN, repeatable=False), block=(2, _MILLISECONDS)), "WAIT"),
    (replace(_all(Target.PRIMARIES, Combine.AND, repeatable=False), block=(-1, _MILLISECONDS)), "WAITAOF"),
    (
        _all(Target.NODES, Combine.FIRST, repeatable=False),
        "ACL|DELUSER ACL|LOAD ACL|SAVE ACL|SETUSER COMMANDLOG|RESET "
        "CONFIG|RESETSTAT CONFIG|REWRITE CONFIG|SET SCRIPT|FLUSH SCRIPT|LOAD SLOWLOG|RESET",
    ),
    (_all(Target.NODES, Combine.SUM, repeatable=False), "LATENCY|RESET"),
    (_all(Target.NODES, Combine.SUM), "COMMANDLOG|LEN SLOWLOG|LEN"),
    (READ, "HEXPIRETIME HPEXPIRETIME HPTTL HTTL"),
    (WRITE, "HEXPIRE HEXPIREAT HGETDEL HGETEX HPERSIST HPEXPIRE HPEXPIREAT HSETEX"),
    (WRITE, "XACKDEL XCFGSET XDELEX XIDMPRECORD XNACK"),
    (READ, "ARCOUNT ARGET ARGETRANGE ARGREP ARINFO ARLASTITEMS ARLEN ARMGET ARNEXT AROP ARSCAN"),
    (WRITE, "ARDEL ARDELRANGE ARINSERT ARMSET ARRING ARSEEK ARSET"),
    (CommandSpec(Keys.CHANNEL), "PUBLISH"),
    (CommandSpec(), "CLIENT|NO-EVICT CLIENT|NO-TOUCH CLIENT|SETINFO CLIENT|SETNAME"),
    (replace(SERVER_READ, is_exclusive=True, is_urgent=True), "FUNCTION|STATS"),
    (replace(SERVER, is_urgent=True), "SHUTDOWN"),
    (SERVER_READ, "PING ECHO TIME INFO ROLE LASTSAVE COMMAND LOLWUT PUBSUB"),
    (
        SERVER_READ,
        "ACL|CAT ACL|DRYRUN ACL|GENPASS ACL|GETUSER ACL|LIST ACL|USERS ACL|WHOAMI CLIENT|GETNAME CLIENT|ID CLIENT|INFO "
        "CLIENT|LIST CLUSTER|COUNTKEYSINSLOT CLUSTER|GETKEYSINSLOT CLUSTER|INFO CLUSTER|KEYSLOT CLUSTER|LINKS "
        "CLUSTER|MYID CLUSTER|NODES CLUSTER|REPLICAS CLUSTER|SHARDS CLUSTER|SLOTS MODULE|LIST",
    ),
    # Unlisted subcommands are reads in the first group, and count as writes in the second.
    (
        CommandSpec(target=Target.CONTAINER, repeatable=True),
        "COMMANDLOG CONFIG FUNCTION LATENCY MEMORY OBJECT SCRIPT SLOWLOG XINFO",
    ),
    (CommandSpec(target=Target.CONTAINER), "ACL CLIENT CLUSTER DEBUG MODULE XGROUP"),
    (
        CommandSpec(target=Target.OWN_CONNECTION),
        "ASKING AUTH CLIENT|REPLY CLIENT|TRACKING DISCARD EXEC HELLO MONITOR MULTI PSUBSCRIBE PSYNC "
        "PUNSUBSCRIBE QUIT READONLY READWRITE REPLCONF RESET SCAN SELECT SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE "
        "SCRIPT|DEBUG SYNC UNSUBSCRIBE UNWATCH WATCH",
    ),
)

COMMAND_TABLE: dict[bytes, CommandSpec] = {name.encode(): spec for spec, names in _ROWS for name in names.split()}


FAST_PATH_COMMANDS: dict[bytes, CommandSpec] = {
    name: spec
    for name, spec in COMMAND_TABLE.items()
    if spec.target is Target.SLOT and spec.keys is Keys.AT and spec.position == 1 and spec.last == 0
}
"""Commands whose only key is their first argument, none of which block. They take the fast path."""


def find_spec(args: Sequence[bytes], table: dict[bytes, CommandSpec]) -> CommandSpec | None:
    """Return the spec of a command or its subcommand, or None if it is not in the table."""
    name = args[0]
    spec = table.get(name) or table.get(name.upper())
    if spec is not None and spec.target is Target.CONTAINER:
        if len(args) > 1:
            subcommand = table.get(b"%b|%b" % (name.upper(), args[1].upper()))
            if subcommand is not None:
                return subcommand
        return SERVER_READ if spec.repeatable else SERVER
    return spec


def first_key(spec: CommandSpec, args: Sequence[bytes]) -> bytes | None:
    """Return the key to route by, or None if there is none."""
    position = spec.position
    if spec.keys is Keys.AT:
        return args[position] if len(args) > position else None
    if spec.keys is Keys.COUNTED:
        if len(args) > position + 1 and args[position].isdigit() and int(args[position]) > 0:
            return args[position + 1]
        return None
    if spec.keys is Keys.STREAMS:
        return _read_option(args, b"STREAMS")
    return None


def all_keys(spec: CommandSpec, args: Sequence[bytes]) -> Sequence[bytes] | None:
    """Return the keys of a command, or None if only the node can tell."""
    if spec.keys is Keys.ASK or spec.last is None:
        return None
    if first_key(spec, args) is None:
        return ()
    position = spec.position
    if spec.keys is Keys.AT:
        return args[position : (spec.last or position) + 1 or None : spec.step]
    if spec.keys is Keys.COUNTED:
        return args[position + 1 :: spec.step][: int(args[position])]
    keys_and_ids = args[_find_option(args, b"STREAMS") :]
    return keys_and_ids[: len(keys_and_ids) // 2]


def _read_option(args: Sequence[bytes], name: bytes) -> bytes | None:
    index = _find_option(args, name)
    return None if index is None else args[index]


def _find_option(args: Sequence[bytes], name: bytes) -> int | None:
    """Return the index after an option of XREAD or XREADGROUP. Groups, consumers and keys may have the same name."""
    index = 1
    while index < len(args) - 1:
        word = args[index].upper()
        if word in (name, b"STREAMS"):
            return index + 1 if word == name else None
        index += 3 if word == b"GROUP" else 1
    return None


def block_ms(spec: CommandSpec, args: Sequence[bytes]) -> float:
    """Return how long a command may block on the node: 0 if it does not block, inf if it has no timeout."""
    if spec.keys is Keys.STREAMS:
        timeout = _read_option(args, b"BLOCK")
        return 0.0 if timeout is None else _timeout_ms(timeout, _MILLISECONDS)
    if spec.block is None or len(args) < 3:
        return 0.0
    index, unit_ms = spec.block
    return _timeout_ms(args[index], unit_ms)


def _timeout_ms(argument: bytes, unit_ms: float) -> float:
    try:
        timeout_ms = float(argument) * unit_ms
    except ValueError:
        return 0.0  # the node rejects it without blocking
    return timeout_ms if timeout_ms > 0 else float("inf") if timeout_ms == 0 else 0.0


def spec_from_info(entry: Any) -> CommandSpec | None:
    """Build a spec from one element of a COMMAND INFO reply. Return None for an unknown command."""
    if not isinstance(entry, list) or len(entry) < 6:
        return None
    flags = {flag.decode() if isinstance(flag, bytes) else str(flag) for flag in entry[2]}
    position = int(entry[3])
    readonly = "readonly" in flags
    if "movablekeys" in flags and position == 0:
        keys = Keys.ASK
    else:
        keys = Keys.AT if position > 0 else Keys.NONE
    may_advance_cursor = "module" in flags and keys is Keys.NONE  # as FT.CURSOR READ does
    repeatable = readonly and not may_advance_cursor
    is_exclusive = "blocking" in flags or (keys is Keys.NONE and not repeatable)
    spec = CommandSpec(keys, position, replica=readonly, repeatable=repeatable, is_exclusive=is_exclusive)
    if keys is Keys.AT and "movablekeys" in flags:
        return replace(spec, last=None)
    return spec if int(entry[4]) == position else replace(spec, last=int(entry[4]), step=max(int(entry[5]), 1))


def table_from_info(name: bytes, entry: Any) -> dict[bytes, CommandSpec]:
    """Return the table rows of a command and its subcommands, from its element of a COMMAND INFO reply."""
    if (spec := spec_from_info(entry)) is None:
        return {}
    subcommands = entry[9] if len(entry) > 9 else ()  # since Redis 7.0
    table = {name: CommandSpec(target=Target.CONTAINER) if subcommands else spec}
    for subcommand in subcommands:
        if (spec := spec_from_info(subcommand)) is not None:
            table[b"%b|%b" % (name, to_bytes(subcommand[0]).partition(b"|")[2].upper())] = spec
    return table
