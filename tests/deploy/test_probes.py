"""The probes neither restart a working node, nor let a rollout continue too early."""

import json
import shutil
import signal
import subprocess
from contextlib import suppress

import pytest

from tests.cluster.cli.test_cli import succeed
from tests.node.execution.observability.test_metrics import scrape
from tests.style.test_deploy import image_steps
from tests.support.probes import probe
from tests.support.processes import ForkedNode, Processes, ServerProcess, free_port, wait_until

pytestmark = pytest.mark.system


def start(processes: Processes, **options: str) -> ServerProcess:
    return processes.node(metrics_port=str(free_port()), repl_diskless_sync_delay="0", **options)


def port_of(node: ServerProcess) -> int:
    return int(node.arguments[node.arguments.index("--metrics-port") + 1])


def wait_for(node: ServerProcess, answer: str) -> None:
    """Wait for this answer of the readiness probe, and assert that the node counts as alive."""

    def has_answer() -> bool:
        with suppress(ConnectionRefusedError):
            return answer in probe(port_of(node))
        return False

    wait_until(has_answer, answer)
    assert probe(port_of(node), "/livez") == "ok"


def test_probes_need_neither_a_password_nor_a_place_among_the_clients(processes: Processes) -> None:
    with (node := start(processes)).connect() as connection:
        connection.call("CONFIG", "SET", "maxclients", 1, "requirepass", "secret")
        wait_for(node, "ok")


def test_loading_node_is_alive_but_not_ready_and_stops_on_sigterm(processes: Processes) -> None:
    node = start(processes, key_load_delay="60000000")
    node.call("SET", "key", 1)
    node.call("SAVE")
    node.kill()
    node.process = ForkedNode(node.arguments, node.log_path)
    wait_for(node, "loading")
    node.kill(signal.SIGTERM)
    assert "ready to exit" in node.log()


def test_node_in_a_long_script_is_alive_but_not_ready(processes: Processes) -> None:
    with (node := start(processes, busy_reply_threshold="10")).connect() as connection:
        connection.send("EVAL", "while true do end", 0)
        wait_for(node, "busy with a script")
        assert scrape(port_of(node))["redis_up"] == {(): 1}
        node.call("SCRIPT", "KILL")
        wait_for(node, "ok")


@pytest.mark.requires("bash")
def test_health_check_of_the_image_follows_the_readiness_probe(processes: Processes) -> None:
    node = start(processes)
    command = json.loads(image_steps("HEALTHCHECK")[0].partition("CMD")[2].replace("9121", str(port_of(node))))

    def check() -> tuple[int, str]:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
        return done.returncode, done.stdout

    assert check() == (0, "ok\n")
    node.call("REPLICAOF", "127.0.0.1", 1)
    assert check() == (1, "not connected to its primary\n")
    node.kill()
    assert check() == (1, "")


def test_wiped_node_is_ready_only_once_its_old_id_is_gone(processes: Processes) -> None:
    first, _, node = nodes = [start(processes, cluster_enabled="yes") for _ in range(3)]
    succeed("create", *(each.port for each in nodes), "--replicas", 2)
    old_id = node.call("CLUSTER", "MYID")
    node.kill()
    shutil.rmtree(node.directory)
    node.directory.mkdir()
    node.start()
    wait_for(node, "not a member")
    succeed("add-node", node.port, "--replica", "--cluster", first.port)
    wait_for(node, "still counts as a voter")
    first.call("CLUSTER", "FORGET", old_id)
    wait_for(node, "ok")


@pytest.mark.parametrize("durability", ["async", "sync"])
def test_spare_is_ready_only_while_no_shard_needs_it(processes: Processes, durability: str) -> None:
    options = {"cluster_enabled": "yes", "cluster_durability": durability}
    primary, replica, spare = (start(processes, **options) for _ in range(3))
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for node in (replica, spare):
        node.call("CONFIG", "SET", "cluster-spec", '{"replicas": 1}')
        primary.call("CLUSTER", "MEET", "127.0.0.1", node.port)
        wait_for(node, "empty, while a shard lacks a replica")
    replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
    for node in (replica, primary, spare):
        wait_for(node, "ok")
    replica.kill()
    wait_for(spare, "empty, while a shard lacks a replica")


def test_restarted_primary_is_not_ready_while_it_waits_for_its_replica(processes: Processes) -> None:
    nodes = [start(processes, cluster_enabled="yes") for _ in range(4)]
    succeed("create", *(each.port for each in nodes), "--replicas", 1, "--durability", "sync")
    replica = next(node for node in nodes if node.call("ROLE")[0] == b"slave")
    primary = next(node for node in nodes if node.port == replica.call("ROLE")[2])
    wait_for(replica, "ok")
    replica.process.send_signal(signal.SIGSTOP)
    primary.kill()
    replica.kill()
    primary.start()
    wait_until(lambda: b"halted" in primary.call("INFO", "cluster"), "the primary has halted")
    assert probe(port_of(primary)) != "ok"
