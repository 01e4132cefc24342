"""The chart, under the real Helm, API server and controllers."""

import itertools
import os
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from pyredis_cluster.apply.spec import ClusterSpec, read_spec

from tests.support.processes import Certificates, wait_until
from tests.support.requirements import ROOT

from .kubernetes import APPS, CORE, ControlPlane, Kubelet
from .machines import NAMESPACE_PROGRAMS, TIMEOUT_S, Network
from .test_hosts import find_in_guide

pytestmark = pytest.mark.requires("kubernetes")

CHART = str(ROOT / "deploy/helm")
INSTALL = ("install", "db", CHART, "--set=image=pyredis-cluster:1")
UPGRADE = ("upgrade", "db", CHART, "--reset-then-reuse-values")


@pytest.fixture
def api(tmp_path: Path, certificates: Certificates) -> Iterator[ControlPlane]:
    with ExitStack() as stack:
        yield ControlPlane(stack, tmp_path, certificates)


def wait_for_pods(api: ControlPlane) -> dict[str, str]:
    """Wait until all nodes are up to date and ready, and return their pods' UIDs by name."""

    def find_pods() -> dict[str, str] | None:
        time.sleep(0.3)
        pods = api.get(f"{CORE}/pods?labelSelector=app.kubernetes.io/name=pyredis-node")["items"]
        nodes = api.get(f"{APPS}/statefulsets/db")
        ready = {
            pod["metadata"]["name"]: pod["metadata"]["uid"]
            for pod in pods
            if "deletionTimestamp" not in pod["metadata"]
            and pod["metadata"]["labels"]["controller-revision-hash"] == nodes["status"].get("updateRevision")
            and any((each["type"], each["status"]) == ("Ready", "True") for each in pod["status"].get("conditions", ()))
        }
        is_current = nodes["status"].get("observedGeneration") == nodes["metadata"]["generation"]
        return ready if is_current and len(ready) == len(pods) == nodes["spec"]["replicas"] else None

    return wait_until(find_pods, "all pods are ready", TIMEOUT_S)


@pytest.mark.long
def test_upgrades_keep_the_secrets_and_remove_pods_only_after_the_drain(api: ControlPlane, tmp_path: Path) -> None:
    def read_secrets() -> dict[str, str]:
        return api.read_files("secret", "db-auth") | api.read_files("secret", "db-tls")

    def read_file() -> ClusterSpec:
        for name, text in (read_secrets() | api.read_files("configMap", "db-file")).items():
            (tmp_path / name).write_text(text)
        return read_spec(tmp_path / "cluster.toml")

    with Kubelet(api).running() as kubelet:
        api.helm(*INSTALL, "--set=shard=4", error="'shard' not allowed")
        api.helm(*INSTALL)
        first_pods = wait_for_pods(api)
        api.call("PATCH", f"{CORE}/secrets/db-auth", {"stringData": {"app.password": "rotated"}})
        secrets = read_secrets()

        api.helm(*UPGRADE, '--set-json=settings={"maxmemory":300000000,"appendonly":true}')
        assert wait_for_pods(api) == first_pods, "nothing restarts"
        api.helm(*UPGRADE, "--set=replicas=2")
        pods, spec = wait_for_pods(api), read_file()
        assert {node.host for node in spec.nodes} == {f"{name}.db-nodes.default.svc.cluster.local" for name in pods}
        assert (spec.entries["maxmemory"], spec.entries["appendonly"]) == ("300000000", "yes")

        kubelet.job_phase = "Failed"
        api.helm("rollback", "db", "1", error="db-drain")
        assert (wait_for_pods(api), api.read_files("configMap", "db-size")) == (pods, {"pods": "9"})
        kubelet.job_phase = "Succeeded"
        api.helm("rollback", "db", "1")
        assert (wait_for_pods(api).keys(), read_file().replicas) == (first_pods.keys(), 1)

        api.helm("uninstall", "db")
        api.helm(*INSTALL)
        assert read_secrets() == secrets


def test_only_an_installation_forms_a_cluster(api: ControlPlane, tmp_path: Path) -> None:
    def run_create_job() -> list[str]:
        (container,) = api.get("/apis/batch/v1/namespaces/default/jobs/db-create")["spec"]["template"]["spec"][
            "containers"
        ]
        variables = {"PATH": f"{tmp_path}:{os.defpath}"}
        for variable in container.get("env", ()):
            source = variable["valueFrom"]["configMapKeyRef"]
            variables[variable["name"]] = api.read_files("configMap", source["name"]).get(source["key"], "")
        return subprocess.check_output([*container["command"], *container["args"]], env=variables, text=True).split()

    (tmp_path / "pyredis-cluster").write_text('#!/bin/sh\necho "$@"')
    (tmp_path / "pyredis-cluster").chmod(0o755)
    with Kubelet(api).running():
        api.helm(*INSTALL)
        assert "--create" in run_create_job()
        api.helm(*UPGRADE)
        api.helm("rollback", "db", "1")
        assert "--create" not in run_create_job()
        api.helm("uninstall", "db")
        api.helm(*INSTALL)
        assert "--create" in run_create_job()
    assert "hook: pre-rollback" not in api.helm("template", *INSTALL[1:]), "kubectl would apply that hook at once"


