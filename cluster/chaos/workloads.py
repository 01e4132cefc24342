"""Workloads: generators of requests whose results a model can check."""

import json
import random
import secrets
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from importlib.util import find_spec
from itertools import count
from typing import Any, ClassVar, Protocol

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.model.slots import key_slot

from .clients import Request, Words
from .history import Operation, Outcome
from .models import NO_GROUP, OVERDRAFT_MAX, READ

# The cost of the linearizability check grows with a key's operations, exponentially for those of unknown outcome.
OPERATIONS_PER_KEY_MAX = 150
UNKNOWN_PER_KEY_MAX = 3
BLOCK_S = 0.02
SHORT_TTL_MAX_MS = 200
_TAG_SEARCH_MAX = 200_000


class Workload(Protocol):
    """A source of requests. Several clients may share one."""

    def generate(self, rng: random.Random) -> Request:
        """Return the next request."""

    def observe(self, operation: Operation) -> None:
        """Record the outcome of a generated request."""

    def final_reads(self) -> list[Request]:
        """Return a read of each key whose state should be checked at the end."""


def find_tags(slots_by_name: Mapping[str, Iterable[int]], tags_each: int) -> dict[str, list[str]]:
    """Find hash tags in distinct slots of each set of slots. Empty sets are left out."""
    wanted = {slot: name for name, slots in slots_by_name.items() for slot in slots}
    tags: dict[str, list[str]] = {name: [] for name in wanted.values()}
    incomplete = len(tags)
    for number in range(_TAG_SEARCH_MAX):
        if not incomplete:
            break
        tag = f"t{number}"
        name = wanted.pop(tag_slot(tag), None)
        if name is not None and len(tags[name]) < tags_each:
            tags[name].append(tag)
            incomplete -= len(tags[name]) == tags_each
    return tags


def tag_slot(tag: str) -> int:
    return key_slot(tag.encode())


def _raise_if_error(reply: Any) -> Any:
    if isinstance(reply, ResponseError):
        raise reply
    return reply


def _parse_ok(reply: Any) -> None:
    _raise_if_error(reply)


def _parse_integer(reply: Any) -> int | None:
    return None if reply is None else int(_raise_if_error(reply))


def _parse_integers(reply: Any) -> tuple[int, ...] | None:
    return None if reply is None else tuple(int(_raise_if_error(item) or 0) for item in _raise_if_error(reply))


def write_register(key: str, value: int) -> Request:
    return Request("register", key, "write", (value,), [("SET", key, value)], _parse_ok)


def read_register(key: str) -> Request:
    return Request("register", key, READ, (), [("GET", key)], _parse_integer)


class RotatingWorkload(ABC):
    """Directs all of its clients at one key, and moves on to a new key before the history gets too costly to check."""

    name: ClassVar[str]

    def __init__(self, tags: Sequence[str]) -> None:
        self._tags = tags
        self._lock = threading.Lock()
        self._keys: list[str] = []
        self._generated = self._unknown = 0
        self._last_value = 0

    def generate(self, rng: random.Random) -> Request:
        with self._lock:
            if not self._keys or self._generated >= OPERATIONS_PER_KEY_MAX or self._unknown >= UNKNOWN_PER_KEY_MAX:
                self._keys.append(f"{self.name}:{{{rng.choice(self._tags)}}}:{len(self._keys)}")
                self._generated = self._unknown = self._last_value = 0
            self._generated += 1
            return self._request(self._keys[-1], rng)

    def observe(self, operation: Operation) -> None:
        with self._lock:
            if operation.outcome is Outcome.UNKNOWN and operation.function != READ and operation.key == self._keys[-1]:
                self._unknown += 1

    def final_reads(self) -> list[Request]:
        return [self._read(key) for key in self._keys]

    def _new_value(self) -> int:
        self._last_value += 1
        return self._last_value

    @abstractmethod
    def _request(self, key: str, rng: random.Random) -> Request: ...

    @abstractmethod
    def _read(self, key: str) -> Request: ...


class Registers(RotatingWorkload):
    """GET, SET and SET IFEQ."""

    name = "register"

    def _request(self, key: str, rng: random.Random) -> Request:
        match rng.randrange(3):
            case 0:
                return self._read(key)
            case 1:
                return write_register(key, self._new_value())
        expected, value = self._last_value - rng.randrange(2), self._new_value()
        command = ("SET", key, value, "IFEQ", expected)
        return Request("register", key, "cas", (expected, value), [command], lambda reply: bool(_raise_if_error(reply)))

    def _read(self, key: str) -> Request:
        return read_register(key)


