"""Real server processes for tests: our nodes and redis-server, on free ports and stopped after each test."""

import os
import signal
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

import psutil
import pytest
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.local import ports as local_ports
from pyredis_cluster.local.certificates import Authority, IssuedCertificate
from pyredis_cluster.local.fork_server import ForkServer
from pyredis_cluster.local.ports import PortClaims, PortTaken, used_ports

from .requirements import require

START_TIMEOUT_S = 90.0
STOP_TIMEOUT_S = 60.0
KILL_AFTER_S = 10.0
POLL_INTERVAL_S = 0.01
FORK_SERVERS = 4
# A port is unclaimed between `free_port` and the start of its node, and while a node of `create` is stopped. Each
# pytest-xdist worker therefore has its own share of the ports for `free_port`, and of those that launchers choose, in
# the test process or in its children. No gateway or bus port is in another share, or is ephemeral.
SHARED_PORTS = range(13_300, 20_000)
CHOSEN_PORTS = range(SHARED_PORTS.stop, 22_760)
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))


def _take_share(ports: range) -> range:
    size = len(ports) // WORKERS
    return ports[WORKER * size :][: max(size - local_ports.GATEWAY_PORT_OFFSET, size // 2)]


FIRST_PORT, *_, LAST_PORT = _take_share(SHARED_PORTS)
FIRST_CHOSEN_PORT, *_, LAST_CHOSEN_PORT = _take_share(CHOSEN_PORTS)
os.environ[local_ports.PORT_RANGE_VARIABLE] = f"{FIRST_CHOSEN_PORT}-{LAST_CHOSEN_PORT}"

_next_port = FIRST_PORT + os.getpid() * 37 % (LAST_PORT - FIRST_PORT)


def free_ports(count: int) -> int:
    """Return the first of `count` consecutive ports that are free and unclaimed, with their bus and gateway ports."""
    global _next_port
    for _ in range(LAST_PORT - FIRST_PORT):
        first = _next_port if _next_port + count <= LAST_PORT else FIRST_PORT
        _next_port = first + count
        ports = range(first, first + count)
        try:
            with PortClaims("127.0.0.1") as claims:  # Another worker's fixture may have claimed one without binding it.
                claims.claim(ports)
            for port in used_ports(ports):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError, PortTaken:
            continue
        return first
    raise RuntimeError("no free port")


def free_port() -> int:
    return free_ports(1)


def _claim_free_port(claims: PortClaims) -> int:
    for _ in range(LAST_PORT - FIRST_PORT):
        with suppress(PortTaken):
            claims.claim([port := free_port()])
            return port
    raise RuntimeError("no free port")


def wait_until(condition: Callable[[], Any], what: str, timeout_s: float = START_TIMEOUT_S) -> Any:
    """Poll a condition and return its first true value, or fail the test after the timeout."""
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        if time.monotonic() > deadline:
            pytest.fail(f"not within {timeout_s} s: {what}")
        time.sleep(POLL_INTERVAL_S)
    return value


def wait_for_cluster_ok(*nodes: Any) -> None:
    """Wait until each server process or embedded node reports `cluster_state:ok`."""
    wait_until(lambda: all(b"cluster_state:ok" in node.call("CLUSTER", "INFO") for node in nodes), "the cluster is ok")


def pass_second() -> int:
    """Return the current second once it has ended."""
    now_s = int(time.time())
    wait_until(lambda: time.time() > now_s + 1.1, "the next second")
    return now_s


class ForkedNode(psutil.Process):
    """A node that was forked, which is ten times as fast as a normal start. Its exit status is not known."""

    _servers: ClassVar[deque[ForkServer]] = deque()
    """They take turns, so that a primary and its replicas have different hash seeds. They exit with this process."""

    def __init__(self, arguments: list[str], log_path: Path) -> None:
        server = ForkServer() if len(self._servers) < FORK_SERVERS else self._servers.popleft()
        self._servers.append(server)
        super().__init__(server.spawn(arguments, log_path).pid)

    def poll(self) -> int | None:
        return None if self.is_running() else -1


def list_arguments(options: dict[str, str]) -> list[str]:
    """Turn directives into a command line. There are no save points by default."""
    arguments = []
    for name, value in ({"save": ""} | options).items():
        words = [value] if not value or os.path.isabs(value) else value.split()
        arguments += ["--" + name.replace("_", "-"), *words]
    return arguments


def as_in_redis(options: dict[str, str]) -> dict[str, str]:
    """Return the directives with which one of our nodes forms an async cluster, unless they name a mode."""
    return {"cluster_durability": "async", **options} if "cluster_enabled" in options else options


class ServerHandle:
    """The queries that real and simulated servers share."""

    host = "127.0.0.1"
    port: int

    def connect(self) -> Connection:
        return Connection(self.host, self.port)

    def call(self, *args: str | bytes | int) -> Any:
        """Run a command. Error replies are raised."""
        with self.connect() as link:
            return link.call(*args, timeout_ms=START_TIMEOUT_S * 1000)

    def info(self, section: str) -> dict[str, str]:
        """Return the fields of an INFO section."""
        lines = self.call("INFO", section).decode().split("\r\n")
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def has_complete_aof(self) -> bool:
        """Return whether no rewrite is running or scheduled."""
        info = self.info("persistence")
        return info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0"


class ServerProcess(ServerHandle):
    """A server process that tests can query, kill and freeze. An empty `command` stands for a `ForkedNode`."""

    def __init__(
        self, command: list[str], directory: Path, options: dict[str, str], first_arguments: Sequence[str] = ()
    ) -> None:
        self.directory = directory
        self.log_path = directory / "log"
        self.process: subprocess.Popen[bytes] | ForkedNode | None = None
        self._command = command
        # A launcher outside this test run may choose any port that is neither bound nor claimed.
        with PortClaims("127.0.0.1") as claims:
            self.port = _claim_free_port(claims)
            self.arguments = [
                *first_arguments,
                "--port",
                str(self.port),
                "--bind",
                "127.0.0.1",
                "--dir",
                str(directory),
                *list_arguments(options),
            ]
            self.start()

    def start(self) -> None:
        """Start or restart the server, with the same port and directory, and wait until it responds."""
        if self._command:
            with open(self.log_path, "ab") as log:
                command = [*self._command, *self.arguments]
                # Linux shares the CPU equally among sessions, and each forked node has its own. In pytest's session,
                # this server would get a fraction of one share.
                self.process = subprocess.Popen(
                    command, stdout=log, stderr=log, cwd=self.directory, start_new_session=True
                )
        else:
            self.process = ForkedNode(self.arguments, self.log_path)
        try:
            wait_until(self.is_responding, f"the server answers on {self.port}")
        except BaseException as error:
            error.add_note(self.log())
            self.stop()
            raise

    def log(self) -> str:
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def is_responding(self) -> bool:
        assert self.process is not None
        if (status := self.process.poll()) is not None:
            pytest.fail(f"exit status {status} at start")
        try:
            with Connection("127.0.0.1", self.port) as link:
                return bool(link.call("PING") == b"PONG")
        except ClientError:
            return False

    def kill(self, number: int = signal.SIGKILL) -> None:
        assert self.process is not None
        self.process.send_signal(number)
        if number in (signal.SIGKILL, signal.SIGTERM):
            self.process.wait(STOP_TIMEOUT_S)

    def stop(self) -> None:
        if self.process is not None and self.process.poll() is None:
            try:
                self.process.send_signal(signal.SIGCONT)
                self.process.terminate()
                self.process.wait(KILL_AFTER_S)
            except psutil.NoSuchProcess:
                pass
            except subprocess.TimeoutExpired, psutil.TimeoutExpired:
                self.process.kill()
                self.process.wait()


def is_primary(node: ServerHandle) -> bool:
    return node.info("replication")["role"] == "master"


def in_sync(primary: ServerHandle, replica: ServerHandle) -> bool:
    """Return whether the replica's offset and digest match the primary's."""
    there, here = primary.info("replication"), replica.info("replication")
    if here.get("master_link_status") != "up" or there["master_repl_offset"] != here["master_repl_offset"]:
        return False
    return bool(primary.call("DEBUG", "DIGEST") == replica.call("DEBUG", "DIGEST"))


class Certificates:
    """A certificate authority with server and client certificates."""

    def __init__(self, directory: Path) -> None:
        self.authority = Authority(directory)
        self.server = self.authority.issue("server", ["127.0.0.1", "localhost"])
        self.client = self.authority.issue("client")

    def directives(self, **others: str) -> dict[str, str]:
        """Return TLS directives for `Processes.node` or `Processes.redis`, including a free `tls_port`."""
        files = {"tls_cert_file": self.server.certificate, "tls_key_file": self.server.key}
        files["tls_ca_cert_file"] = self.authority.certificate_path
        return {"tls_port": str(free_port()), **{name: str(path) for name, path in files.items()}, **others}

    def options(self, shown: IssuedCertificate | None = None) -> dict[str, Any]:
        """Return TLS options for redis-py and our clients. They present the `client` certificate by default."""
        issued = shown or self.client
        return {
            "ssl": True,
            "ssl_ca_certs": str(self.authority.certificate_path),
            "ssl_certfile": str(issued.certificate),
            "ssl_keyfile": str(issued.key),
        }

    def arguments(self) -> list[str]:
        """Return TLS arguments for redis-cli."""
        files = self.authority.certificate_path, self.client.certificate, self.client.key
        named = zip(("--cacert", "--cert", "--key"), map(str, files), strict=True)
        return ["--tls", *(word for pair in named for word in pair)]


class Processes:
    """Starts servers, each in its own directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._started: list[ServerProcess] = []
        self.forks_nodes = True
        """Turn this off if a test sets a node's environment, or checks its exit status or resident memory."""

    def _start(self, name: str, command: list[str], options: dict[str, str]) -> ServerProcess:
        home = self._directory / f"{name}-{len(self._started)}"
        home.mkdir()
        server = ServerProcess(command, home, options)
        self._started.append(server)
        return server

    def node(self, **options: str) -> ServerProcess:
        """Start one of our nodes with the given directives."""
        command = [] if self.forks_nodes else [sys.executable, "-m", "pyredis_cluster.node"]
        return self._start("node", command, as_in_redis(options))

    def redis(self, **options: str) -> ServerProcess:
        """Start the system's redis-server with the given directives."""
        return self._start("redis", [require("redis-server")], options)

    def redis_8(self, **options: str) -> ServerProcess:
        """Start redis-server 8 with the given directives."""
        return self._start("redis", [require("redis-8")], options)

    def valkey_9(self, **options: str) -> ServerProcess:
        """Start valkey-server 9 with the given directives."""
        return self._start("valkey", [require("valkey-9")], options)

    def sentinel(self, text: str, program: str | None = None) -> ServerProcess:
        """Start our Sentinel, or that of "redis-8" or "valkey-9", with the given sentinel.conf."""
        home = self._directory / f"sentinel-{len(self._started)}"
        home.mkdir()
        (path := home / "sentinel.conf").write_text(text)
        self._started.append(ServerProcess([require(program)] if program else [], home, {}, [str(path), "--sentinel"]))
        return self._started[-1]

    def stop(self) -> None:
        for server in self._started:
            server.stop()
