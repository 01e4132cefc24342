"""A cache whose writes reach the database later, through streams and a consumer group.

Keys are divided into partitions, each of which is one hash slot. A partition holds the latest unwritten value of each
key, and a stream that tells the workers which keys to write.

Invariant: each unwritten key either has exactly one message in the stream, or is in the set of failed keys. A key is
therefore delivered to one worker at a time, and the stream is no longer than the backlog.

A worker that stalls cannot be told from one that has crashed, so its key is delivered again. Invariant: a key's newest
value stays on the server until all of its deliveries have ended, and is written again after any that ends late.
"""

import json
import random
import zlib
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from .arguments import check_count, check_function, encode_key, to_ms
from .base import OutagePolicy, Script, driven, logger
from .cache import Cache, Serializer
from .effects import Call, Operation, Request
from .errors import BacklogFullError, OverloadedError, UnavailableError

_PARTITION_KEYS = b"stream values versions last-version failed recent deliveries overwritten kept kept-values".split()
_KEPT_KEYS_MAX = 1000
_DELIVERIES_MAX = 100
_UNSENT_OUTCOMES_MAX = 1000

# All workers use one consumer name, so that those that exit leave nothing behind. A message's delivery count
# identifies its current owner. `deliveries` lists those of each key that have not ended. `kept` and `kept_values` have
# the version and the value of such a key once it is written. A key is `overwritten` if its owner's write may be undone.
_PRELUDE = """
local stream, values, versions, last_version, failed, recent, deliveries, overwritten, kept, kept_values, entry_key =
    unpack(KEYS)
local group, consumer = 'writers', 'worker'

local function enqueue(key)
    if redis.call('EXISTS', stream) == 0 then
        redis.call('XGROUP', 'CREATE', stream, group, 0, 'MKSTREAM')
    end
    redis.call('XADD', stream, '*', 'key', key, 'version', redis.call('HGET', versions, key))
end

local function forget(key)
    redis.call('HDEL', values, key)
    redis.call('HDEL', versions, key)
    redis.call('SREM', overwritten, key)
end

local function list_deliveries(key)
    return cjson.decode(redis.call('HGET', deliveries, key) or '[]')
end

local function stop_tracking(key)
    redis.call('HDEL', deliveries, key)
    redis.call('HDEL', kept_values, key)
    redis.call('ZREM', kept, key)
end
"""

_RECENT_KEYS_MAX = 10_000
_ACCEPTED, _FULL, _TOO_LATE = range(3)

# The clock keeps versions rising if the counter is lost, and the counter does if the clock goes back.
_RESERVE_VERSION = Script("""
local time = redis.call('TIME')
local version = math.max(time[1] * 1000000 + time[2], (redis.call('GET', KEYS[1]) or 0) + 1)
redis.call('SET', KEYS[1], version)
return version
""")

# A request that has timed out or was resent can arrive after a newer value. Its version is reserved beforehand, so that
# it is ignored then (the Thomas write rule). `recent` has the versions of the latest keys, even once they are written.
_SET = Script(f"""{_PRELUDE}
local key, entry, ttl_ms, max_backlog, version = unpack(ARGV)
local latest = redis.call('HGET', versions, key) or redis.call('ZSCORE', recent, key)
if latest and tonumber(latest) >= tonumber(version) then
    return {_ACCEPTED}
end
if not latest and redis.call('ZCOUNT', recent, version, '+inf') >= {_RECENT_KEYS_MAX} then
    return {_TOO_LATE}
end
local is_new = redis.call('HEXISTS', values, key) == 0
if is_new and redis.call('HLEN', values) >= tonumber(max_backlog) then
    return {_FULL}
end
-- A failover may have lost the reservation.
redis.call('SET', last_version, math.max(version, redis.call('GET', last_version) or 0))
redis.call('ZADD', recent, version, key)
redis.call('ZREMRANGEBYRANK', recent, 0, -{_RECENT_KEYS_MAX + 1})
redis.call('HSET', versions, key, version)
redis.call('HSET', values, key, entry)
redis.call('SET', entry_key, entry, 'PX', ttl_ms)
if is_new or redis.call('SREM', failed, key) == 1 then
    enqueue(key)
end
return {_ACCEPTED}
""")

