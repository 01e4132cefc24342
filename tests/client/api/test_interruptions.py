"""The blocking client stays usable and correct wherever a signal handler raises an exception."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
from pyredis_cluster import ClusterClient
from pyredis_cluster import client as client_package
from pyredis_cluster.testing import LocalNode
from redis.cache import CacheConfig

PACKAGE = str(Path(client_package.__file__).parent)

# An interrupted call may leave its socket to the garbage collector.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")


class Interrupt(BaseException):
    pass


def interrupt_at(position: int, call: Callable[[], object]) -> bool:
    """Raise an exception in the nth call or return inside the client, where Python may run a signal handler.

    Returns False if there were fewer.
    """
    events = count()

    def profile(frame: FrameType, event: str, argument: Any) -> None:
        code = frame.f_code
        is_ours = code.co_filename.startswith(PACKAGE) and code.co_name != "__del__"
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


def test_extra_reply_does_not_answer_the_next_request(redis_node: LocalNode) -> None:
    with ClusterClient.from_url(redis_node.url, protocol=3) as client:
        client.set("k", "v")
        client.execute_command("DEBUG", "PROTOCOL", "attrib")  # hiredis returns the attribute as a reply.
        assert client.get("k") == b"v"
