"""The sweep: what it finds, what it lets pass, and how it repeats a test under pytest."""

import itertools
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import redis
from pyredis_cluster.testing import FaultBlock, LocalNode, SweepFailed, SweepOptions, sweep_faults
from pyredis_cluster.testing.sweep.client_errors import is_fault_error

from .test_plugin import run

QUICK = ["silence", "timing"]
"""Excluding these leaves the faults that make no client wait."""


@pytest.mark.headline
def test_a_counter_without_a_ttl_is_found_and_its_fix_passes(redis_node: LocalNode) -> None:
    def count(faults: FaultBlock, *, is_atomic: bool) -> None:
        with redis.Redis.from_url(redis_node.url) as client:
            with faults:
                client.pipeline(transaction=is_atomic).incr("hits").expire("hits", 60).execute()
            assert client.ttl("hits") != -1

    with pytest.raises(
        SweepFailed, match=r"^Failed when the server became unreachable at command 2 of 2: EXP"
    ) as caught:
        sweep_faults(lambda faults: count(faults, is_atomic=False), redis_node, exclude=QUICK)
    assert caught.value.result.failed == ["unreachable:2", "disconnect:2", "lose-reply:1", "cut-reply:1", "demote:2"]
    result = sweep_faults(lambda faults: count(faults, is_atomic=True), redis_node, exclude=QUICK)
    assert {"disconnect:3", "lose-reply:4", "cut-handshake:1"} <= {*result.tried}
    assert (result.commands, result.missed, result.skipped) == (4, [], [])


def test_a_hang_is_a_finding_and_ends_its_fault(redis_node: LocalNode) -> None:
    def wait_forever(faults: FaultBlock) -> None:
        with redis.Redis.from_url(redis_node.url, socket_timeout=None) as client, faults:
            client.get("a"), client.get("b")

    def check() -> None:
        with pytest.raises(SweepFailed, match="still running after") as caught:
            sweep_faults(wait_forever, redis_node, faults=["silence"], timeout_s=1)
        assert (caught.value.result.failed, caught.value.result.skipped) == (["silence:1"], ["silence:2"])

    check()
    thread = threading.Thread(target=check)
    thread.start()
    thread.join()


def test_an_exception_in_a_thread_is_a_finding(redis_node: LocalNode, redis_client: redis.Redis) -> None:
    def count() -> None:
        assert redis_client.incr("n") == 1

    def spawn(faults: FaultBlock) -> None:
        with faults:
            (thread := threading.Thread(target=count)).start()
            thread.join()

    with pytest.raises(SweepFailed) as caught:
        sweep_faults(spawn, redis_node, faults=["lose-reply", "out-of-memory"])
    assert caught.value.result.failed == ["lose-reply:1"]


def test_a_stray_request_overwrites_a_later_write(redis_node: LocalNode) -> None:
    def overwrite(faults: FaultBlock) -> None:
        with redis.Redis(redis_node.host, redis_node.port, socket_timeout=0.5) as client:
            with faults:
                client.set("a", 1), client.set("a", 2)
            assert client.get("a") == b"2"

    with pytest.raises(SweepFailed, match="only after the block"):
        sweep_faults(overwrite, redis_node, faults=["stray-request:1"])


def test_blocks_and_servers_share_one_numbering(redis_node: LocalNode) -> None:
    lost = []

    def write(faults: FaultBlock) -> None:
        for key, node in [("a", redis_node), ("b", other), ("c", redis_node)]:
            with redis.Redis.from_url(node.url) as client:
                with faults:
                    client.set(key, 1)
                lost.extend([] if client.exists(key) else key)

    with LocalNode() as other:
        sweep_faults(write, redis_node, other, faults=["unreachable"])
    assert lost == ["a", "b", "c"]


def test_a_child_process_gets_faults(redis_node: LocalNode) -> None:
    program = f"import socket; s = socket.create_connection(('127.0.0.1', {redis_node.port})); "
    program += r"s.send(b'INCR n\r\n'); assert s.recv(9)"

    def spawn(faults: FaultBlock) -> None:
        with faults:
            subprocess.run([sys.executable, "-c", program], check=True, capture_output=True)
        assert (faults.error is None) == (faults.fault is None)

    sweep_faults(spawn, redis_node, faults=["lose-reply"], errors=[subprocess.CalledProcessError])
    with pytest.raises(SweepFailed):
        sweep_faults(spawn, redis_node, faults=["lose-reply"])


def test_capped_and_missed_runs_are_reported(redis_node: LocalNode, redis_client: redis.Redis) -> None:
    runs = itertools.count()

    def drift(faults: FaultBlock) -> None:
        with faults:
            for _ in range(0 if next(runs) else 5):
                redis_client.get("a")

    result = sweep_faults(drift, redis_node, faults=["disconnect", "lose-reply"], max_runs=2)
    assert [name.partition(":")[0] for name in result.missed] == ["disconnect", "lose-reply"]
    assert (result.tried, len(result.skipped)) == ([], 8)
    with pytest.raises(AssertionError, match="No command reached"):
        sweep_faults(drift, redis_node)