# Delivers an overdue message, or else a new one, together with its key's latest value.
_CLAIM = Script(f"""{_PRELUDE}
if redis.call('EXISTS', stream) == 0 then
    return nil
end
local message, attempt
local overdue = redis.call('XPENDING', stream, group, 'IDLE', ARGV[1], '-', '+', 1)[1]
if overdue then
    message, attempt = redis.call('XCLAIM', stream, group, consumer, 0, overdue[1])[1], overdue[4] + 1
else
    local new = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', 1, 'STREAMS', stream, '>')
    if not new then
        return nil
    end
    message, attempt = new[1][2][1], 1
end
local id, key, queued_version = message[1], message[2][2], message[2][4]
local open = list_deliveries(key)
table.insert(open, id .. '/' .. attempt)
if #open > {_DELIVERIES_MAX} then
    table.remove(open, 1)
end
redis.call('HSET', deliveries, key, cjson.encode(open))
redis.call('SREM', overwritten, key)
return {{id, attempt, key, queued_version, redis.call('HGET', versions, key), redis.call('HGET', values, key)}}
""")

# Ends a delivery, whose outcome is 'written', 'raised' or, after the last attempt, 'failed'. It is safe to repeat.
_ACKNOWLEDGE = Script(f"""{_PRELUDE}
local key, id, attempt, version, outcome = unpack(ARGV)

local function keep_written_value()
    redis.call('ZADD', kept, version, key)
    redis.call('HSET', kept_values, key, redis.call('HGET', values, key))
    if redis.call('ZCARD', kept) > {_KEPT_KEYS_MAX} then
        stop_tracking(redis.call('ZRANGE', kept, 0, 0)[1])
    end
end

local function write_newest_again()
    local unwritten = redis.call('HGET', versions, key)
    local newest = tonumber(unwritten or redis.call('ZSCORE', kept, key) or 0)
    if newest <= tonumber(version) then
        return
    end
    redis.call('DEL', entry_key) -- It may have been loaded from the overwritten row.
    if unwritten then
        redis.call('SADD', overwritten, key)
    else
        redis.call('HSET', versions, key, string.format('%.0f', newest))
        redis.call('HSET', values, key, redis.call('HGET', kept_values, key))
        enqueue(key)
    end
end

local open, others = list_deliveries(key), {{}}
for _, delivery in ipairs(open) do
    if delivery ~= id .. '/' .. attempt then
        table.insert(others, delivery)
    end
end
redis.call('HDEL', deliveries, key) -- A script that begins with a deletion also runs above maxmemory.
if #others > 0 then
    redis.call('HSET', deliveries, key, cjson.encode(others))
end

local pending = redis.call('XPENDING', stream, group, id, id, 1)[1]
if not pending or pending[4] ~= tonumber(attempt) then
    if #others < #open then
        write_newest_again()
    end
elseif outcome ~= 'raised' then
    redis.call('XACK', stream, group, id)
    redis.call('XDEL', stream, id)
    if redis.call('HGET', versions, key) ~= version or redis.call('SISMEMBER', overwritten, key) == 1 then
        enqueue(key)
    elseif outcome == 'failed' then
        redis.call('SADD', failed, key)
    else
        if #others > 0 then
            keep_written_value()
        end
        forget(key)
    end
end
if #others == 0 then
    stop_tracking(key)
end
""")

_RESOLVE = Script(f"""{_PRELUDE}
local key, action = unpack(ARGV)
if redis.call('SREM', failed, key) == 0 then
    return 0
elseif action == 'retry' then
    enqueue(key)
else
    forget(key)
    redis.call('DEL', entry_key)
    if not redis.call('ZSCORE', kept, key) then
        stop_tracking(key)
    end
end
return 1
""")

# A script runs on the primary even if the client reads from replicas.
_READ = Script("return redis.call(ARGV[1], KEYS[1])")


