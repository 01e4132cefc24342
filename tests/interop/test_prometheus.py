"""The alert rules, under promtool and in a real Prometheus."""

import json
import re
import subprocess
import urllib.request
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
import yaml
from pyredis_cluster.node.findings.kinds import Kind

from tests.support.processes import Processes, free_port, wait_until
from tests.support.requirements import ROOT

RULES = ROOT / "deploy/prometheus/alerts.yml"


def build_case(kind: Kind, series: dict[str, str], instances: list[str]) -> dict[str, Any]:
    """Return a promtool test for a fault from minute 1 to 15. An alert about the cluster has the instance ""."""
    labels = {"job": "j", "kind": str(kind), "severity": "critical" if kind.severity == "problem" else "warning"}
    alerts = [
        {
            "exp_labels": labels | ({"instance": instance} if instance else {}),
            "exp_annotations": {"summary": kind.summary, "remedy": kind.remedy},
        }
        for instance in instances
    ]
    name = "Pyredis" + kind.name.title().replace("_", "")
    return {
        "interval": "1m",
        "input_series": [{"series": selector, "values": values} for selector, values in series.items()],
        "alert_rule_test": [
            {"alertname": name, "eval_time": time, "exp_alerts": expected}
            for time, expected in (("1m", []), ("15m", alerts), ("16m", []))
        ],
    }


@pytest.mark.requires("promtool")
def test_every_alert_waits_then_fires_with_its_remedy_and_clears(tmp_path: Path) -> None:
    a, b = 'job="j",instance="a"', 'job="j",instance="b"'
    cases = [
        build_case(
            kind,
            {f'redis_findings{{{node},kind="{kind}",severity="{kind.severity}"}}': "0 1+0x14 0" for node in (a, b)},
            ["a", "b"] if kind.scope == "node" else [""],
        )
        for kind in Kind
        if kind.scope != "tools"
    ]
    down = {f"up{{{a}}}": "1 0+0x14 1", f"redis_time_seconds{{{a}}}": "0 stale", 'up{job="unrelated"}': "0+0x16"}
    cases.append(build_case(Kind.NODE_UNREACHABLE, down, ["a"]))
    clocks = {f"redis_time_seconds{{{a}}}": "0 63+60x14 960", f"redis_time_seconds{{{b}}}": "0+60x16"}
    for scrape_s, instances in ((0, [""]), (3, [])):
        durations = {f"scrape_duration_seconds{{{node}}}": f"{scrape_s}+0x16" for node in (a, b)}
        cases.append(build_case(Kind.CLOCK_SKEW, clocks | durations, instances))
    (path := tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": cases}))
    subprocess.run(["promtool", "check", "rules", RULES], check=True)
    subprocess.run(["promtool", "test", "rules", path], check=True)


@pytest.mark.requires("prometheus")
def test_prometheus_fires_and_clears_alerts_for_a_dead_node(processes: Processes, tmp_path: Path) -> None:
    ports = [free_port() for _ in range(3)]
    nodes = [processes.node(cluster_enabled="yes", metrics_port=str(port)) for port in ports]
    (tmp_path / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 0s", RULES.read_text()))
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [
            {"job_name": "pyredis", "static_configs": [{"targets": [f"127.0.0.1:{at}" for at in ports]}]}
        ],
    }
    (tmp_path / "prometheus.yml").write_text(yaml.dump(config))
    address = f"127.0.0.1:{free_port()}"

    def read_firing() -> set[str] | None:
        try:
            with urllib.request.urlopen(f"http://{address}/api/v1/alerts", timeout=10) as reply:
                alerts = json.load(reply)["data"]["alerts"]
        except HTTPError as error:  # Prometheus is starting.
            error.close()
            return None
        except OSError:
            return None
        return {alert["labels"]["kind"] for alert in alerts if alert["state"] == "firing"}

    def wait_for_alerts(*kinds: str) -> None:
        wait_until(lambda: read_firing() == {*kinds}, f"exactly {kinds} fire", 45)

    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}"]
    with subprocess.Popen(["prometheus", *options], cwd=tmp_path) as prometheus:
        try:
            wait_for_alerts("not_joined", "cluster_down")
            addresses = [f"127.0.0.1:{node.port}" for node in nodes]
            subprocess.run(["pyredis-cluster", "create", *addresses, "--replicas", "2"], check=True)
            wait_for_alerts()
            nodes[-1].kill()
            wait_for_alerts("node_unreachable", "dead_voter", "majority_at_risk")
            nodes[-1].start()
            wait_for_alerts()
        finally:
            prometheus.kill()
