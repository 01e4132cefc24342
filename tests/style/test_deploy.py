"""The files in deploy/ are valid and consistent with each other and with the code."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml
from pyredis_cluster.cli.commands.create import create
from pyredis_cluster.cli.options import Operator
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.native.binding import DISABLED_BY

from tests.support.processes import Certificates, Processes
from tests.support.requirements import require

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
CONFIGS = sorted((DEPLOY / "conf").glob("*.conf"))
UNIT = DEPLOY / "systemd" / "pyredis-node@.service"
KUBERNETES = DEPLOY / "kubernetes" / "pyredis-cluster.yaml"
NODES = 6


def load_yaml(path: Path) -> list[Any]:
    return [*yaml.safe_load_all(path.read_text())]


def by_kind(kind: str) -> Any:
    (found,) = [document for document in load_yaml(KUBERNETES) if document["kind"] == kind]
    return found


def loaded(text: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> Config:
    """Load a configuration as the node does, with `dir` replaced by `home`."""
    path = home / "redis.conf"
    path.write_text(re.sub(r"(?m)^dir .*$", f"dir {home}", text))
    monkeypatch.chdir(home)
    config = Config()
    config.load_file(path)
    return config


@pytest.mark.parametrize("path", CONFIGS, ids=lambda path: path.name)
def test_sample_configs_are_accepted_by_the_node(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = loaded(path.read_text(), tmp_path, monkeypatch)
    assert config.cluster_enabled is (path.name != "standalone.conf")
    assert ("failover" in config.shutdown_on_sigterm) is config.cluster_enabled


def test_the_kubernetes_config_is_accepted_by_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = loaded(by_kind("ConfigMap")["data"]["redis.conf"], tmp_path, monkeypatch)
    assert config.cluster_enabled
    assert "failover" in config.shutdown_on_sigterm
    assert Path(config.cluster_secret_file).name == "cluster-secret"


def test_stateful_set_matches_service_and_create_job() -> None:
    stateful, service = by_kind("StatefulSet"), by_kind("Service")
    pod = stateful["spec"]["template"]
    assert service["spec"]["clusterIP"] == "None"
    assert stateful["spec"]["serviceName"] == service["metadata"]["name"]
    assert service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
    (node,) = pod["spec"]["containers"]
    ports = {(port["containerPort"], port["protocol"]) for port in node["ports"]}
    assert ports == {(port["port"], port["protocol"]) for port in service["spec"]["ports"]}
    assert ports == {(6379, "TCP"), (16379, "TCP"), (16379, "UDP")}
    mounted = {mount["name"] for mount in node["volumeMounts"]}
    claimed = {claim["metadata"]["name"] for claim in stateful["spec"]["volumeClaimTemplates"]}
    assert mounted == {volume["name"] for volume in pod["spec"]["volumes"]} | claimed
    (create,) = by_kind("Job")["spec"]["template"]["spec"]["containers"]
    name = stateful["metadata"]["name"]
    assert stateful["spec"]["replicas"] == NODES
    assert create["command"][-NODES:] == [f"{name}-{number}.{name}:6379" for number in range(NODES)]


def test_kubernetes_image_matches_documented_build_command() -> None:
    built = re.findall(r"docker build .* -t (\S+)", KUBERNETES.read_text())
    assert set(re.findall(r"image: (\S+)", KUBERNETES.read_text())) == set(built)


def test_the_compose_file_creates_a_cluster_of_all_its_nodes() -> None:
    (compose,) = load_yaml(DEPLOY / "compose.yaml")
    services = compose["services"]
    nodes = {name: service for name, service in services.items() if name.startswith("node-")}
    addresses = [f"{node['networks']['cluster']['ipv4_address']}:6379" for node in nodes.values()]
    assert len(nodes) == NODES
    assert services["create"]["command"][-NODES:] == addresses
    assert set(services["create"]["depends_on"]) == set(nodes)
    assert {volume for node in nodes.values() for volume in node["volumes"]} == {
        f"{name}:/data" for name in compose["volumes"]
    }


def test_one_compose_service_builds_the_shared_image() -> None:
    (compose,) = load_yaml(DEPLOY / "compose.yaml")
    services = compose["services"]
    assert {service["image"] for service in services.values()} == {"pyredis-cluster"}
    (build,) = [service["build"] for service in services.values() if "build" in service]
    assert (DEPLOY / build["context"] / build["dockerfile"]).resolve() == DEPLOY / "Dockerfile"


def test_compose_secret_is_readable_by_nodes_and_ignored_by_git() -> None:
    (compose,) = load_yaml(DEPLOY / "compose.yaml")
    for name, service in compose["services"].items():
        if name.startswith("node-"):
            (secret,) = service["secrets"]
            assert secret["mode"] & 0o004, "the node is not root"
            assert f"/run/secrets/{secret['source']}" in service["command"]
    assert "deploy/.env" in (ROOT / ".gitignore").read_text().splitlines()


def image_steps(word: str) -> list[str]:
    """Return the arguments of each Dockerfile instruction of the given kind, such as RUN."""
    lines = (DEPLOY / "Dockerfile").read_text().replace("\\\n", " ").splitlines()
    return [line.removeprefix(f"{word} ") for line in lines if line.startswith(f"{word} ")]


def test_dockerfile_copy_sources_exist_and_are_not_ignored() -> None:
    copies = [step.split()[:-1] for step in image_steps("COPY") if "--from" not in step]
    names = [name for copied in copies for name in copied]
    assert names
    assert not [name for name in names if not (ROOT / name).exists()]
    ignored = (DEPLOY / "Dockerfile.dockerignore").read_text().splitlines()
    assert not {Path(name).parts[0] for name in names} & set(ignored)
    # An extension compiled on the host may target a different Python than the image's.
    assert "**/*.so" in ignored


@pytest.mark.system
def test_the_image_is_built_with_a_compiler_and_fails_without_the_c_extension() -> None:
    runs = image_steps("RUN")
    installs = next(number for number, step in enumerate(runs) if "pip install" in step)
    assert any("apt-get install" in step and " gcc " in step for step in runs[:installs])
    (check,) = [shlex.split(step) for step in runs[installs + 1 :] if " -c " in step]
    assert check[0] == "/opt/pyredis/bin/python"
    without = {**os.environ, DISABLED_BY: "1"}
    done = subprocess.run([sys.executable, *check[1:]], capture_output=True, text=True, env=without, check=False)
    assert (done.returncode, "AssertionError: C extension disabled" in done.stderr) == (1, True)


def test_create_commands_are_accepted_by_the_cli() -> None:
    (job,) = by_kind("Job")["spec"]["template"]["spec"]["containers"]
    (compose,) = load_yaml(DEPLOY / "compose.yaml")
    for words in (job["command"][1:], compose["services"]["create"]["command"]):
        context = create.make_context("create", words[1:], obj=Operator())
        assert words[0] == "create"
        assert len(context.params["addresses"]) == NODES
        assert context.params["replicas"] == 1
    assert any(word.startswith("--wait=") for word in job["command"])


def test_pods_meet_restricted_pod_security_standard() -> None:
    for kind in ("StatefulSet", "Job"):
        pod = by_kind(kind)["spec"]["template"]["spec"]
        assert pod["securityContext"]["runAsNonRoot"]
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in pod["containers"]:
            assert container["securityContext"]["allowPrivilegeEscalation"] is False
            assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}


def test_docs_do_not_install_the_unpublished_pypi_name() -> None:
    pages = [
        ROOT / "README.md",
        *(ROOT / "docs").rglob("*.md"),
        *(path for path in DEPLOY.rglob("*") if path.is_file()),
    ]
    assert not [page.name for page in pages if re.search(r"pip install (-\S+ )*'?pyredis-cluster", page.read_text())]


def test_relative_links_in_docs_resolve() -> None:
    for page in (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")):
        for link in re.findall(r"\]\(([^)#:]+)\)", page.read_text()):
            assert (page.parent / link).exists(), f"{page.name}: {link}"


@pytest.mark.requires("systemd-analyze")
@pytest.mark.parametrize("source", sorted(UNIT.parent.iterdir()), ids=lambda path: path.name)
def test_the_systemd_unit_verifies(tmp_path: Path, source: Path) -> None:
    analyze = require("systemd-analyze")
    unit = tmp_path / source.name.replace("@", "@7000")
    unit.write_text(source.read_text().replace("/opt/pyredis/bin", str(Path(sys.executable).parent)))
    done = subprocess.run([analyze, "verify", str(unit)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert str(unit) not in done.stderr


@pytest.mark.system
def test_health_check_fails_cleanly_when_no_node_listens() -> None:
    closed_port = "1"
    command = [sys.executable, str(DEPLOY / "healthcheck.py"), "alive", closed_port]
    done = subprocess.run(command, capture_output=True, check=False)
    assert done.returncode == 1
    assert b"Traceback" not in done.stderr


def test_health_check_connects_with_tls(processes: Processes, certificates: Certificates) -> None:
    directives = certificates.directives()
    processes.node(**directives)
    command = [sys.executable, str(DEPLOY / "healthcheck.py"), "ready", directives["tls_port"]]
    for options, status in ((certificates.arguments(), 0), (certificates.arguments()[1:], 2), ([], 1)):
        done = subprocess.run([*command, *options], capture_output=True, text=True, check=False)
        assert (done.returncode, "Traceback" in done.stderr) == (status, False), done.stderr
