"""Rate limiters. Each decision is one script on one key.

The scripts measure time by how far their key's TTL has run down. That is the server's clock, and a test can advance it
with `LocalCluster.elapse`. A denied hit writes nothing.
"""

from dataclasses import dataclass
from typing import ClassVar

from .arguments import check_count, check_name, encode_key, to_ms
from .base import OutagePolicy, Recipe, Script, driven
from .effects import Operation
from .errors import UnavailableError

_LIMIT_MAX = 2**52
"""The sum of two counts must be exact in Lua's floating-point numbers."""

# The windows' scripts return {remaining, retry_after_ms}, where a delay of 0 means that the hit is allowed. Commands
# get their integers from ARGV, because some versions of Redis pass a large Lua number with an exponent.
_PRELUDE = """
local key, limit, period, cost = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local ttl = redis.call('PTTL', key)
-- The time since the TTL was set. After a failover to a node whose clock is behind, the TTL can exceed the period.
local elapsed = math.max(0, period - ttl)
"""

_FIXED_WINDOW = """
if ttl <= 0 then
    redis.call('SET', key, ARGV[3], 'PX', ARGV[2])
    return {limit - cost, 0}
end
local used = tonumber(redis.call('GET', key))
if used + cost > limit then
    return {limit - used, ttl}
end
return {limit - redis.call('INCRBY', key, ARGV[3]), 0}
"""

_SLIDING_WINDOW = """
-- The sorted set has one member per unit of cost, scored by the milliseconds since the key was created.
local newest = redis.call('ZRANGE', key, -1, -1, 'WITHSCORES')[2]
local now = newest and newest + elapsed or 0
local used = redis.call('ZCOUNT', key, now - period + 1, '+inf')
if used + cost > limit then
    local rank = cost - limit - 1
    local last_to_leave = redis.call('ZRANGE', key, rank, rank, 'WITHSCORES')[2]
    return {limit - used, last_to_leave + period - now}
end
for unit = used + 1, used + cost do
    redis.call('ZADD', key, now, string.format('%.0f:%d', now, unit))
end
redis.call('ZREMRANGEBYSCORE', key, '-inf', now - period)
redis.call('PEXPIRE', key, ARGV[2])
return {limit - used - cost, 0}
"""

