"""Machines on a private network, each with its own IP address, /etc and /opt. They need no privileges."""

import json
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from tests.style.test_deploy import ROOT, image_steps
from tests.support.requirements import VENV_PATH, report_missing

NAMESPACE_PROGRAMS = ("unshare", "nsenter", "mount", "ip", "curl")
TIMEOUT_S = 240

CLIENT = """
import pathlib, sys, redis

host, port, done = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
password = pathlib.Path("/etc/pyredis/app.password").read_text().strip()
tls = {"ssl": True, "ssl_ca_certs": "/etc/pyredis/ca.crt", "ssl_check_hostname": True}
client = redis.RedisCluster(host, port, username="app", password=password, **tls)
assert {client.incr(f"key:{number}") for number in range(100)} == {done + 1}
for options in ({}, tls, tls | {"username": "app", "password": password}):
    try:
        redis.Redis(host, port, retry=None, **options).config_get("masterauth")
    except (redis.ConnectionError, redis.exceptions.NoPermissionError):
        continue
    sys.exit(f"CONFIG GET works with {[*options]}")
"""

READ_SHARDS = """
import json, pathlib, sys, redis

password = pathlib.Path("/etc/pyredis/default.password").read_text().strip()
tls = {"ssl": True, "ssl_ca_certs": "/etc/pyredis/ca.crt"}
client = redis.Redis(*sys.argv[1:], password=password, protocol=3, decode_responses=True, **tls)
print(json.dumps(client.execute_command("CLUSTER", "SHARDS")))
"""


class Namespace(ExitStack):
    """New network and mount namespaces. Closing them kills their processes."""

    def __init__(self, *unshare: str) -> None:
        super().__init__()
        command = [*unshare, "--net", "--mount", "sh", "-c", "echo && exec cat"]
        holder = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        if not holder.stdout.readline():
            self.close()
            report_missing("needs network namespaces: allow unprivileged user namespaces")
        self.pid = holder.pid
        self.prefix = ["nsenter", f"--target={self.pid}", "--user", "--preserve-credentials", "--net", "--mount"]

    def try_run(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self.prefix, *command], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    def run(self, *command: str) -> str:
        result = self.try_run(*command)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


class Network(Namespace):
    """A bridge, with a shared hosts file in place of DNS. No IP address is used twice."""

    def __init__(self, directory: Path) -> None:
        super().__init__("unshare", "--user", "--map-root-user")
        self.directory = directory
        self._numbers, self._rounds = count(1), count()
        self._addresses = {"localhost": "127.0.0.1"}
        self.run("ip", "link", "add", "name", "switch", "up", "type", "bridge")

    def add_machine(self, name: str) -> Machine:
        number = next(self._numbers)
        machine = self.enter_context(Machine(self, name, number))
        self._addresses[name] = machine.ip
        self._publish()
        return machine

    def remove_machine(self, machine: Machine) -> None:
        machine.close()
        del self._addresses[machine.name]
        self._publish()

    def _publish(self) -> None:
        replace_file(self.directory / "hosts", "".join(f"{ip} {name}\n" for name, ip in self._addresses.items()))

    def check_application(self, machine: Machine, port: int) -> None:
        """Assert that an application can write, finds all its earlier writes, and needs TLS and a password."""
        machine.run(sys.executable, "-c", CLIENT, machine.name, str(port), str(next(self._rounds)))


class Machine(Namespace):
    """A host or a container. `root` has its /etc, its /opt and its log."""

    def __init__(self, network: Network, name: str, number: int) -> None:
        super().__init__(*network.prefix, "unshare")
        self.name, self.ip = name, f"192.0.2.{number}"
        self.root = network.directory / f"{number}-{name.partition('.')[0]}"
        for path in ("etc/pyredis", "opt/pyredis/bin"):
            (self.root / path).mkdir(parents=True)
        (self.root / "etc/hosts").symlink_to(network.directory / "hosts")
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")
        for program in Path(VENV_PATH).glob("pyredis-*"):
            (self.root / "opt/pyredis/bin" / program.name).symlink_to(program)
        network.run(*f"ip link add name port{number} up master switch type veth peer eth0 netns {self.pid}".split())
        setup = f"""
            ip address add {self.ip}/24 dev eth0; ip link set eth0 up; ip link set lo up
            case $1 in /opt/*) mkdir -p "$0$1"; mount --bind "$1" "$0$1"; esac  # Python may be installed in /opt.
            mount --rbind "$0/opt" /opt; mount --bind "$0/etc" /etc
        """
        self.run("sh", "-ec", setup, str(self.root), str(Path(sys.base_prefix).resolve()))

    def load_image(self) -> None:
        """Add the files that the Dockerfile copies from deploy/."""
        for *sources, target in (step.split() for step in image_steps("COPY") if step.startswith("deploy/")):
            for source in sources:
                shutil.copy(ROOT / source, self.root / target.lstrip("/"))

    def start(self, command: list[str], directory: Path, environment: Mapping[str, str] = {}) -> subprocess.Popen:
        directory.mkdir(parents=True, exist_ok=True)
        env = ["env", f"--chdir={directory}", *map("=".join, environment.items())]
        with (self.root / "log").open("a") as log:
            process = self.enter_context(subprocess.Popen([*self.prefix, *env, *command], stdout=log, stderr=log))
        self.callback(process.kill)
        return process

    def read_shards(self, port: int) -> list[list[dict]]:
        """Return the nodes of each shard that has slots, as in CLUSTER SHARDS."""
        shards = json.loads(self.run(sys.executable, "-c", READ_SHARDS, self.name, str(port)))
        return [shard["nodes"] for shard in shards if shard["slots"]]


def replace_file(path: Path, text: str) -> None:
    """Replace a file atomically, unless it already has this text."""
    if not path.exists() or path.read_text() != text:
        (new := path.with_name(f".{path.name}")).write_text(text)
        new.replace(path)
