"""The commands of the Compose file and of the systemd units, on machines of their own."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.style.test_deploy import DEPLOY, ROOT, image_steps, load_yaml

from .machines import NAMESPACE_PROGRAMS, Machine, Network
from .test_releases import create_checkout

pytestmark = [pytest.mark.long, pytest.mark.requires("bash", "openssl", *NAMESPACE_PROGRAMS)]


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


def install(host: Machine, checkout: Path) -> None:
    """Run install.sh with stand-ins for pip and systemctl, and start the commands of the units that it enables."""
    (units := host.root / "etc/systemd/system").mkdir(parents=True)
    (host.root / "etc/passwd").write_text("pyredis:x:0:0:::\n")
    (host.root / "etc/group").write_text("pyredis:x:0:\n")
    shutil.rmtree(host.root / "opt/pyredis")
    output = host.run("sh", "-c", 'PATH=$0/bin:$PATH "$0/deploy/systemd/install.sh" $1', checkout, host.name)
    for unit in output.partition("enable --now")[2].split():
        name, at, instance = unit.partition("@")
        (command,) = re.findall(r"ExecStart=(.*)", (units / f"{name}{at}.service").read_text())
        host.start(command.replace("%i", instance).split(), host.root / unit)


def test_three_hosts_form_a_cluster_that_survives_a_replacement(network: Network, tmp_path: Path) -> None:
    subprocess.run(["bash", "-c", find_in_guide(r"deploy/prepare.sh \S+example.*")], cwd=tmp_path, check=True)
    hosts = [network.add_machine(f"{name}.example") for name in "abc"]
    for host in hosts:
        install(host, tmp_path)
    hosts[0].run(*find_in_guide(r"/opt/pyredis/bin/pyredis-cluster apply .*").split())
    network.check_application(hosts[0], 7000)

    network.remove_machine(hosts[0])
    install(host := network.add_machine("a.example"), tmp_path)
    for port in ("7000", "7001"):
        host.run("sh", "-c", find_in_guide(r"curl .*/readyz").replace("7000", port))
    network.check_application(host, 7000)
    assert [len({node["hostname"] for node in shard}) for shard in host.read_shards(7000)] == [2] * 3
    scrape = "import urllib.request as web; print(web.urlopen('http://b.example:27001/metrics').read())"
    assert "redis_aof_enabled 1" in host.run("python", "-c", scrape)
