"""redis-py's `Retry`, and the retries of a standalone server's client, in virtual time."""

from typing import Any

import pytest
import redis
from pyredis_cluster.client.api.retry import RedisPyRetry
from pyredis_cluster.client.protocol.errors import (
    ClientError,
    ClusterDownError,
    ClusterUnreachableError,
    ConnectionLostError,
    RequestTimeoutError,
    ResponseError,
    reply_error,
)
from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import ConstantBackoff, ExponentialBackoff, NoBackoff
from redis.retry import Retry

from .test_operations import HIGH, LOW, FakeCluster

DISABLED = reply_error("ERR This instance has cluster support disabled")
REFUSED = ConnectionLostError("refused")
LOST = ConnectionLostError("reset", maybe_applied=True)


def failing(name: bytes, errors: list[ClientError], retry: Any = None, **options: Any) -> FakeCluster:
    """Return a cluster in which a command fails with each of `errors` in turn."""
    cluster = FakeCluster(**options)
    cluster.router.retry = None if retry is None else RedisPyRetry(retry)
    remaining = list(errors)

    def fail(_: Any, command: list[bytes]) -> Any:
        if command[0] != name or not remaining:
            return NotImplemented
        if isinstance(error := remaining.pop(0), ResponseError):
            return error
        raise error

    cluster.rules.append(fail)
    return cluster


@pytest.mark.parametrize("kind", [Retry, AsyncRetry])
@pytest.mark.parametrize("error", [REFUSED, reply_error("CLUSTERDOWN"), reply_error("LOADING")])
def test_retry_sets_the_number_of_attempts_and_their_delays(kind: Any, error: ClientError) -> None:
    cluster = failing(b"SET", [error] * 9, kind(ExponentialBackoff(cap=1, base=0.1), 3))
    with pytest.raises(ClientError):
        cluster.execute("SET", LOW, 1)
    assert len(cluster.sent()) == 4
    assert cluster.sleeps == pytest.approx([200, 400, 800])


@pytest.mark.parametrize("error", [LOST, RequestTimeoutError("silent", maybe_applied=True)])
@pytest.mark.parametrize(("name", "attempts"), [(b"INCR", 1), (b"GET", 2)])
def test_retry_resends_no_lost_write_and_a_lost_read_once(error: ClientError, name: bytes, attempts: int) -> None:
    cluster = failing(name, [error] * 9, Retry(NoBackoff(), 5))
    with pytest.raises(ClientError):
        cluster.execute(name, LOW)
    assert len(cluster.sent()) == attempts


def test_unlimited_retries_end_at_the_retry_timeout() -> None:
    cluster = failing(b"SET", [REFUSED] * 200, Retry(ConstantBackoff(0.01), -1), retry_timeout_ms=1000)
    with pytest.raises(ClusterUnreachableError):
        cluster.execute("SET", LOW, 1)
    assert len(cluster.sent()) == 100


def test_zero_retries_still_follow_a_slot_migration() -> None:
    errors = [reply_error("TRYAGAIN"), reply_error("ASK 1 b:2"), reply_error("CLUSTERDOWN")]
    cluster = failing(b"SET", errors, Retry(NoBackoff(), 0))
    with pytest.raises(ClusterDownError):
        cluster.execute("SET", LOW, 1)
    assert [command[0] for _, command in cluster.sent()].count(b"SET") == 3


def test_only_supported_errors_are_retried() -> None:
    errors = [RequestTimeoutError("no connection"), REFUSED]
    cluster = failing(b"SET", errors, Retry(NoBackoff(), 5, (redis.TimeoutError,)))
    with pytest.raises(ClusterUnreachableError, match="refused"):
        cluster.execute("SET", LOW, 1)


def test_retry_of_errors_that_follow_a_write_is_rejected() -> None:
    with pytest.raises(ValueError, match="ResponseError"):
        RedisPyRetry(Retry(NoBackoff(), 5, (redis.ResponseError,)))


def test_retry_covers_the_first_connection() -> None:
    cluster = failing(b"CLUSTER", [REFUSED] * 2, Retry(ConstantBackoff(0.5), 2))
    assert cluster.execute("SET", LOW, 1) == b"OK"
    assert cluster.sleeps == [500, 500]


@pytest.mark.parametrize("error", ["CLUSTERDOWN", "TRYAGAIN", "READONLY", "MOVED 1 b:2"])
def test_rejection_by_a_single_server_is_final(error: str) -> None:
    cluster = failing(b"DEL", [reply_error(error)])
    cluster.slots = DISABLED
    with pytest.raises(ResponseError, match=error):
        cluster.execute("DEL", LOW, HIGH)
    assert [command for _, command in cluster.sent()] == [[b"DEL", LOW, HIGH]]


def test_single_server_retry_does_not_reorder_keys_of_different_slots() -> None:
    cluster = failing(b"MSET", [reply_error("LOADING")])
    cluster.slots = DISABLED
    rejected, _ = cluster.pipeline(("MSET", LOW, "old", HIGH, "old"), ("SET", HIGH, "new"))
    assert isinstance(rejected, ResponseError)
    assert cluster.data == {HIGH: b"new"}


def test_cluster_client_does_not_move_to_a_standalone_server() -> None:
    cluster = FakeCluster()
    cluster.run(cluster.operations.connect())
    cluster.slots = DISABLED
    cluster.run(cluster.operations.refresh_nodes())
    assert len(cluster.router.slots.primaries()) == 2
