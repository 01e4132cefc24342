"""The commands of the Compose file and of the systemd units, on machines of their own."""

import itertools
import json
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.style.test_deploy import DEPLOY, ROOT, image_steps, load_yaml
from tests.support.processes import wait_until

from .machines import NAMESPACE_PROGRAMS, TIMEOUT_S, Machine, Network
from .test_releases import create_checkout
from .writer import TAGS

pytestmark = [pytest.mark.long, pytest.mark.requires("bash", "openssl", *NAMESPACE_PROGRAMS)]

WRITER = str(Path(__file__).with_name("writer.py"))


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    create_checkout(tmp_path)
    with Network(tmp_path) as network:
        yield network


def find_in_guide(pattern: str) -> str:
    return re.findall(pattern, (ROOT / "docs/guides/deployment.md").read_text())[0]


def test_compose_services_form_a_cluster_that_survives_new_addresses(network: Network, tmp_path: Path) -> None:
    subprocess.run(["bash", "-c", find_in_guide(r"deploy/prepare.sh node.*")], cwd=tmp_path, check=True)
    (compose,) = load_yaml(DEPLOY / "compose.yaml")
    entrypoint = json.loads(*image_steps("ENTRYPOINT"))
    probe = json.loads(image_steps("HEALTHCHECK")[0].partition("CMD")[2])
    for is_new in (True, False):
        machines = {name: network.add_machine(name) for name in compose["services"]}
        for name, service in compose["services"].items():
            source, target, _ = service["volumes"][0].split(":")
            machines[name].load_image()
            machines[name].run("mount", "--bind", str(tmp_path / "deploy" / source), target)
            machines[name].start([*service.get("entrypoint", entrypoint), *service["command"]], tmp_path / name)
        if is_new:
            machines["apply"].run(*find_in_guide(r"exec apply (pyredis-cluster .*)").split())
        for name in compose["volumes"]:
            machines[name].run("sh", "-c", 'until "$@"; do sleep 1; done', "wait", *probe)
        network.check_application(machines["node-1"], 6379)
        for machine in machines.values():
            network.remove_machine(machine)


class Unit:
    """The running command of a systemd unit."""

    def __init__(self, host: Machine, unit: str) -> None:
        name, at, instance = unit.partition("@")
        (command,) = re.findall(r"ExecStart=(.*)", (host.root / f"etc/systemd/system/{name}{at}.service").read_text())
        self._directory = host.root / unit
        self._start = partial(host.start, command.replace("%i", instance).split(), self._directory)
        self._process = self._start()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def restart_empty(self) -> None:
        self.kill()
        shutil.rmtree(self._directory)
        self._process = self._start()


def install(host: Machine, checkout: Path) -> dict[str, Unit]:
    """Run install.sh with stand-ins for pip and systemctl, and start the commands of the units that it enables."""
    (host.root / "etc/systemd/system").mkdir(parents=True)
    (host.root / "etc/passwd").write_text("pyredis:x:0:0:::\n")
    (host.root / "etc/group").write_text("pyredis:x:0:\n")
    shutil.rmtree(host.root / "opt/pyredis")
    output = host.run("sh", "-c", 'PATH=$0/bin:$PATH "$0/deploy/systemd/install.sh" $1', checkout, host.name)
    return {unit: Unit(host, unit) for unit in output.partition("enable --now")[2].split()}


@pytest.mark.timeout(600)
def test_three_hosts_lose_no_write_when_nodes_are_wiped_and_a_host_is_replaced(
    network: Network, tmp_path: Path
) -> None:
    def wait_for_redundancy(host: Machine) -> None:
        started_s = time.monotonic()
        for port in ("7000", "7001"):
            host.run("sh", "-c", find_in_guide(r"curl .*/readyz").replace("7000", port))

        def is_redundant() -> bool:
            shards = host.read_shards(7000)
            return [len({node["hostname"] for node in shard if node["health"] == "online"}) for shard in shards] == [
                2
            ] * 3

        wait_until(is_redundant, "each shard is on two hosts", TIMEOUT_S)
        repairs_s.append(round(time.monotonic() - started_s, 1))
        wait_for_writes()

    def wait_for_writes() -> None:
        size = acknowledged.stat().st_size
        wait_until(
            lambda: all(tag in acknowledged.read_text()[size:] for tag in TAGS), "all shards take writes", TIMEOUT_S
        )

    subprocess.run(["bash", "-c", find_in_guide(r"deploy/prepare.sh \S+example.*")], cwd=tmp_path, check=True)
    first, _, last = hosts = [network.add_machine(f"{name}.example") for name in "abc"]
    units = {host: install(host, tmp_path) for host in hosts}
    units[last]["pyredis-apply"].kill()  # Two watchers remain, and one of them will be lost with its host.
    first.run(*find_in_guide(r"/opt/pyredis/bin/pyredis-cluster apply .*").split())
    network.check_application(first, 7000)

    (acknowledged := tmp_path / "acknowledged").touch()
    writer = last.start([sys.executable, WRITER, "/etc/pyredis", "b.example:7000", "c.example:7000"], tmp_path)
    wait_for_writes()
    repairs_s: list[float] = []
    for host, port in itertools.product(hosts, (7000, 7001)):
        units[host][f"pyredis-node@{port}"].restart_empty()
        wait_for_redundancy(host)
    network.remove_machine(first)
    install(host := network.add_machine("a.example"), tmp_path)
    wait_for_redundancy(host)

    writer.terminate()
    assert writer.wait(TIMEOUT_S) == 0, (last.root / "log").read_text()[-2000:]
    print(f"{len(acknowledged.read_text().split())} acknowledged writes, and repairs of {repairs_s} seconds")
    assert max(repairs_s) < 30
    network.check_application(host, 7000)
    scrape = "import urllib.request as web; print(web.urlopen('http://b.example:27001/metrics').read())"
    assert "redis_aof_enabled 1" in host.run("python", "-c", scrape)
