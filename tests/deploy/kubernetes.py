"""A real Kubernetes control plane on loopback, and a stand-in for the scheduler and the kubelets."""

import json
import re
import secrets
import ssl
import subprocess
import threading
import time
from base64 import b64decode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from tests.support.processes import Certificates, free_port, wait_until
from tests.support.requirements import require

from .machines import TIMEOUT_S, Network, replace_file

CORE, APPS = "/api/v1/namespaces/default", "/apis/apps/v1/namespaces/default"
CONTROLLERS = "statefulset,deployment,replicaset,job,garbagecollector,serviceaccount"
HOSTS = 3
PROBE_INTERVAL_S = 4


class ControlPlane:
    """etcd, the API server and the controllers, until `stack` closes. Pods must meet the restricted standard."""

    def __init__(self, stack: ExitStack, directory: Path, certificates: Certificates) -> None:
        self._stack, self._directory = stack, directory
        self._programs = Path(require("kubernetes")).parent
        tls = certificates.directives()
        etcd, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self._url, self._token = f"https://127.0.0.1:{tls['tls_port']}", secrets.token_hex()
        self._tls = ssl.create_default_context(cafile=tls["tls_ca_cert_file"])
        cluster = {"server": self._url, "certificate-authority": tls["tls_ca_cert_file"]}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (directory / "kubeconfig").write_text(json.dumps(config))
        (directory / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")
        self._start("etcd", listen_client_urls=etcd, advertise_client_urls=etcd, listen_peer_urls=peers)
        self._start(
            "kube-apiserver",
            etcd_servers=etcd,
            bind_address="127.0.0.1",
            advertise_address="127.0.0.1",
            endpoint_reconciler_type="none",
            secure_port=tls["tls_port"],
            tls_cert_file=tls["tls_cert_file"],
            tls_private_key_file=tls["tls_key_file"],
            token_auth_file="tokens",
            service_account_issuer=self._url,
            service_account_key_file=tls["tls_cert_file"],
            service_account_signing_key_file=tls["tls_key_file"],
            disable_admission_plugins="StorageObjectInUseProtection,TaintNodesByCondition",
            feature_gates="PodTopologyLabelsAdmission=true",  # The default from 1.35 on.
        )
        wait_until(lambda: self._has("/readyz") and self._has(CORE), "the API server is ready", TIMEOUT_S)
        options = {"controllers": CONTROLLERS, "leader_elect": "false", "secure_port": "0"}
        self._start("kube-controller-manager", kubeconfig="kubeconfig", **options)
        self.call("PATCH", CORE, {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        for number in range(HOSTS):
            self.add_host(f"host-{number}", f"zone-{number}")
        wait_until(lambda: self._has(f"{CORE}/serviceaccounts/default"), "the controllers run", TIMEOUT_S)

    def add_host(self, name: str, zone: str) -> None:
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {"capacity": {"cpu": "64", "memory": "256Gi", "pods": "200"}}
        self.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})

    def start_scheduler(self) -> None:
        """Start the real scheduler, for a test without a `Kubelet`. It cannot place pods that claim a volume."""
        self._start("kube-scheduler", kubeconfig="kubeconfig", leader_elect="false", secure_port="0")

    def _start(self, program: str, **options: str) -> None:
        command = [self._programs / program, *(f"--{key.replace('_', '-')}={value}" for key, value in options.items())]
        with (self._directory / f"{program}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=self._directory, stdout=log, stderr=log)
        self._stack.callback(self._stack.enter_context(process).kill)

    def _has(self, path: str) -> bool:
        with suppress(OSError):
            return bool(self.get(path))
        return False

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Return the reply, or None if the object is missing or has been replaced."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{kind}"}
        request = Request(self._url + path, json.dumps(body).encode() if body else None, headers, method=method)
        try:
            with urlopen(request, context=self._tls, timeout=TIMEOUT_S) as reply:
                return json.load(reply) if "json" in reply.headers["Content-Type"] else reply.read()
        except HTTPError as error:
            with error:
                if error.code not in (404, 409):
                    raise OSError(f"{method} {path}: {error.read()}") from None
            return None

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def read_files(self, kind: str, name: str) -> dict[str, str]:
        """Return the content of a "secret" or a "configMap", if it exists."""
        data = (self.get(f"{CORE}/{kind.lower()}s/{name}") or {}).get("data", {})
        return {key: b64decode(value).decode() if kind == "secret" else value for key, value in data.items()}

    def helm(self, *arguments: str, error: str = "") -> str:
        """Run Helm, which must succeed, or else report `error`."""
        command = [self._programs / "helm", "--kubeconfig=kubeconfig", f"--timeout={TIMEOUT_S}s", *arguments]
        result = subprocess.run(command, cwd=self._directory, capture_output=True, text=True, check=False)
        assert (bool(result.returncode), error in result.stderr) == (bool(error), True), result.stderr
        return result.stdout


class Container:
    """A pod's command and probes, as processes on a machine of their own. It is never restarted."""

    def __init__(self, api: ControlPlane, network: Network, pod: Any) -> None:
        self._api, self._pod = api, pod
        (self._spec,) = pod["spec"]["containers"]
        name = pod["metadata"]["name"]
        self.machine = network.add_machine(f"{name}.{pod['spec'].get('subdomain')}.default.svc.cluster.local")
        self.machine.load_image()
        self.is_ready, self._due_s = "readinessProbe" not in self._spec, 0.0
        directory = self.machine.root
        if claim := self._find_volume("/data"):
            path = f"{CORE}/persistentvolumeclaims/{claim['persistentVolumeClaim']['claimName']}"
            directory = network.directory / api.get(path)["metadata"]["uid"]
        self.project_files()
        variables = {each["name"]: self._resolve(each["valueFrom"]) for each in self._spec.get("env", ())}
        words = [*self._spec["command"], *self._spec["args"]]
        command = [re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], word) for word in words]
        self.process = self.machine.start(command, directory, variables)

    def _find_volume(self, path: str) -> Any:
        names = [mount["name"] for mount in self._spec["volumeMounts"] if mount["mountPath"] == path]
        return next((volume for volume in self._pod["spec"]["volumes"] if volume["name"] in names), None)

    def _resolve(self, source: Any) -> str:
        if reference := source.get("configMapKeyRef"):
            return self._api.read_files("configMap", reference["name"]).get(reference["key"], "")
        fields = {
            "status.podIP": self.machine.ip,
            "spec.nodeName": self._pod["spec"]["nodeName"],
            "metadata.name": self._pod["metadata"]["name"],
            **{f"metadata.labels['{key}']": value for key, value in self._pod["metadata"]["labels"].items()},
        }
        return fields[source["fieldRef"]["fieldPath"]]

    def project_files(self) -> None:
        for source in self._find_volume("/etc/pyredis")["projected"]["sources"]:
            ((kind, reference),) = source.items()
            for name, text in self._api.read_files(kind, reference["name"]).items():
                replace_file(self.machine.root / "etc/pyredis" / name, text)
        self._due_s = time.monotonic() + PROBE_INTERVAL_S

    def passes(self, probe: str) -> bool:
        request = self._spec[probe]["httpGet"]
        (port,) = (each["containerPort"] for each in self._spec["ports"] if each["name"] == request["port"])
        return self.machine.try_run("curl", "-f", f"{self.machine.ip}:{port}{request['path']}").returncode == 0

    def update(self) -> None:
        """Refresh its files. To save time, a ready pod is not probed again."""
        if time.monotonic() >= self._due_s:
            self.is_ready = self.is_ready or self.passes("readinessProbe")
            self.project_files()


