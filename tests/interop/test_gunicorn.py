"""The workers of gunicorn share one `EmbeddedServer`."""

import http.client
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psutil
import pytest
from pyredis_cluster import EmbeddedServer

from tests.cluster.embedded.test_server import call, is_stopped
from tests.support.processes import wait_until

WORKERS = 3
APP = """
import redis
from pyredis_cluster import EmbeddedServer

store = redis.Redis.from_url(EmbeddedServer("data").url)

def application(environ, start_response):
    store.blpop("nothing", 0.01)  # Lets the other workers accept requests.
    start_response("200 OK", [])
    return [b"%d" % store.incr("visits")]
"""


def visit(port: int) -> int:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/")
        return int(connection.getresponse().read())


@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["import", "preload"])
def test_workers_and_their_replacements_count_each_visit_once(tmp_path: Path, options: list[str]) -> None:
    (tmp_path / "app.py").write_text(APP)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(WORKERS) as pool:
        fd, ports = listener.fileno(), [listener.getsockname()[1]] * 30
        command = [sys.executable, "-m", "gunicorn", f"--workers={WORKERS}", f"--bind=fd://{fd}", *options, "app"]
        with subprocess.Popen(command, cwd=tmp_path, pass_fds=[fd]) as master:
            try:
                counts = [*pool.map(visit, ports)]
                for worker in (workers := psutil.Process(master.pid).children()):
                    worker.kill()
                psutil.wait_procs(workers, timeout=60)
                counts += pool.map(visit, ports)
            finally:
                master.terminate()
    assert sorted(counts) == [*range(1, 61)]
    wait_until(lambda: is_stopped(tmp_path / "data"), "the server exits")
    with EmbeddedServer(tmp_path / "data") as server:
        assert call(server, "GET", "visits") == b"60"
