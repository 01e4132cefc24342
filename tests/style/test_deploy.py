"""The files in deploy/ are valid and consistent with each other and with the code."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml
from pyredis_cluster.apply.spec import read_spec
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.native.binding import DISABLED_BY

from tests.support.requirements import require

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
CONFIGS = sorted((DEPLOY / "conf").glob("*.conf"))
UNIT = DEPLOY / "systemd" / "pyredis-node@.service"


def load_yaml(path: Path) -> list[Any]:
    return [*yaml.safe_load_all(path.read_text())]


def loaded(text: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> Config:
    """Load a configuration as the node does, with `dir` replaced by `home`."""
    path = home / "redis.conf"
    path.write_text(re.sub(r"(?m)^dir .*$", f"dir {home}", text))
    monkeypatch.chdir(home)
    config = Config()
    config.load_args([str(path)])
    return config


@pytest.mark.parametrize("path", CONFIGS, ids=lambda path: path.name)
def test_sample_configs_are_accepted_by_the_node(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = loaded(path.read_text(), tmp_path, monkeypatch)
    assert config.cluster_enabled is (path.name != "standalone.conf")
    assert ("failover" in config.shutdown_on_sigterm) is config.cluster_enabled


def test_systemd_signals_only_the_node_and_keeps_its_files_private() -> None:
    assert {"KillMode=mixed", "StateDirectoryMode=0700"} <= {*UNIT.read_text().splitlines()}


def test_each_compose_node_has_its_own_name_and_volume() -> None:
    (compose,) = load_yaml(DEPLOY / "compose.yaml")
    assert compose["services"].keys() == {"apply", *compose["volumes"]}
    for name in compose["volumes"]:
        assert f"{name}:/data" in compose["services"][name]["volumes"]
        assert f"--cluster-announce-hostname={name}" in compose["services"][name]["command"]


def test_one_compose_service_builds_the_shared_image() -> None:
    (compose,) = load_yaml(DEPLOY / "compose.yaml")
    services = compose["services"]
    assert {service["image"] for service in services.values()} == {"pyredis-cluster"}
    (build,) = [service["build"] for service in services.values() if "build" in service]
    assert (DEPLOY / build["context"] / build["dockerfile"]).resolve() == DEPLOY / "Dockerfile"


@pytest.mark.requires("openssl")
def test_prepare_keeps_its_secrets_private_and_renews_only_the_certificate(tmp_path: Path) -> None:
    files = tmp_path / "deployment" / "etc"

    def prepare(*nodes: str) -> set[tuple[str, str]]:
        subprocess.run([DEPLOY / "prepare.sh", "a:7000", "a:7001", *nodes], cwd=tmp_path, check=True)
        return {(path.name, path.read_text()) for path in files.iterdir()}

    for invalid in ("b", "b:", ":7000", "b:x", 'b":7000'):
        with pytest.raises(subprocess.CalledProcessError):
            prepare(invalid)
    assert {name for name, _ in prepare("b:7000") ^ prepare("192.0.2.1:7000")} == {"tls.crt", "tls.key"}
    verify = ["openssl", "verify", "-x509_strict", "-CAfile", "ca.crt", "-verify_ip", "192.0.2.1", "tls.crt"]
    subprocess.run(verify, cwd=files, check=True)
    assert len(read_spec(files / "cluster.toml").nodes) == 3
    assert files.parent.stat().st_mode & 0o077 == 0
    assert all(path.stat().st_mode & 0o004 for path in files.iterdir()), "a container has another user"
    assert "/deployment/" in (ROOT / ".gitignore").read_text().splitlines()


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
@pytest.mark.parametrize("source", sorted(UNIT.parent.glob("*.service")), ids=lambda path: path.name)
def test_the_systemd_unit_verifies(tmp_path: Path, source: Path) -> None:
    analyze = require("systemd-analyze")
    unit = tmp_path / source.name.replace("@", "@7000")
    text = source.read_text().replace("/opt/pyredis/start", f"{DEPLOY}/start")
    unit.write_text(text.replace("/opt/pyredis/bin", str(Path(sys.executable).parent)))
    done = subprocess.run([analyze, "verify", str(unit)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert str(unit) not in done.stderr