def test_scaling_with_a_fixed_limit_per_host_restarts_no_pod(api: ControlPlane) -> None:
    with Kubelet(api).running():
        api.helm(*INSTALL)
        pods = wait_for_pods(api)
        api.helm(*UPGRADE, "--set=shards=4,maxPodsPerDomain=2")
        assert pods.items() < wait_for_pods(api).items()
        api.helm(*UPGRADE, "--set=shards=1", error="Use at most 1")


def test_scheduler_gives_no_host_or_zone_half_of_the_voters(api: ControlPlane) -> None:
    def place(pods: int, values: str) -> list[str]:
        """Return the host of each pod, or "" for a pending pod."""
        name = f"db{next(numbers)}"
        text = api.helm(
            "template", name, CHART, "-s=templates/nodes.yaml", f"--set=image=a,shards={pods},replicas=0,{values}"
        )
        nodes = next(each for each in yaml.safe_load_all(text) if each["kind"] == "StatefulSet")
        del nodes["spec"]["volumeClaimTemplates"]
        nodes["spec"]["template"]["spec"]["volumes"].append({"name": "data", "emptyDir": {}})
        api.call("POST", f"{APPS}/statefulsets", nodes)

        def find_hosts() -> list[str] | None:
            time.sleep(0.1)
            found = api.get(f"{CORE}/pods?labelSelector=app.kubernetes.io/instance={name}")["items"]
            hosts = [pod["spec"].get("nodeName", "") for pod in found if pod["status"].get("conditions")]
            return hosts if len(hosts) == nodes["spec"]["replicas"] else None

        return wait_until(find_hosts, "the scheduler has seen all pods", TIMEOUT_S)

    def survives(domains: list[str]) -> bool:
        return all(domains) and 2 * max(Counter(domains).values()) < len(domains)

    numbers = itertools.count()
    api.start_scheduler()
    for pods in (2, 4, 6, 8):
        assert survives(place(pods, "failureDomain=host"))
    api.add_host("another-0", "zone-0")
    for pods in (4, 6):
        assert survives([host[-1:] for host in place(pods, "failureDomain=zone")])
    one_host = r"nodeSelector.kubernetes\.io/hostname=host-0"
    assert Counter(place(6, one_host)) == {"host-0": 2, "": 4}
    assert all(place(6, f"{one_host},failureDomain=none"))


@pytest.mark.long
@pytest.mark.timeout(1500)
@pytest.mark.requires(*NAMESPACE_PROGRAMS)
def test_data_and_redundancy_survive_the_life_of_a_release(api: ControlPlane, tmp_path: Path) -> None:
    def check(shards: int, replicas: int) -> None:
        wait_for_pods(api)
        node = kubelet.containers["db-0"]
        network.check_application(node.machine, 6379)
        zones = [{each["availability-zone"] for each in shard} for shard in node.machine.read_shards(6379)]
        assert [*map(len, zones)] == [1 + replicas] * shards
        assert node.passes("readinessProbe")
        assert node.passes("livenessProbe")

    with Network(tmp_path) as network, Kubelet(api, network).running() as kubelet:
        api.helm(*INSTALL, "--set=shards=2,durability=sync", "--wait")
        check(2, 1)
        api.helm(*UPGRADE, "--set=shards=3", "--wait")
        check(3, 1)

        # A drain that fails removes no pod. A rollback drains too.
        api.helm(*UPGRADE, "--set=shards=2,settings.maxmemory=much", error="db-drain")
        check(3, 1)
        api.helm("rollback", "db", "1")
        check(2, 1)

        # New passwords, and then a lost volume.
        passwords = {"default.password": "a\"b\\c$d'#é", "app.password": "rotated"}
        old_password = api.read_files("secret", "db-auth")["default.password"]
        api.call("PATCH", f"{CORE}/secrets/db-auth", {"stringData": passwords})
        watcher = next(each.machine for name, each in [*kubelet.containers.items()] if name.startswith("db-watch"))
        files = watcher.root / "etc/pyredis"
        wait_until(
            lambda: all((files / name).read_text() == passwords[name] for name in passwords),
            "it has the Secret",
            TIMEOUT_S,
        )
        watcher.run(*find_in_guide(r"db-watch -- (.*)").split(), "--yes", f"--password={old_password}")
        api.call("DELETE", f"{CORE}/persistentvolumeclaims/data-db-0")
        api.call("DELETE", f"{CORE}/pods/db-0")
        check(2, 1)

        # Two pods return to volumes from before the new passwords, and all others restart.
        api.helm(*UPGRADE, "--set=replicas=2,failureDomain=zone,image=pyredis-cluster:2")
        check(2, 2)

        # This leaves a spare. Then every pod gets another IP address at once.
        api.helm(*UPGRADE, "--set=shards=1,replicas=1")
        check(1, 1)
        api.call("DELETE", f"{CORE}/pods")
        check(1, 1)