class Appends(RotatingWorkload):
    """RPUSH and LRANGE. Nothing is overwritten, so every read shows all earlier writes and their order."""

    name = "append"

    def _request(self, key: str, rng: random.Random) -> Request:
        return self._read(key) if rng.random() < 0.2 else self._append(key)

    def _append(self, key: str) -> Request:
        value = self._new_value()
        return Request("list", key, "append", (value,), [("RPUSH", key, value)], _parse_integer)

    def _read(self, key: str) -> Request:
        return Request("list", key, READ, (), [("LRANGE", key, 0, -1)], _parse_integers)


class Queues(Appends):
    """RPUSH and BLPOP. Pops are the more frequent, so that they often block."""

    name = "queue"

    def _request(self, key: str, rng: random.Random) -> Request:
        choice = rng.random()
        if choice < 0.5:
            return Request("list", key, "pop", (), [("BLPOP", key, BLOCK_S)], self._parse_pop)
        return self._append(key) if choice < 0.95 else self._read(key)

    @staticmethod
    def _parse_pop(reply: Any) -> int | None:
        return None if reply is None else int(_raise_if_error(reply)[1])


class Documents(Appends):
    """JSON.ARRAPPEND and JSON.GET, which stand for the commands of modules."""

    name = "json"

    def _append(self, key: str) -> Request:
        value = self._new_value()
        commands = [("JSON.SET", key, "$", "[]", "NX"), ("JSON.ARRAPPEND", key, ".", value)]
        return Request(
            "list", key, "append", (value,), commands, lambda reply: _parse_integer(_raise_if_error(reply)[1])
        )

    def _read(self, key: str) -> Request:
        return Request("list", key, READ, (), [("JSON.GET", key)], self._parse_read)

    @staticmethod
    def _parse_read(reply: Any) -> tuple[int, ...]:
        return tuple(json.loads(_raise_if_error(reply) or "[]"))


class Samples(Appends):
    """TS.ADD and TS.RANGE. A rule copies each sample to a second series, and reads use either."""

    name = "timeseries"
    _APPEND = """
        if redis.call('EXISTS', KEYS[1]) == 0 then
            for _, key in ipairs(KEYS) do redis.call('TS.CREATE', key, 'CHUNK_SIZE', 128) end
            redis.call('TS.CREATERULE', KEYS[1], KEYS[2], 'AGGREGATION', 'sum', 1)
        end
        return redis.call('TS.ADD', KEYS[1], (redis.call('TS.GET', KEYS[1])[1] or 0) + 1, ARGV[1])
    """

    def _append(self, key: str) -> Request:
        value = self._new_value()
        script = ("EVAL", self._APPEND, 2, key, f"{key}:sums", value)
        return Request("list", key, "append", (value,), [script], _parse_integer)

    def _read(self, key: str) -> Request:
        command = ("TS.RANGE", f"{key}:sums" if self._generated % 2 else key, "-", "+", "LATEST")
        return Request("list", key, READ, (), [command], self._parse_read)

    @staticmethod
    def _parse_read(reply: Any) -> tuple[int, ...]:
        return () if _is_error(reply, "does not exist") else tuple(int(value) for _, value in _raise_if_error(reply))


class Transfers(RotatingWorkload):
    """Transfers between three keys, in MULTI and in Lua."""

    name = "bank"
    _ACCOUNTS = range(3)
    _WITHDRAW = f"""
        if (redis.call('GET', KEYS[1]) or 0) - ARGV[1] < -{OVERDRAFT_MAX} then return false end
        return {{redis.call('DECRBY', KEYS[1], ARGV[1]), redis.call('INCRBY', KEYS[2], ARGV[1])}}
    """

    def _request(self, key: str, rng: random.Random) -> Request:
        source, target = rng.sample(self._ACCOUNTS, 2)
        amount = rng.randint(1, OVERDRAFT_MAX)
        args, debit, credit = (source, target, amount), f"{key}:{source}", f"{key}:{target}"
        match rng.randrange(3):
            case 0:
                commands = [("DECRBY", debit, amount), ("INCRBY", credit, amount)]
                return Request("bank", key, "transfer", args, commands, _parse_integers)
            case 1:
                script = ("EVAL", self._WITHDRAW, 2, debit, credit, amount)
                return Request("bank", key, "withdraw", args, [script], _parse_integers)
        return self._read(key)

    def _read(self, key: str) -> Request:
        return Request(
            "bank", key, READ, (), [("MGET", *(f"{key}:{each}" for each in self._ACCOUNTS))], _parse_integers
        )


