"""`events` explains a failover."""

import json

import pytest
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import wait_until

from .test_cli import run

pytestmark = pytest.mark.system


def test_events_explain_a_failover() -> None:
    with LocalCluster(3, 1, settings={"cluster-node-timeout": 500}) as cluster:
        primary = cluster.primary_for("a")
        [replica] = cluster.replicas_of(primary)
        primary.freeze()
        wait_until(lambda: replica.call("ROLE")[0] == b"master", "the replica is promoted")
        primary.kill()
        replica.call("SET", "a", 1)
        events = json.loads(run("events", replica.url, "--json").stdout)
        printed = run("events", replica.url)
        old, new = (f"127.0.0.1:{node.port}" for node in (primary, replica))

    [failover] = [event["failover"] for event in events if event["failover"]]
    assert [*failover["stages"]][-5:] == ["failed", "election", "elected", "promoted", "first_write"]
    assert any(len(event["nodes"]) > 1 for event in events if event["text"].startswith("Failover auth granted"))
    assert f"Suspecting node {old} " in printed.stdout
    assert f"Automatic failover: {new} replaced {old}" in printed.stdout
    assert f"the events of {old} are missing" in printed.stderr
