"""Start the servers that a suite needs, as nodes, as clusters behind a gateway or as redis-server."""

import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import redis
from pyredis_cluster.local.certificates import Authority
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster, LocalNode

REDIS_BINARIES = Path(__file__).parents[2] / "build/redis-8/bin"
"""Where `make redis-8` installs Redis."""
_READY_TIMEOUT_S = 20.0
SIDES = ("node", "gateway", "redis")


@dataclass(frozen=True)
class Server:
    """A standalone server on `port` or, if `shards` is set, a cluster on consecutive ports from `port`."""

    port: int
    shards: int = 0
    replicas: int = 1
    settings: Mapping[str, str] = field(default_factory=dict)
    tls_port: int = 0
    monitors: str = ""
    """For a Sentinel, the arguments of `sentinel monitor`."""


def with_tls(server: Server, checkout: Path) -> Server:
    """Write certificates where redis-py's tests expect them, and return a server that uses them."""
    target = checkout / "dockers/standalone/tls"
    target.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        authority = Authority(Path(directory))
        for name in ("redis", "client", "test_user"):
            issued = authority.issue(name, ["localhost"])
            shutil.copy(issued.certificate, target / f"{name}.crt")
            shutil.copy(issued.key, target / f"{name}.key")
        shutil.copy(authority.certificate_path, target / "ca.crt")
    settings = {
        "tls-port": str(server.tls_port),
        "tls-cert-file": str(target / "redis.crt"),
        "tls-key-file": str(target / "redis.key"),
        "tls-ca-cert-file": str(target / "ca.crt"),
        "tls-auth-clients": "optional",
        "tls-auth-clients-user": "CN",
    }
    return replace(server, settings={**server.settings, **settings})


@contextmanager
def running(servers: tuple[Server, ...], side: str) -> Iterator[None]:
    """Run the servers until the context exits. For side "gateway", a cluster's gateway replaces each standalone."""
    with ExitStack() as stack:
        for server in servers:
            if server.monitors or server.tls_port or "replicaof" in server.settings:
                stack.enter_context(_from_config_file(server, side))
            elif side == "redis":
                stack.enter_context(_redis(server))
            elif server.shards:
                size = {"shards": server.shards, "replicas": server.replicas}
                stack.enter_context(LocalCluster(**size, settings=server.settings, port=server.port))
            elif side == "gateway":
                port = server.port - GATEWAY_PORT_OFFSET
                stack.enter_context(LocalCluster(replicas=0, settings=server.settings, port=port))
            else:
                stack.enter_context(LocalNode(settings=server.settings, port=server.port))
        yield


@contextmanager
def _redis(server: Server) -> Iterator[None]:
    count = server.shards * (1 + server.replicas) or 1
    ports = range(server.port, server.port + count)
    with ExitStack() as stack:
        for port in ports:
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="redis-server-"))
            command = [REDIS_BINARIES / "redis-server", "--port", str(port), "--dir", directory, "--save", ""]
            command += ["--enable-debug-command", "yes", "--cluster-enabled", "yes" if server.shards else "no"]
            for name, value in server.settings.items():
                command += [f"--{name}", *value.split()]
            process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
            stack.callback(process.wait)
            stack.callback(process.kill)
        password = server.settings.get("requirepass")
        for port in ports:
            _wait_for(redis.Redis(port=port, password=password))
        if server.shards:
            login = ["-a", password, "--no-auth-warning"] if password else []
            command = [REDIS_BINARIES / "redis-cli", *login, "--cluster", "create"]
            command += [f"127.0.0.1:{port}" for port in ports]
            command += ["--cluster-replicas", str(server.replicas), "--cluster-yes"]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
            time.sleep(2)  # Let every node learn about all the others.
        yield


@contextmanager
def _from_config_file(server: Server, side: str) -> Iterator[None]:
    """Run a Sentinel, or a server with settings that `LocalNode` does not accept."""
    if side == "gateway":
        sys.exit("This suite cannot run through a gateway")
    program = [REDIS_BINARIES / "redis-server"] if side == "redis" else [sys.executable, "-m", "pyredis_cluster.node"]
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="server-"))
        lines = ["bind 127.0.0.1", f"port {server.port}", *map(" ".join, server.settings.items())]
        lines.append(f"sentinel monitor {server.monitors}" if server.monitors else 'save ""')
        (config := Path(directory) / "server.conf").write_text("\n".join(lines) + "\n")
        mode = ["--sentinel"] if server.monitors else []
        process = subprocess.Popen([*program, config, *mode], cwd=directory, stdout=subprocess.DEVNULL)
        stack.callback(process.wait)
        stack.callback(process.kill)
        _wait_for(redis.Redis(port=server.port))
        yield


def _wait_for(client: redis.Redis) -> None:
    deadline = time.monotonic() + _READY_TIMEOUT_S
    with client:
        while time.monotonic() < deadline:
            with suppress(redis.ConnectionError):
                client.ping()
                return
            time.sleep(0.05)
    raise TimeoutError("redis-server doesn't answer")