class StreamGroups(RotatingWorkload):
    """XADD, XREADGROUP and XACK with one consumer group."""

    name = "stream"
    _READ = """
        local function ids(entries)
            for i, entry in ipairs(entries) do entries[i] = entry[1] end
            return entries
        end
        local entries = ids(redis.call('XRANGE', KEYS[1], '-', '+'))
        local group = redis.call('EXISTS', KEYS[1]) == 1 and redis.call('XINFO', 'GROUPS', KEYS[1])[1]
        if not group then return {entries, false, {}} end
        return {entries, group[8], ids(redis.call('XPENDING', KEYS[1], 'g', '-', '+', 1000))}
    """

    def _request(self, key: str, rng: random.Random) -> Request:
        def request(function: str, args: tuple[int, ...], parse: Callable[[Any], Any], *commands: Words) -> Request:
            return Request("stream", key, function, args, commands, parse)

        choice = rng.random()
        if self._generated == 1 or choice < 0.05:
            return request("create", (), self._parse_create, ("XGROUP", "CREATE", key, "g", 0, "MKSTREAM"))
        if choice < 0.35:
            entry = self._new_value()
            return request("add", (entry,), self._parse_add, ("XADD", key, f"{entry}-0", "n", entry), ("XLEN", key))
        if choice < 0.65:
            command = ("XREADGROUP", "GROUP", "g", f"c{rng.randrange(8)}", "COUNT", 1, "STREAMS", key, ">")
            return request("deliver", (), self._parse_deliver, command)
        if choice < 0.9:
            entry = max(1, self._last_value - rng.randrange(4))
            return request("ack", (entry,), self._parse_ack, ("XACK", key, "g", f"{entry}-0"), ("XPENDING", key, "g"))
        return self._read(key)

    def _read(self, key: str) -> Request:
        return Request("stream", key, READ, (), [("EVAL_RO", self._READ, 1, key)], self._parse_read)

    @staticmethod
    def _parse_create(reply: Any) -> bool:
        return not _is_error(reply, "BUSYGROUP") and bool(_raise_if_error(reply))

    @staticmethod
    def _parse_add(reply: Any) -> tuple[bool, int]:
        added, length = _raise_if_error(reply)
        return not _is_error(added, "equal or smaller") and bool(_raise_if_error(added)), _raise_if_error(length)

    @staticmethod
    def _parse_deliver(reply: Any) -> int | str | None:
        if _is_error(reply, "NOGROUP"):
            return NO_GROUP
        return None if reply is None else _entry_number(_raise_if_error(reply)[0][1][0][0])

    @staticmethod
    def _parse_ack(reply: Any) -> tuple[int, int] | str:
        acknowledged, pending = _raise_if_error(reply)
        return (
            NO_GROUP if _is_error(pending, "NOGROUP") else (_raise_if_error(acknowledged), _raise_if_error(pending)[0])
        )

    @staticmethod
    def _parse_read(reply: Any) -> tuple[Any, ...]:
        entries, delivered, pending = _raise_if_error(reply)
        last = None if delivered is None else _entry_number(delivered)
        return tuple(map(_entry_number, entries)), last, tuple(map(_entry_number, pending))


def _is_error(reply: Any, text: str) -> bool:
    return isinstance(reply, ResponseError) and text in reply.message


def _entry_number(entry_id: bytes) -> int:
    return int(entry_id.partition(b"-")[0])


class UniqueWrites:
    """Sets each key once and reads recent ones back, so that lost writes can be counted.

    Attributes:
        last_write_s: When the latest acknowledged write was sent.
    """

    READ_SHARE = 1 / 3
    _RECENT_KEYS = 1_000

    def __init__(self, tags: Sequence[str], read_share: float = READ_SHARE) -> None:
        self.tags = tags
        self.last_write_s = 0.0
        self._read_share = read_share
        # Not derived from the seed: keys left by an earlier run must not hide the loss of this run's keys.
        self._series = secrets.token_hex(4)
        self._numbers = count()
        self._keys: list[str] = []

    def generate(self, rng: random.Random) -> Request:
        if self._keys and rng.random() < self._read_share:
            return read_register(rng.choice(self._keys[-self._RECENT_KEYS :]))
        return self.write(rng.choice(self.tags))

    def write(self, tag: str) -> Request:
        number = next(self._numbers)
        self._keys.append(key := f"chaos:{{{tag}}}:{self._series}:{number}")
        return write_register(key, number)

    def observe(self, operation: Operation) -> None:
        if operation.function != READ and operation.outcome is Outcome.OK:
            self.last_write_s = operation.start_s

    def final_reads(self) -> list[Request]:
        return [read_register(key) for key in self._keys]


