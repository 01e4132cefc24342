"""The blocking client stays usable and correct wherever a signal handler raises an exception."""

import gc
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import Lock
from types import FrameType
from typing import Any

import pytest
from pyredis_cluster import ClusterClient
from pyredis_cluster import client as client_package
from pyredis_cluster.client.core.locking import call_locked
from pyredis_cluster.recipes import FixedWindow
from pyredis_cluster.testing import LocalNode
from redis.cache import CacheConfig

from tests.support.processes import wait_until

PACKAGE = str(Path(client_package.__file__).parent)

# An interrupted call may leave its socket to the garbage collector.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")


class Interrupt(BaseException):
    pass


def interrupt_at(position: int, call: Callable[[], object], path: str = PACKAGE) -> bool:
    """Raise an exception in the nth call or return in the files under `path`, where Python may run a signal handler.

    Returns False if there were fewer.
    """
    events = count()

    def profile(frame: FrameType, event: str, argument: Any) -> None:
        code = frame.f_code
        is_ours = code.co_filename.startswith(path) and code.co_name != "__del__"
        if is_ours and event in ("call", "c_return") and next(events) == position:
            raise Interrupt

    sys.setprofile(profile)
    try:
        call()
    except Interrupt:
        return True
    finally:
        sys.setprofile(None)
    return False


@pytest.mark.parametrize("cache_config", [None, CacheConfig()], ids=["uncached", "cached"])
def test_interrupted_read_leaves_no_stale_value_and_no_lost_connection(
    redis_node: LocalNode, cache_config: CacheConfig | None
) -> None:
    options: dict[str, Any] = {"protocol": 3, "cache_config": cache_config, "max_connections": 1}
    with ClusterClient.from_url(redis_node.url, **options) as client:
        for position in count():
            client.get("k")
            redis_node.call("SET", "k", position)
            redis_node.call("PING")  # By now the invalidation has been sent.
            if not interrupt_at(position, lambda: client.get("k")):
                break
            gc.collect(1)
            assert client.get("k") == b"%d" % position
        assert position > 20
    gc.collect()


def test_interrupted_subscriber_stays_usable(redis_node: LocalNode) -> None:
    with ClusterClient.from_url(redis_node.url) as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
        subscriber.subscribe("news")
        for position in count():
            if not interrupt_at(position, subscriber.get_message):
                break
            client.publish("news", position)
            assert wait_until(subscriber.get_message, "the message arrives")["data"] == b"%d" % position
        assert position > 5


def test_interrupted_recipe_stays_usable(redis_node: LocalNode) -> None:
    with ClusterClient.from_url(redis_node.url) as client:
        limiter = FixedWindow(client, limit=10**6, period=3600, timeout=10)
        for position in count():
            if not interrupt_at(position, lambda: limiter.hit("k"), path=""):  # also in the standard library
                break
            assert limiter.hit("k")
        assert position > 20
    gc.collect()


def test_real_signals_never_leave_a_lock_held() -> None:
    def interrupt(number: int, frame: FrameType | None) -> None:
        raise Interrupt

    lock = Lock()
    previous = signal.signal(signal.SIGVTALRM, interrupt)  # pytest-timeout uses SIGALRM.
    gc.disable()  # A finalizer would swallow the exception.
    try:
        for _ in range(100):
            with suppress(Interrupt):
                signal.setitimer(signal.ITIMER_VIRTUAL, 0.0001)
                while True:
                    assert call_locked(lock, lock.locked)
            assert not lock.locked()
    finally:
        gc.enable()
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


def test_extra_reply_does_not_answer_the_next_request(redis_node: LocalNode) -> None:
    with ClusterClient.from_url(redis_node.url, protocol=3) as client:
        client.set("k", "v")
        client.execute_command("DEBUG", "PROTOCOL", "attrib")  # hiredis returns the attribute as a reply.
        assert client.get("k") == b"v"