# The key holds the debt, which is the time until the bucket is full. The debt and the cost are in milliseconds plus a
# fraction of `limit`, because their product with `limit` may not fit a Lua number. Returns the debt and retry_after_ms.
_TOKEN_BUCKET = """
local debt, fraction = string.match(redis.call('GET', key) or '', '(%d+) (%d+)')
debt, fraction = (debt or 0) - elapsed, tonumber(fraction or 0)
if debt < 0 then
    debt, fraction = 0, 0
end
local new_debt, new_fraction = debt + cost, fraction + ARGV[4]
if new_fraction >= limit then
    new_debt, new_fraction = new_debt + 1, new_fraction - limit
end
local excess = new_debt + math.min(new_fraction, 1) - period
if excess > 0 then
    return {debt, fraction, excess}
end
redis.call('SET', key, string.format('%.0f %.0f', new_debt, new_fraction), 'PX', ARGV[2])
return {new_debt, new_fraction, 0}
"""


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of a hit. It is true if the hit is allowed.

    Attributes:
        allowed: Whether the request may proceed.
        remaining: How many more hits of cost 1 would be allowed now.
        retry_after: The seconds until the same hit would be allowed, if no other comes first. 0 if it was allowed.
        degraded: Whether the server did not decide, because it was unavailable or the client was overloaded.
            `remaining` is then 0, and a denial's `retry_after` is the limiter's `timeout`.
    """

    allowed: bool
    remaining: int
    retry_after: float
    degraded: bool = False

    def __bool__(self) -> bool:
        return self.allowed


class RateLimiter[ClientT](Recipe[ClientT]):
    """The base class of `FixedWindow`, `SlidingWindow` and `TokenBucket`.

    Limiters share their counts, in any process, if they have the same class, `name`, `limit` and `period`.

    Args:
        client: A bundled or redis-py client. If it is async, await `hit`.
        limit: The number of hits per period, for each key.
        period: The period in seconds, with a resolution of one millisecond.
        name: Separates limiters that are otherwise the same. Letters, digits, `_`, `.` and `-` are allowed.
        on_outage: If the server is unavailable, `"open"` allows each hit and `"closed"` denies it. If the client is
            overloaded, both deny it.
        timeout: The seconds that a server has to answer before it counts as unavailable.

    Raises:
        TypeError: If an argument has the wrong type.
        ValueError: If an argument is out of range.
    """

    _algorithm: ClassVar[str]
    _script: ClassVar[Script]
    _limit_max: ClassVar[int] = _LIMIT_MAX

    def __init__(
        self,
        client: ClientT,
        *,
        limit: int,
        period: float,
        name: str = "default",
        on_outage: OutagePolicy = "closed",
        timeout: float = 1.0,
    ) -> None:
        if type(self) is RateLimiter:
            raise TypeError("RateLimiter is a base class: use FixedWindow, SlidingWindow or TokenBucket")
        super().__init__(client, on_outage, timeout)
        self._period_ms = to_ms("period", period)
        self._limit = check_count("limit", limit, self._limit_max)
        self._prefix = f"{self._algorithm}:{check_name(name)}:{limit}:{self._period_ms}:".encode()

    @driven
    def hit(self, key: str, cost: int = 1) -> Operation[Decision]:
        """Count a request if the limit allows it. A denied request is not counted.

        Args:
            key: What is limited, such as a user or an address.
            cost: How many hits the request counts as.

        Raises:
            ValueError: If `cost` is not between 1 and the limit.
        """
        check_count("cost", cost, self._limit)
        try:
            remaining, retry_after_ms = yield from self._count(self._prefix + encode_key(key), cost)
        except UnavailableError as error:
            self._warn(error)
            allowed = self._can_fail_open(error)
            return Decision(allowed, 0, 0.0 if allowed else self._timeout_s, degraded=True)
        return Decision(retry_after_ms == 0, remaining, retry_after_ms / 1000)

    def _count(self, key: bytes, cost: int) -> Operation[tuple[int, int]]:
        """Return the remaining hits, and the milliseconds until this one would be allowed."""
        return self._eval(self._script, [key], self._limit, self._period_ms, cost, can_skip=True)


class FixedWindow[ClientT](RateLimiter[ClientT]):
    """Allows `limit` hits in a window that opens with a key's first hit and lasts for `period` seconds.

    Up to twice the limit can pass in a short time, at the end of one window and the start of the next. See
    `RateLimiter` for the arguments.
    """

    _algorithm = "fixed-window"
    _script = Script(_PRELUDE + _FIXED_WINDOW)


class SlidingWindow[ClientT](RateLimiter[ClientT]):
    """Allows at most `limit` hits in any span of `period` seconds.

    It stores a timestamp for each unit of cost, so a hit takes time in proportion to its cost, and `limit` may be at
    most 10,000. See `RateLimiter` for the arguments.
    """

    _algorithm = "sliding-window"
    _script = Script(_PRELUDE + _SLIDING_WINDOW)
    _limit_max = 10_000


class TokenBucket[ClientT](RateLimiter[ClientT]):
    """Allows a burst of `limit` hits, and regains `limit` hits per `period` seconds at an even rate.

    This is the [token bucket](https://en.wikipedia.org/wiki/Token_bucket) algorithm, with a bucket that starts full.
    See `RateLimiter` for the arguments.
    """

    _algorithm = "token-bucket"
    _script = Script(_PRELUDE + _TOKEN_BUCKET)

    def _count(self, key: bytes, cost: int) -> Operation[tuple[int, int]]:
        limit, period_ms = self._limit, self._period_ms
        args = limit, period_ms, *divmod(cost * period_ms, limit)
        debt_ms, fraction, retry_after_ms = yield from self._eval(self._script, [key], *args, can_skip=True)
        return ((period_ms - debt_ms) * limit - fraction) // period_ms, retry_after_ms