@pytest.mark.parametrize(
    ("error", "is_suppressed"),
    [
        (redis.ConnectionError(), True),
        (redis.exceptions.NoScriptError(), True),
        (redis.ResponseError("UNBLOCKED force unblock"), True),
        (ExceptionGroup("", [TimeoutError(), redis.WatchError()]), True),
        (ExceptionGroup("", [TimeoutError(), KeyError()]), False),
        (redis.ResponseError("WRONGTYPE Operation against a key"), False),
        (redis.DataError("Invalid input of type: 'NoneType'"), False),
        (redis.exceptions.OutOfMemoryError(), False),
        (redis.AuthenticationError(), False),
        (redis.exceptions.MaxConnectionsError(), False),
        (redis.exceptions.LockError("Cannot release an unlocked lock"), False),
        (AssertionError("ConnectionError"), False),
    ],
)
def test_only_errors_that_a_fault_explains_are_suppressed(error: Exception, is_suppressed: bool) -> None:
    assert is_fault_error(error, "failover", ()) == is_suppressed


@pytest.mark.parametrize(
    "options",
    [{"faults": ["typo"]}, {"faults": [["evict"]]}, {"exclude": ["timing:1"]}, {"faults": "evict"}, {"max_runs": 0}],
)
def test_invalid_options_are_rejected(options: dict[str, object]) -> None:
    with pytest.raises(ValueError):
        SweepOptions(**options)


TESTS = """
import asyncio, trio
import pytest
from pyredis_cluster import TrioClusterClient

pytestmark = pytest.mark.redis_faults("unreachable", "lose-reply")
modules = []

@pytest.fixture(scope="module", autouse=True)
def shared():
    modules.append(1)

@pytest.fixture
def anyio_backend():
    return "asyncio"

def test_limit(redis_client, redis_faults):
    with redis_faults:
        redis_client.incr("hits:ada")
        redis_client.expire("hits:ada", 60)
    assert redis_client.ttl("hits:ada") != -1

@pytest.mark.xfail(strict=True)
@pytest.mark.anyio
async def test_resend(async_redis_client, redis_faults):
    async with redis_faults:
        assert await async_redis_client.incr("n") == 1

@pytest.mark.trio
async def test_trio(redis_node, redis_faults):
    async with TrioClusterClient.from_url(redis_node.url, retry_timeout_ms=100) as client:
        await client.ping()
        with redis_faults:
            assert await client.incr("n") == 1

@pytest.mark.redis_faults("unreachable", timeout_s=1)
@pytest.mark.anyio
async def test_hang(async_redis_client, redis_faults):
    with redis_faults:
        await async_redis_client.get("a")
    await asyncio.sleep(1000 * bool(redis_faults.error))

@pytest.mark.redis_faults("lose-reply", timeout_s=1)
@pytest.mark.trio
async def test_hang_under_trio(redis_client, redis_faults):
    with redis_faults:
        await trio.sleep(1000 * (redis_client.incr("n") - 1))

@pytest.fixture
def checked_later(redis_client):
    yield
    assert redis_client.get("n") != b"2"

def test_teardown(checked_later, redis_client, redis_faults):
    with redis_faults:
        redis_client.incr("n")

def test_no_block(redis_node, redis_faults):
    pass

@pytest.mark.redis_faults("typo")
def test_typo(redis_node, redis_faults):
    pass

class TestFresh:
    def test_fixtures(self, redis_client, redis_faults, tmp_path):
        assert (modules, vars(self), [*tmp_path.iterdir()], redis_client.dbsize()) == ([1], {}, [], 0)
        self.used = (tmp_path / "used").touch()
        with redis_faults:
            redis_client.set("a", 1)
"""


@pytest.mark.long
@pytest.mark.parametrize("arguments", [(), ("-n", "1")], ids=["alone", "xdist"])
def test_pytest_repeats_a_test_and_reports_it_once(tmp_path: Path, arguments: tuple[str, ...]) -> None:
    (tmp_path / "test_limits.py").write_text(TESTS)
    (tmp_path / "test_next.py").write_text("def test_next(redis_node): pass")
    output = run(tmp_path, *arguments).stdout
    replay = "test_limits.py::test_limit --redis-fault unreachable:2"
    for text in (
        "5 failed, 3 passed, 1 xfailed, 1 error in",
        f"Failed when the server became unreachable at command 2 of 2: EXPIRE hits:ada 60\nReplay: pytest {replay}\n",
        "test_trio: Tried 2 faults at 1 command.",
        "test_teardown --redis-fault lose-reply:1",
        "still running after",
        "The test has no fault block",
        "there is no fault 'typo'",
    ):
        assert text in output, output
    if not arguments:
        output = run(tmp_path, *replay.split()).stdout
        assert all(text in output for text in ("Tried 1 fault at", "def test_limit", "last commands:")), output