class WriteBehindCache[ClientT](Cache[ClientT]):
    """A cache whose `set` queues the value for workers, which call `flush` to write it to the database.

    A key's latest value is written at least once, even if a worker crashes. Values that are replaced before a worker
    takes them are skipped. Reads return an unwritten value whatever `ttl` is, and `invalidate` does not remove it.

    The arguments that are not listed here are those of `Cache`. If the cache fails open, a read during an outage
    bypasses the unwritten values too.

    Args:
        writer: `writer(key, value, version)` stores a value in the database, and must be safe to repeat. `version` is a
            64-bit integer that rises with each `set`. If a call outlasts `redeliver_after`, the key's newest value
            is written again after it.
        partitions: The number of streams, each in one hash slot. With another number than this `name` was first used
            with, all methods raise ValueError. To change it, drain the backlog and use a new `name`.
        max_backlog: The most unwritten keys in each partition, including failed keys.
        redeliver_after: The seconds after which a key whose write has not succeeded is delivered again.
        max_attempts: The number of deliveries after which a key is set aside as failed.
    """

    def __init__(
        self,
        client: ClientT,
        name: str,
        *,
        ttl: float,
        writer: Callable[[str, Any, int], object],
        partitions: int = 16,
        max_backlog: int = 10_000,
        redeliver_after: float = 30.0,
        max_attempts: int = 10,
        jitter: float = 0.1,
        loader: Callable[[str], Any] | None = None,
        serializer: Serializer = json,
        lease: float = 10.0,
        on_outage: OutagePolicy = "closed",
        timeout: float = 1.0,
    ) -> None:
        super().__init__(
            client,
            name,
            ttl=ttl,
            jitter=jitter,
            loader=loader,
            serializer=serializer,
            lease=lease,
            on_outage=on_outage,
            timeout=timeout,
        )
        check_function("writer", writer)
        self._versioned_writer = writer
        self._prefixes = [
            f"write-behind:{{{name}:{partition}}}:".encode()
            for partition in range(check_count("partitions", partitions, 1024))
        ]
        self._are_partitions_checked = False
        self._max_backlog = check_count("max_backlog", max_backlog)
        self._redeliver_after_ms = to_ms("redeliver_after", redeliver_after)
        self._max_attempts = check_count("max_attempts", max_attempts)
        self._unsent_outcomes: deque[tuple[Any, ...]] = deque(maxlen=_UNSENT_OUTCOMES_MAX)

    @driven
    def set(self, key: str, value: Any) -> Operation[bool]:
        """Cache a value, queue it for the workers, and return True.

        Raises:
            BacklogFullError: If the key would exceed its partition's `max_backlog`.
            UnavailableError: If the server is unavailable, even if the cache fails open. The value may have been
                queued, but does not replace that of a later call.
        """
        args = self._encode(value), self._draw_ttl_ms(), self._max_backlog
        version = yield from self._eval(_RESERVE_VERSION, [self._prefix_of(key) + b"last-version"])
        outcome = yield from self._eval_for_key(_SET, key, *args, version)
        if outcome == _TOO_LATE:
            raise OverloadedError(f"Cannot queue {key!r}: {_RECENT_KEYS_MAX:,} later writes have overtaken it")
        if outcome == _FULL:
            raise BacklogFullError(
                f"Cannot queue {key!r}: its partition has {self._max_backlog} unwritten keys. "
                "Check the workers and failed_keys()"
            )
        return True

    @driven
    def flush(self, max_keys: int = 100) -> Operation[int]:
        """Pass queued values to the writer, one at a time, until none is due. Any number of workers may call this.

        The writer's exceptions are logged, and its key is delivered again after `redeliver_after`. A partition that is
        unavailable is logged and skipped.

        Args:
            max_keys: The most keys to take from the queue.

        Returns:
            The number of keys taken, whether or not they could be written. If it is 0, pause before the next call.
        """
        check_count("max_keys", max_keys)
        yield from self._resend_outcomes()
        prefixes = deque(random.sample(self._prefixes, len(self._prefixes)))
        taken = 0
        while prefixes and taken < max_keys:
            prefix = prefixes.popleft()
            keys = _partition_keys(prefix)
            try:
                if delivery := (yield from self._eval(_CLAIM, keys, self._redeliver_after_ms)):
                    taken += 1
                    yield from self._write(delivery)
                    prefixes.append(prefix)
            except UnavailableError as error:
                self._warn(error)
        return taken

    @driven
    def backlog(self) -> Operation[int]:
        """Return the number of unwritten keys, including failed keys.

        Raises:
            UnavailableError: If the server is unavailable.
        """
        count = 0
        for prefix in self._prefixes:
            count += yield from self._eval(_READ, [prefix + b"values"], "HLEN")
        return count

    @driven
    def failed_keys(self) -> Operation[list[str]]:
        """Return the keys that were set aside after `max_attempts`, in sorted order.

        Each keeps its unwritten value until `set`, `retry` or `discard` is called for it.

        Raises:
            UnavailableError: If the server is unavailable.
        """
        keys: list[bytes] = []
        for prefix in self._prefixes:
            keys += yield from self._eval(_READ, [prefix + b"failed"], "SMEMBERS")
        return sorted(key.decode() for key in keys)

    @driven
    def retry(self, key: str) -> Operation[bool]:
        """Queue a failed key again. Return False if it is not a failed key.

        Raises:
            UnavailableError: If the server is unavailable.
        """
        return bool((yield from self._eval_for_key(_RESOLVE, key, "retry")))

    @driven
    def discard(self, key: str) -> Operation[bool]:
        """Drop a failed key's value, so that reads load it from the database. Return False if it is not a failed key.

        Raises:
            UnavailableError: If the server is unavailable.
        """
        return bool((yield from self._eval_for_key(_RESOLVE, key, "discard")))

    def _request(self, request: Request) -> Operation[Any]:
        if not self._are_partitions_checked:
            yield from self._check_partitions()
        return (yield from super()._request(request))

    def _check_partitions(self) -> Operation[None]:
        """Raise ValueError if the name has another number of partitions, whose unwritten values would be missed."""
        key, count = self._prefixes[0] + b"partitions", len(self._prefixes)
        # GET comes first because it also works when the server is out of memory.
        found = (yield Request(("GET", key), key)) or (yield Request(("SET", key, count, "NX", "GET"), key))
        if found and int(found) != count:
            raise ValueError(
                f"Invalid partitions {count}: cache {self._name!r} has {int(found)}. "
                "To change that, drain its backlog and use a new name"
            )
        self._are_partitions_checked = True

    def _prefix_of(self, key: str) -> bytes:
        return self._prefixes[zlib.crc32(encode_key(key)) % len(self._prefixes)]

    def _entry_key(self, key: str) -> bytes:
        # Only the first hash tag counts, so braces in the key do not change the slot.
        return self._prefix_of(key) + b"entry:" + encode_key(key)

    def _lookup_keys(self, key: str) -> list[bytes]:
        return [self._entry_key(key), self._prefix_of(key) + b"values"]

    def _eval_for_key(self, script: Script, key: str, *args: str | bytes | int) -> Operation[Any]:
        keys = [*_partition_keys(self._prefix_of(key)), self._entry_key(key)]
        return self._eval(script, keys, encode_key(key), *args)

    def _write(self, delivery: list[Any]) -> Operation[None]:
        message_id, attempt, raw_key, queued_version, version, entry = delivery
        key = raw_key.decode()
        if attempt > self._max_attempts:
            logger.error("Cache %s: %r was not written in %d attempts", self._name, key, self._max_attempts)
            # Only the version that was queued has had all its attempts. A later one is queued again.
            yield from self._acknowledge(key, message_id, attempt, queued_version, "failed")
            return
        outcome = "written"
        try:
            yield Call(partial(self._versioned_writer, key, self._decode(entry), int(version)))
        except Exception:
            logger.exception("Cache %s: attempt %d to write %r failed", self._name, attempt, key)
            outcome = "raised"
        except BaseException:  # Cancelled, perhaps after it has written
            self._unsent_outcomes.append((key, message_id, attempt, version, "raised"))
            raise
        yield from self._acknowledge(key, message_id, attempt, version, outcome)

    def _acknowledge(self, key: str, *args: Any) -> Operation[None]:
        """Report the end of a delivery. If that fails, the next `flush` tries again."""
        try:
            yield from self._eval_for_key(_ACKNOWLEDGE, key, *args)
        except BaseException:
            self._unsent_outcomes.append((key, *args))
            raise

    def _resend_outcomes(self) -> Operation[None]:
        for _ in range(len(self._unsent_outcomes)):
            with suppress(IndexError, UnavailableError):  # Another thread may have taken the last one.
                yield from self._acknowledge(*self._unsent_outcomes.popleft())


def _partition_keys(prefix: bytes) -> list[bytes]:
    return [prefix + name for name in _PARTITION_KEYS]
