"""A node recovers once descriptors and threads are available again."""

import errno
import socket
from random import Random
from unittest.mock import Mock, patch

import pytest
from pyredis_cluster.node.cluster.heartbeat import BusyHeartbeat, Schedule
from pyredis_cluster.node.networking.resolver import LOOKUPS_MAX
from pyredis_cluster.node.persistence.fsync_thread import Disk
from pyredis_cluster.node.sentinel.core.context import Context
from pyredis_cluster.node.sentinel.scripts import Scripts

from tests.support.node import Node

NO_DESCRIPTOR = OSError(errno.EMFILE, "Too many open files")
NO_THREAD = RuntimeError("can't start new thread")
HOST = "pyredis_cluster.node.host.system.HOST"
START = "threading.Thread.start"


@pytest.mark.parametrize(
    ("call", "error"),
    [(f"{HOST}.socketpair", NO_DESCRIPTOR), (f"{HOST}.getaddrinfo", NO_DESCRIPTOR), (START, NO_THREAD)],
)
def test_lookup_that_cannot_start_is_reported_and_holds_nothing(node: Node, call: str, error: Exception) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        owner = Mock()
        link = node.server.connector.create(owner, ("localhost", listener.getsockname()[1]), tls=False)
        with patch(call, side_effect=error):
            for _ in range(LOOKUPS_MAX):
                link.connect()
        assert owner.on_lost.call_count == LOOKUPS_MAX
        link.connect()
        assert link.wait_for(lambda: link.connected, 60_000)
        link.close()


def test_disk_job_runs_without_a_thread() -> None:
    disk, work = Disk(Mock()), Mock()
    with patch(START, side_effect=NO_THREAD):
        assert disk.begin(work).done
    disk.begin(work)
    disk.close()
    assert work.call_count == 2


def test_heartbeat_starts_once_a_thread_is_available() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        heartbeat = BusyHeartbeat(lambda: b"busy")
        with patch(START, side_effect=NO_THREAD):
            heartbeat.set_schedule(Schedule(((sock, ("127.0.0.1", 1)),), 1000, 5000))
        heartbeat.set_deadline(float("inf"))
        assert heartbeat._thread.is_alive()
        heartbeat.close()


def test_sentinel_keeps_a_script_that_cannot_start_yet() -> None:
    scripts = Scripts(Context(0, Random(0), 1))
    scripts.add(("script",))
    with patch("subprocess.Popen", side_effect=NO_DESCRIPTOR):
        scripts.tick()
    assert [job.attempts for job in scripts.jobs] == [1]
