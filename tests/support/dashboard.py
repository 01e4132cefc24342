"""Run `pyredis-cluster dashboard` as a process, and call its API."""

import http.client
import json
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

import psutil
from pyredis_cluster.testing import LocalCluster

from .processes import wait_until

TIMEOUT_S = 30.0
_MAIN_WITHOUT_TIMEOUTS = """
import runpy
from unittest.mock import patch

for name in (
    "hypercorn.config.Config.keep_alive_timeout",
    "pyredis_cluster.dashboard.app.BODY_TIMEOUT_S",
    "pyredis_cluster.dashboard.monitor.STALE_AFTER_S",
    "pyredis_cluster.dashboard.server.READ_TIMEOUT_S",
    "pyredis_cluster.shell.session.CONNECT_TIMEOUT_MS",
    "pyredis_cluster.node.networking.fairness.WAIT_TIMEOUT_S",
):
    patch(name, 1_000_000).start()
runpy.run_module("pyredis_cluster", run_name="__main__")
"""


@dataclass(frozen=True)
class Api:
    """A dashboard's URL, the token of a session, and the address to connect from."""

    url: str
    token: str
    tls: ssl.SSLContext | None = None
    source: str = "127.0.0.1"

    def request(self, method: str, path: str, body: str = "", **headers: str) -> tuple[int, Any, bytes]:
        """Return the status, headers and body of a response."""
        address = urlsplit(self.url).netloc
        if self.tls is None:
            connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S, source_address=(self.source, 0))
        else:
            connection = http.client.HTTPSConnection(
                address, timeout=TIMEOUT_S, source_address=(self.source, 0), context=self.tls
            )
        defaults = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        with closing(connection):
            connection.request(method, path, body, defaults | headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def post(self, name: str, **body: Any) -> tuple[int, Any]:
        status, _, data = self.request("POST", f"/api/{name}", json.dumps(body))
        return status, json.loads(data)

    def call(self, name: str, **body: Any) -> Any:
        """Return the reply to a request that must succeed."""
        status, reply = self.post(name, **body)
        assert status == 200, reply
        return reply

    def log_in(self, username: str, password: str) -> Api:
        return replace(self, token=self.call("login", username=username, password=password)["token"])

    def nodes(self) -> dict[int, Any]:
        """Return the status of each node by port."""
        shards = self.call("cluster")["status"]["shards"]
        nodes = [node for shard in shards for node in (shard["primary"], *shard["replicas"])]
        return {int(node["address"].rpartition(":")[2]): node for node in nodes}

    def finish_job(self) -> Any:
        """Wait until the current action has ended, and return it."""
        wait_until(lambda: self.call("cluster")["job"]["exit_code"] is not None, "the action ends", TIMEOUT_S)
        return self.call("cluster")["job"]


def directory_of(cluster: LocalCluster) -> Path:
    return Path(psutil.Process(next(node for node in cluster.nodes if node.alive).pid).cwd()).parent


@contextmanager
def serve_dashboard(*options: object, has_timeouts: bool = True) -> Iterator[Api]:
    """Run a dashboard, and require that it logs nothing and exits cleanly."""
    main = ("-m", "pyredis_cluster") if has_timeouts else ("-c", _MAIN_WITHOUT_TIMEOUTS)
    command = [sys.executable, *main, "dashboard", "--port", "0", *map(str, options)]
    with (
        TemporaryDirectory() as directory,
        subprocess.Popen(
            command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process,
    ):
        try:
            line = process.stdout.readline()
            assert line.startswith("The dashboard is at "), line
            url = line.split()[-1]
            yield Api(url, url.partition("#token=")[2])
        finally:
            process.terminate()
            try:
                output = process.communicate(timeout=TIMEOUT_S)[0]
            finally:
                process.kill()
    assert process.returncode == 0 and "Traceback" not in output, output
