"""The rate limiters agree with models that recompute each decision from the history of allowed hits."""

import time
from collections.abc import Iterator
from fractions import Fraction
from itertools import count
from typing import Any

import pytest
import redis
from hypothesis import example, given, settings
from hypothesis import strategies as st
from pyredis_cluster.recipes import Decision, FixedWindow, RateLimiter, SlidingWindow, TokenBucket

from tests.support.processes import Processes, ServerProcess

from .support import PATIENT_S

TICK_S = 3600
"""The models' unit of time. The real time that a test takes is a small fraction of it."""

History = list[tuple[int, int]]
"""The tick and cost of each allowed hit."""


def fixed_window(history: History, now: int, limit: int, period: int) -> int:
    end = used = 0
    for tick, cost in history:
        if tick >= end:
            end, used = tick + period, 0
        used += cost
    return limit - used if now < end else limit


def sliding_window(history: History, now: int, limit: int, period: int) -> int:
    return limit - sum(cost for tick, cost in history if tick > now - period)


def token_bucket(history: History, now: int, limit: int, period: int) -> int:
    tokens, last = Fraction(limit), 0
    for tick, cost in [*history, (now, 0)]:
        tokens, last = min(limit, tokens + Fraction((tick - last) * limit, period)) - cost, tick
    return int(tokens)


MODELS = {FixedWindow: fixed_window, SlidingWindow: sliding_window, TokenBucket: token_bucket}
"""Each returns the number of hits that are available at tick `now`."""


@pytest.fixture(scope="module", params=["node", pytest.param("redis", marks=pytest.mark.requires("redis-server"))])
def server(request: pytest.FixtureRequest, module_processes: Processes) -> Iterator[redis.Redis]:
    process: ServerProcess = getattr(module_processes, request.param)()
    with redis.Redis(port=process.port, socket_timeout=PATIENT_S) as connected:
        yield connected


@pytest.mark.parametrize("kind", MODELS)
@settings(max_examples=15)
@given(limit=st.integers(1, 6), ticks_per_hit=st.integers(1, 3), data=st.data())
def test_decisions_match_the_model(
    server: redis.Redis, kind: type[RateLimiter[Any]], limit: int, ticks_per_hit: int, data: st.DataObject
) -> None:
    server.flushall()
    period = limit * ticks_per_hit
    limiter = kind(server, limit=limit, period=period * TICK_S, timeout=PATIENT_S)
    history: History = []
    now, started_s = 0, time.monotonic()

    def available(tick: int) -> int:
        return MODELS[kind](history, tick, limit, period)

    pauses = st.integers(0, 1) | st.integers(0, period)
    for pause, cost in data.draw(st.lists(st.tuples(pauses, st.integers(1, limit)), min_size=10, max_size=20)):
        now += pause
        for key in server.keys("*"):  # Redis has no `elapse`.
            server.pexpire(key, server.pttl(key) - pause * TICK_S * 1000)
        wait = next(ticks for ticks in count() if available(now + ticks) >= cost)
        decision = limiter.hit("user:7", cost)
        if wait == 0:
            history.append((now, cost))
        assert (decision.allowed, bool(decision), decision.remaining) == (wait == 0, wait == 0, available(now))
        assert decision.retry_after == pytest.approx(wait * TICK_S, abs=time.monotonic() - started_s + 0.1)
    assert all(0 < server.ttl(key) <= period * TICK_S for key in server.keys("*"))


@pytest.mark.parametrize("kind", MODELS)
def test_a_clock_that_goes_back_grants_no_hits(client: redis.Redis, kind: type[RateLimiter[Any]]) -> None:
    limiter = kind(client, limit=3, period=TICK_S, timeout=PATIENT_S)
    limiter.hit("user:7")
    client.expire(client.keys()[0], 10 * TICK_S)
    assert [limiter.hit("user:7").allowed for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize("kind", MODELS)
@settings(max_examples=15)
@given(limit=st.integers(2, 2**52), period=st.integers(TICK_S, 10**9))
@example(limit=5_000_000, period=30 * 86400)
@example(limit=10**15 + 1, period=10**9)
@example(limit=2**52, period=10**9)
def test_large_quotas_are_exact(server: redis.Redis, kind: type[RateLimiter[Any]], limit: int, period: int) -> None:
    server.flushall()
    limit = min(limit, 100) if kind is SlidingWindow else limit
    limiter = kind(server, limit=limit, period=period, timeout=PATIENT_S)
    for cost, allowed, remaining in [
        (1, True, limit - 1),
        (limit, False, limit - 1),
        (limit - 1, True, 0),
        (1, False, 0),
    ]:
        decision = limiter.hit("user:7", cost)
        assert (decision.allowed, decision.remaining) == (allowed, remaining)
        server.expire(server.keys()[0], 2 * period)  # This stops the limiter's clock.


def test_only_equal_limiters_share_counts(client: redis.Redis) -> None:
    variants: list[dict[str, Any]] = [{}, {"name": "login"}, {"limit": 2}, {"period": 2 * TICK_S}]
    for is_first_pass in (True, False):
        for kind in MODELS:
            for variant in variants:
                options = {"limit": 1, "period": TICK_S, "timeout": PATIENT_S, **variant}
                for key in ("a", "b"):
                    assert kind(client, **options).hit(key, options["limit"]).allowed is is_first_pass


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"limit": 0}, ValueError, "Invalid limit 0"),
        ({"limit": 10_001}, ValueError, "expected 1 to 10,000"),
        ({"limit": 1.5}, TypeError, "expected an integer"),
        ({"period": float("nan")}, ValueError, "Invalid period nan"),
        ({"period": "60"}, TypeError, "a number of seconds"),
        ({"timeout": 0}, ValueError, "Invalid timeout 0"),
        ({"name": "a:b"}, ValueError, "Invalid name 'a:b'"),
        ({"on_outage": "allow"}, ValueError, "'open' or 'closed'"),
        ({"client": "redis://"}, TypeError, "Invalid client type 'str'"),
    ],
)
def test_bad_options_are_rejected(options: dict[str, Any], error: type[Exception], message: str) -> None:
    with pytest.raises(error, match=message):
        SlidingWindow(**{"client": redis.Redis(), "limit": 1, "period": 1, **options})


def test_a_hit_that_could_never_be_allowed_is_an_error(client: redis.Redis) -> None:
    limiter = TokenBucket(client, limit=5, period=TICK_S, timeout=PATIENT_S)
    with pytest.raises(ValueError, match="Invalid cost 6: expected 1 to 5"):
        limiter.hit("user:7", 6)
    assert limiter.hit("user:7", 5) == Decision(allowed=True, remaining=0, retry_after=0)