class Kubelet:
    """Schedules pods and runs them on a network. Without one, they are ready at once, and jobs end in `job_phase`."""

    def __init__(self, api: ControlPlane, network: Network | None = None) -> None:
        self._api, self._network = api, network
        self._stopping = threading.Event()
        self._terminated: set[Container] = set()
        self.containers: dict[str, Container] = {}
        self.job_phase = "Succeeded"

    @contextmanager
    def running(self) -> Iterator[Kubelet]:
        with ThreadPoolExecutor(1) as pool:
            task = pool.submit(self._run)
            try:
                yield self
            finally:
                self._stopping.set()
                task.result()

    def _run(self) -> None:
        while not self._stopping.wait(0.4):
            for pod in self._api.get(f"{CORE}/pods")["items"]:
                name = pod["metadata"]["name"]
                if "deletionTimestamp" in pod["metadata"]:
                    self._stop(name, pod["metadata"]["uid"])
                elif "nodeName" not in pod["spec"]:
                    index = int(pod["metadata"]["labels"].get("apps.kubernetes.io/pod-index", 0))
                    binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": f"host-{index % HOSTS}"}}
                    self._api.call("POST", f"{CORE}/pods/{name}/binding", binding)
                elif pod["status"]["phase"] in ("Pending", "Running"):
                    self._update(name, pod)

    def _update(self, name: str, pod: Any) -> None:
        is_job = pod["spec"]["restartPolicy"] == "Never"
        phase, is_ready = self.job_phase if is_job else "Running", True
        if self._network:
            if name not in self.containers:
                self.containers[name] = Container(self._api, self._network, pod)
            container = self.containers[name]
            container.update()
            phase = {None: "Running", 0: "Succeeded"}.get(container.process.poll(), "Failed")
            is_ready = container.is_ready
            assert is_job or phase == "Running", (container.machine.root / "log").read_text()
        reported = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
        if (pod["status"]["phase"], reported.get("Ready")) != (phase, str(is_ready)):
            status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(is_ready)}]}
            self._api.call("PATCH", f"{CORE}/pods/{name}/status", {"status": status})

    def _stop(self, name: str, uid: str) -> None:
        if container := self.containers.get(name):
            if container not in self._terminated:
                self._terminated.add(container)
                container.process.terminate()
            if container.process.poll() is None:
                return
            self._network.remove_machine(self.containers.pop(name).machine)
        self._api.call("DELETE", f"{CORE}/pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