class RandomCommands:
    """Writes to all types, above all those that are random, depend on time or are rewritten for replication.

    The results are not checked. What counts is that replicas and the AOF end up with the same data.
    """

    name = "random"
    # K and L are keys of the type, M is a member, N a small number and T a TTL in milliseconds.
    _TEMPLATES: ClassVar[dict[str, str]] = {
        "string": "SET K M, SET K N PX T, APPEND K M, INCRBYFLOAT K 0.1, INCR K, SETRANGE K N M, GETEX K PX T, "
        "GETDEL K, SETBIT K N 1, BITFIELD K INCRBY u8 N N, BITOP XOR K K L, MSET K M L N",
        "list": "RPUSH K M M M, LPUSH K M, LPOP K, LMOVE K L LEFT RIGHT, LREM K 1 M, LINSERT K BEFORE M M, "
        "LTRIM K 0 N, LMPOP 2 K L RIGHT, SORT K ALPHA STORE L",
        "set": "SADD K M M N, SADD K N N, SPOP K, SPOP K 2, SREM K M, SMOVE K L M, SUNIONSTORE K K L, SDIFFSTORE K K L",
        "hash": "HSET K M N M N, HINCRBYFLOAT K M 0.1, HINCRBY K M N, HDEL K M, HPEXPIRE K T FIELDS 1 M, "
        "HPERSIST K FIELDS 1 M, HGETEX K PX T FIELDS 1 M, HSETEX K PX T FIELDS 1 M N",
        "zset": "ZADD K N M N M, ZINCRBY K 0.1 M, ZPOPMIN K, ZREM K M, ZUNIONSTORE K 2 K L, ZRANGESTORE K L 0 N, "
        "ZREMRANGEBYRANK K 0 0, GEOADD K N N M",
        "hll": "PFADD K M N, PFMERGE K L, PFCOUNT K",
        "stream": "XADD K * f M, XADD K MAXLEN ~ N * f M, XTRIM K MAXLEN N, XGROUP CREATE K g 0 MKSTREAM, "
        "XREADGROUP GROUP g M COUNT 2 STREAMS K >, XREADGROUP GROUP g M NOACK STREAMS K >, "
        "XAUTOCLAIM K g M 0 0 COUNT 2, XGROUP DELCONSUMER K g M, XGROUP SETID K g 0",
        "array": "ARSET K N M, ARMSET K T M N N, ARINSERT K M, ARRING K 8 M M, ARDEL K N, ARDELRANGE K N N, ARSEEK K N",
        "json": 'JSON.SET K $ {"n":1,"a":[]} NX, JSON.NUMINCRBY K $..n 0.1, JSON.ARRAPPEND K $.a N {"n":0}, '
        'JSON.ARRPOP K $.a, JSON.ARRTRIM K $.a 1 9, JSON.DEL K $.a[?(@>20)], JSON.MERGE K $ {"b":{"n":2}}, '
        "JSON.MSET K $.m N L $.m N",
        "bloom": "BF.ADD K T, BF.MADD K M N, BF.INSERT K CAPACITY 4 ITEMS M N",
        "cuckoo": "CF.ADD K T, CF.DEL K M, CF.INSERT K CAPACITY 8 ITEMS M N",
        "cms": "CMS.INITBYDIM K 16 2, CMS.INCRBY K M N, CMS.MERGE K 1 L",
        "topk": "TOPK.RESERVE K 3 4 2 0.9, TOPK.ADD K M N, TOPK.INCRBY K M 3",
        "tdigest": "TDIGEST.CREATE K COMPRESSION 10, TDIGEST.ADD K N T, TDIGEST.QUANTILE K 0.5, TDIGEST.MERGE K 1 L",
        "timeseries": "TS.ADD K * N CHUNK_SIZE 48 RETENTION T, TS.ADD K N N ON_DUPLICATE SUM, TS.MADD K * N L * nan, "
        "TS.INCRBY K 0.1, TS.DEL K N T, TS.ALTER K LABELS l M, TS.CREATERULE K L AGGREGATION twa N",
    }
    _GENERIC = ("PEXPIRE K T", "PERSIST K", "RENAME K L", "COPY K L REPLACE", "UNLINK K")
    _KEYS_PER_TYPE = 2

    def __init__(self, tags: Sequence[str]) -> None:
        self._tags = tags[:4]

    def generate(self, rng: random.Random) -> Request:
        kind = rng.choice(list(self._TEMPLATES))
        template = rng.choice(self._GENERIC if rng.random() < 0.08 else self._TEMPLATES[kind].split(", "))
        prefix = f"{self.name}:{{{rng.choice(self._tags)}}}:{kind}"
        key, other = (f"{prefix}:{number}" for number in rng.sample(range(self._KEYS_PER_TYPE), 2))
        values: dict[str, Callable[[], str | int]] = {
            "K": lambda: key,
            "L": lambda: other,
            "M": lambda: f"m{rng.randrange(12)}",
            "N": lambda: rng.randrange(50),
            "T": lambda: rng.choice([rng.randint(1, SHORT_TTL_MAX_MS), 86_400_000]),
        }
        words = [values[word]() if word in values else word for word in template.split()]
        return Request("", key, str(words[0]), tuple(words[1:]), [words], lambda reply: None)

    def observe(self, operation: Operation) -> None:
        pass

    def final_reads(self) -> list[Request]:
        return []


class LargeKey:
    """A collection of `size` elements, written to in ways that keep its size. It is checked as a register of its size.

    Args:
        kind: One of `KINDS`.
    """

    name = "large"
    KINDS = ("list", "hash", "zset", "set")
    _ELEMENTS_PER_COMMAND = 1_000
    _ELEMENT_BYTES = 100
    _serial = count()

    def __init__(self, kind: str, tag: str, size: int) -> None:
        self.key = f"{self.name}:{{{tag}}}:{kind}:{next(self._serial)}"
        self._kind = kind
        self._size = size

    def fill(self) -> Iterator[Request]:
        """Yield the requests that create the key. Each must succeed before the next is sent."""
        for first in range(0, self._size, self._ELEMENTS_PER_COMMAND):
            last = min(self._size, first + self._ELEMENTS_PER_COMMAND)
            command = {"list": "RPUSH", "hash": "HSET", "zset": "ZADD", "set": "SADD"}[self._kind]
            words = [word for index in range(first, last) for word in self._element(index, 0)]
            yield Request("register", self.key, "write", (last,), [(command, self.key, *words)], _parse_ok)

    def _element(self, index: int, version: int) -> Words:
        padded = f"{index}:{version}".ljust(self._ELEMENT_BYTES, ".")
        elements: dict[str, Words] = {"list": [padded], "hash": [index, padded], "zset": [version, index]}
        return elements.get(self._kind, [f"m{index}"])

    def generate(self, rng: random.Random) -> Request:
        if rng.random() < 0.3:
            return self.read()
        index = rng.randrange(self._size)
        element = self._element(index, rng.randrange(1000))
        writes: dict[str, list[Words]] = {
            "list": [("LMOVE", self.key, self.key, "LEFT", "RIGHT")],
            "hash": [("HSET", self.key, *element)],
            "zset": [("ZADD", self.key, *element)],
            "set": [("SREM", self.key, *element), ("SADD", self.key, *element)],
        }
        return Request("", self.key, "update", (index,), writes[self._kind], lambda reply: None)

    def read(self) -> Request:
        """Return a request for the size, which is None for a missing key."""
        command = {"list": "LLEN", "hash": "HLEN", "zset": "ZCARD", "set": "SCARD"}[self._kind]
        return Request(
            "register", self.key, READ, (), [(command, self.key)], lambda reply: _parse_integer(reply) or None
        )

    def observe(self, operation: Operation) -> None:
        pass

    def final_reads(self) -> list[Request]:
        return [self.read()]


SMALL_KEY_WORKLOADS: dict[str, Callable[[Sequence[str]], Workload]] = {
    "register": Registers,
    "append": Appends,
    "queue": Queues,
    "json": Documents,
    **({"timeseries": Samples} if find_spec("pcodec") else {}),
    "bank": Transfers,
    "stream": StreamGroups,
    "unique": UniqueWrites,
    "random": RandomCommands,
}
WORKLOAD_NAMES = (*SMALL_KEY_WORKLOADS, LargeKey.name)
