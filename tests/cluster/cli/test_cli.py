"""The CLI's messages and exit codes, and a real cluster from `create` to `destroy`."""

import json
import os
import re
import socket
import sys
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import Topology, read_topology
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.cli.options import Operator
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.local import processes
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand

from tests.support.processes import free_port, free_ports, wait_until

KEY_COUNT = 2_000
ASYNC = "--durability", "async"


def run(*args: object, command: NodeCommand | None = None, answer: str | None = None) -> Result:
    operator = Operator(node_command=command or NodeCommand())
    return CliRunner().invoke(cli, [str(arg) for arg in args], obj=operator, input=answer)


def succeed(*args: object) -> str:
    result = run(*args, answer="y\n")
    assert result.exit_code == 0, result.output
    return result.stdout


def fail(*args: object) -> str:
    result = run(*args)
    assert isinstance(result.exception, SystemExit), result.output
    return result.output


def create(*options: object, directory: str = ".pyredis-cluster") -> list[int]:
    """Create a local cluster, in async mode unless the options name one, and return its ports."""
    if not {"--durability", "--standalone", "--sentinel"}.intersection(options):
        options = (*ASYNC, *options)
    succeed("create", "--port", 0, "--dir", directory, *options)
    return [node.port for node in LaunchedCluster.load(Path(directory)).nodes]


# Without a cluster


def test_without_a_cluster_the_message_says_how_to_make_one(tmp_path: Path) -> None:
    result = run("status", "--dir", tmp_path)
    assert result.exit_code == 1
    assert f"there is no cluster in {tmp_path}. Run `pyredis-cluster create --dir {tmp_path}`" in result.output


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("create", "nowhere"), "'nowhere' is not an address of the form HOST:PORT"),
        (("create", "127.0.0.1:7000", "--nodes", "3"), "cannot be combined with HOST:PORT"),
        (("create", "--wait", "3"), "--wait requires the HOST:PORT"),
        (("create", "--set", "appendonly"), "'appendonly' is not of the form NAME=VALUE"),
        (("create", "--set", "maxmemry=1gb"), "Did you mean 'maxmemory'?"),
        (("create", "--set", "maxmemory=much"), "--set: cannot set 'maxmemory': argument must be a memory value"),
        (("create", "--set", "search.timeot=1"), "Did you mean 'search.timeout'?"),
        (("create", "--set", "search-timeout=soon"), "--set: cannot set 'search-timeout'"),
        (("create", "--set", "import-mode=yes"), "'import-mode' is not supported"),
        (("create", "--user", "app"), "new nodes have no user 'app'"),
        (("create", "--gateway-port", "7501"), "the nodes use that port themselves"),
        (("create", "127.0.0.1:7000", "--foreground"), "cannot be combined with HOST:PORT"),
        (("status", "--cluster", "http://127.0.0.1:7000"), "expected a URL of the form redis[s]://"),
        (("status", "--cluster", "redis://127.0.0.1:7000?ssl_ca_certs=ca.crt"), "use a rediss:// URL"),
        (("status", "--cluster", "rediss://127.0.0.1:7000?ssl_ca_path=ca"), "ssl_ca_path is not supported"),
        (("create", "--nodes", "0"), "0 is not in the range"),
        (("status", "--watch", "--json", "--cluster", "7000"), "cannot be combined"),
        (("reshard", "--slots", "5"), "Missing option '--to'"),
        (("rebalance", "--max-rate", "0"), "not a positive size"),
        (("reshard", "--to", "7000"), "run this in a terminal"),
        (("config", "set", "--cluster", "1", "save", "60", "1"), "expected pairs"),
        (("config", "set", "--cluster", "1", "PORT", "1"), "each node has its own 'port'"),
        (("config", "set", "--cluster", "1", "masterauth", "a", "primaryauth", "b"), "given twice"),
        (("rebalance", "--weight", "7000"), "not of the form NODE=WEIGHT"),
        (("add-node", "7000", "--port", "7001", "--cluster", "7002"), "--port is for a new local node"),
    ],
)
def test_wrong_usage_is_explained_with_exit_code_2(args: tuple[str, ...], text: str) -> None:
    result = run(*args)
    assert result.exit_code == 2
    assert text in result.output


def test_too_few_nodes_start_nothing(tmp_path: Path) -> None:
    result = run("create", "--nodes", 1, "--replicas", 1, "--dir", tmp_path / "c")
    assert result.exit_code == 1
    assert "each shard needs 2 nodes" in result.output
    assert not (tmp_path / "c").exists()


def test_a_taken_port_starts_nothing(tmp_path: Path) -> None:
    port = free_ports(3)
    with socket.create_server(("127.0.0.1", port + 1)):
        result = run("create", "--nodes", 2, "--replicas", 0, "--port", port, "--dir", tmp_path / "c")
    assert result.exit_code == 1
    assert f"cannot use port {port + 1} on 127.0.0.1" in result.output
    assert not (tmp_path / "c").exists()


@pytest.mark.system
def test_a_node_that_dies_at_start_shows_its_log_and_leaves_nothing(tmp_path: Path) -> None:
    dying = NodeCommand((sys.executable, "-c", "print('*** FATAL CONFIG FILE ERROR ***'); raise SystemExit(1)"))
    directory = tmp_path / "c"
    result = run("create", "--port", free_ports(6), "--dir", directory, command=dying)
    assert result.exit_code == 1
    assert "*** FATAL CONFIG FILE ERROR ***" in result.output
    assert not directory.exists()


@pytest.mark.system
def test_invalid_setting_shows_the_nodes_error(tmp_path: Path) -> None:
    result = run("create", "--port", free_ports(6), "--dir", tmp_path / "c", "--set", "aclfile=no-such.acl")
    assert result.exit_code == 1
    assert "no-such.acl" in result.output
    assert not (tmp_path / "c").exists()


def test_unreachable_nodes_are_named(tmp_path: Path) -> None:
    port = free_port()
    result = run("create", f"127.0.0.1:{port}", "--replicas", 0)
    assert result.exit_code == 1
    assert f"can't connect to 127.0.0.1:{port}" in result.output


def test_help_lists_the_commands_in_lifecycle_order() -> None:
    output = run("--help").output
    positions = [output.index(f"\n  {name} ") for name in ("create", "status", "reshard", "stop", "destroy", "chaos")]
    assert positions == sorted(positions)


@pytest.mark.parametrize("group", ["", "acl", "config", "functions"])
def test_help_has_a_complete_summary_on_one_line_for_each_command(group: str) -> None:
    output = CliRunner().invoke(cli, [*group.split(), "--help"], terminal_width=78).output
    for name in (cli.commands[group] if group else cli).commands:
        assert re.search(rf"^  {name} .*[^.]\.$", output, re.MULTILINE), name


@pytest.mark.parametrize("alias", ["shell", "cli"])
def test_other_names_lead_to_open(alias: str) -> None:
    assert "Open a shell" in succeed(alias, "--help")


# With a shared six-node cluster, which each test leaves healthy


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cli") / "cluster"
    result = run("create", "--port", free_ports(6), "--dir", directory, "--set", "save=", *ASYNC)
    assert result.exit_code == 0, result.output
    assert "Started 6 nodes" in result.output
    assert "all nodes are killed:  all, unless you have saved a snapshot" in result.output
    with client_of(directory) as client:
        pipeline = client.pipeline()
        for number in range(KEY_COUNT):
            pipeline.set(f"key:{number}", number)
        pipeline.execute()
    yield directory
    assert run("destroy", "--yes", "--dir", directory).exit_code == 0


def client_of(directory: Path) -> ClusterClient:
    return ClusterClient(startup_nodes=[(a.host, a.port) for a in LaunchedCluster.load(directory).addresses])


def topology_of(directory: Path) -> Topology:
    return read_topology(LaunchedCluster.load(directory).addresses, Access())


def all_keys_are_there(directory: Path) -> bool:
    with client_of(directory) as client:
        names = [f"key:{number}" for number in range(KEY_COUNT)]
        return bool(client.exists(*names) == KEY_COUNT)


def is_healthy(directory: Path) -> bool:
    return run("check", "--dir", directory).exit_code == 0


def status_of(directory: Path) -> dict[str, Any]:
    status: dict[str, Any] = json.loads(run("status", "--json", "--dir", directory).output)
    return status


def test_every_node_of_a_new_cluster_reports_ok(directory: Path) -> None:
    status = status_of(directory)
    assert (status["state"], status["slots_covered"], len(status["shards"])) == ("ok", 16384, 3)
    assert [shard["ranges"] for shard in status["shards"]] == [[[0, 5460]], [[5461, 10922]], [[10923, 16383]]]
    assert all(len(shard["replicas"]) == 1 for shard in status["shards"])
    assert is_healthy(directory)


def test_the_status_shows_nodes_and_slot_map(directory: Path) -> None:
    port = LaunchedCluster.load(directory).nodes[0].port
    for where in (("--dir", directory), (f"127.0.0.1:{port}",)):
        output = run("status", *where).output
        assert "cluster ok" in output
        assert f"127.0.0.1:{port}" in output
        assert "█" * 60 in output


def test_a_second_create_in_the_same_directory_is_refused_and_harms_nothing(directory: Path) -> None:
    result = run("create", "--port", free_ports(6), "--dir", directory)
    assert result.exit_code == 1
    assert "already holds a cluster" in result.output
    assert is_healthy(directory)


def test_call_asks_the_node_that_has_the_key(directory: Path) -> None:
    for number in range(6):
        assert run("call", "--dir", directory, "get", f"key:{number}").output == f"{number}\n"
    assert run("call", "--dir", directory, "no-such-command").exit_code == 1


@pytest.mark.parametrize("late", ["--cluster 127.0.0.1:1", "--dir=other", "-n 1", "-n1", "--help"])
def test_call_runs_nothing_if_an_option_follows_the_command(directory: Path, late: str) -> None:
    assert "must come before the command" in run("call", "--dir", directory, "del", "key:0", *late.split()).output
    assert run("call", "--dir", directory, "get", "key:0").output == "0\n"


def test_call_runs_a_command_on_the_selected_nodes(directory: Path) -> None:
    assert run("call", "--dir", directory, "--all", "ping").output.count("PONG") == 6
    assert run("call", "--dir", directory, "--primaries", "ping").output.count("PONG") == 3
    refused = run("call", "--dir", directory, "--replicas", "get", "key:1")
    assert refused.exit_code == 1
    assert refused.output.count("(error) MOVED") == 3


def test_acl_apply_changes_every_node_or_none(directory: Path) -> None:
    where = ("--dir", directory)
    lines = "user alice on >secret ~a* +@all\nuser default on nopass ~* &* +@all\n"
    with topology_of(directory) as topology:
        members = [*topology.members.values()]
        result = run("acl", "apply", "-", *where, answer=lines)
        assert (result.exit_code, result.output) == (0, f"users set on {len(members)} of {len(members)} nodes\n")
        result = run("acl", "apply", "-", *where, answer="user bob on\nuser carl on +nope\n")
        assert result.exit_code == 1
        assert "users:2: Error in applying operation '+nope'" in result.output
        assert members[0].connection.call("ACL", "USERS") == [b"alice", b"default"]
        members[0].connection.call("ACL", "DELUSER", "alice")
        result = run("acl", "check", *where)
        assert result.exit_code == 1
        assert f"missing on {members[0].address}" in result.output.replace("\n", " ")
        run("acl", "apply", "-", *where, answer=lines)
        assert run("acl", "check", *where).exit_code == 0


def test_open_runs_piped_commands(directory: Path) -> None:
    result = run("open", "--dir", directory, answer="get key:1\nmget key:1 {key:1}x\n\nexit\nget key:2\n")
    assert (result.output, result.exit_code) == ("1\n1\n\n", 0)
    assert run("open", "--dir", directory, answer="get\nping\n").exit_code == 1


def test_a_cluster_is_found_from_any_folder_by_its_ports(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    nodes = LaunchedCluster.load(directory).nodes
    listed = json.loads(run("list", "--json").output)
    assert [len(each["nodes"]) for each in listed if each["directory"] == str(directory)] == [6]
    assert str(directory) in run("list").output.replace("\n", "")
    assert f"--dir {directory}" in run("status").output.replace("\n", "")
    assert "6 of 6 run" in run("restart", f"127.0.0.1:{nodes[-1].port}").output
    assert "is on another machine" in run("stop", f"192.0.2.1:{nodes[-1].port}").output
    assert "no local cluster has a node 1" in run("stop", "1").output


def test_logs_are_merged_by_time(directory: Path) -> None:
    ports = [node.port for node in LaunchedCluster.load(directory).nodes]
    lines = run("logs", "--dir", directory).output.splitlines()
    assert {int(line.split(" |")[0]) for line in lines} == set(ports)
    stamps = [line.split()[3:7] for line in lines if "|" in line and line.split()[2].split(":")[0].isdecimal()]
    times = [datetime.strptime(" ".join(stamp), "%d %b %Y %H:%M:%S.%f") for stamp in stamps]
    assert times == sorted(times)
    lines = run("logs", ports[0], "--lines", 2, "--dir", directory).output.splitlines()
    assert [line.split(" |")[0] for line in lines] == [str(ports[0])] * 2


def test_reshard_moves_slots_with_their_keys(directory: Path) -> None:
    with topology_of(directory) as topology:
        source, target = topology.primaries[0], topology.primaries[1]
        before = len(topology.owned[target.node_id])
    args = ("reshard", "--from", source.node_id, "--to", target.address.port, "--slots", 300, "--dir", directory)
    assert run(*args, answer="n\n").exit_code == 1
    result = run(*args, "--yes", "--max-rate", "1mb")
    assert result.exit_code == 0, result.output
    assert "300 slots and" in result.output
    with topology_of(directory) as topology:
        assert len(topology.owned[target.node_id]) == before + 300
    assert all_keys_are_there(directory)
    assert is_healthy(directory)
    assert not list(directory.glob("reshard-*.json"))


def test_rebalance_evens_out_and_then_has_nothing_to_do(directory: Path) -> None:
    assert "not a finite number" in run("rebalance", "--threshold", "nan", "--dir", directory).output
    assert run("rebalance", "--threshold", 0, "--yes", "--dir", directory).exit_code == 0
    with topology_of(directory) as topology:
        sizes = [len(slots) for slots in topology.owned.values()]
    assert max(sizes) - min(sizes) <= 1
    assert "nothing to move" in run("rebalance", "--dir", directory).output
    assert all_keys_are_there(directory)


def test_failover_makes_the_replica_the_primary(directory: Path) -> None:
    with topology_of(directory) as topology:
        primary = topology.primaries[0]
        replica = topology.replicas_of(primary.node_id)[0]
    result = run("failover", primary.address.port, "--dir", directory)
    assert result.exit_code == 0, result.output
    assert f"{replica.address} ({replica.node_id[:8]}) is now the primary" in result.output
    wait_until(lambda: is_healthy(directory), "the cluster is whole after the failover")
    assert all_keys_are_there(directory)


def test_a_killed_node_is_found_by_check_and_started_again(directory: Path) -> None:
    port = LaunchedCluster.load(directory).nodes[-1].port
    assert run("kill", port, "--dir", directory).exit_code == 0
    result = run("check", "--dir", directory)
    assert result.exit_code == 1
    assert f"127.0.0.1:{port} is unreachable" in result.output
    assert "is not running" in run("kill", port, "--dir", directory).output
    assert f"node {port} is not running" in run("restart", "--rolling", "--dir", directory).output
    result = run("start", "--dir", directory)
    assert "1 node started, 6 of 6 run" in result.output
    wait_until(lambda: is_healthy(directory), "the cluster is whole after the start")


def test_fix_repairs_open_slots_stray_keys_and_uncovered_slots(directory: Path) -> None:
    with topology_of(directory) as topology:
        giver, taker = topology.primaries[0], topology.primaries[1]
        owned = topology.owned[giver.node_id]
        loaded = next(slot for slot in (key_slot(b"key:%d" % number) for number in range(KEY_COUNT)) if slot in owned)
        # The state that redis-cli leaves if it is killed in the middle of a slot.
        for node in (giver, taker):
            node.connection.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
        taker.connection.call("CLUSTER", "SETSLOT", loaded, "IMPORTING", giver.node_id)
        giver.connection.call("CLUSTER", "SETSLOT", loaded, "MIGRATING", taker.node_id)
        half_open = next(slot for slot in owned if slot != loaded)
        giver.connection.call("CLUSTER", "SETSLOT", half_open, "MIGRATING", taker.node_id)
        uncovered = next(slot for slot in reversed(owned) if slot != loaded)
        for primary in topology.primaries:
            # Nodes that have already learned it by gossip reject the command.
            primary.connection.pipeline([("CLUSTER", "DELSLOTS", uncovered)])
    result = run("check", "--dir", directory)
    assert result.exit_code == 1
    assert f"slot {loaded} has an unfinished migration" in result.output
    result = run("fix", "--yes", "--dir", directory)
    assert result.exit_code == 0, result.output
    assert "3 slots repaired" in result.output
    wait_until(lambda: is_healthy(directory), "the cluster is whole after the fix")
    with topology_of(directory) as topology:
        assert topology.owners[loaded] == taker.node_id
    assert all_keys_are_there(directory)


def test_a_node_is_added_filled_emptied_and_removed(directory: Path) -> None:
    result = run("add-node", "--dir", directory)
    assert result.exit_code == 0, result.output
    port = LaunchedCluster.load(directory).nodes[-1].port
    assert f"127.0.0.1:{port}" in result.output
    assert run("rebalance", "--use-empty-primaries", "--yes", "--dir", directory).exit_code == 0
    refused = run("del-node", port, "--dir", directory)
    assert refused.exit_code == 1
    assert "still owns slots" in refused.output
    assert run("rebalance", "--weight", f"{port}=0", "--yes", "--dir", directory).exit_code == 0
    result = run("del-node", port, "--dir", directory)
    assert result.exit_code == 0, result.output
    assert len(LaunchedCluster.load(directory).nodes) == 6
    assert not (directory / str(port)).exists()
    assert all_keys_are_there(directory)
    wait_until(lambda: is_healthy(directory), "the cluster is whole without the node")


def test_removing_a_remote_node_keeps_the_local_node_with_its_port(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = LaunchedCluster.load(directory).nodes[0].port
    monkeypatch.setattr("pyredis_cluster.admin.topology.Topology.find_id", lambda topology, name: "f" * 40)
    monkeypatch.setattr("pyredis_cluster.cli.commands.nodes.forget_node", lambda *_, **__: Address("remote", port))
    assert run("del-node", f"remote:{port}", "--dir", directory).exit_code == 0
    assert LaunchedCluster.load(directory).node_at(port).alive


def test_a_replica_is_added_to_the_primary_that_is_named(directory: Path) -> None:
    primary = LaunchedCluster.load(directory).nodes[0].port
    with topology_of(directory) as topology:
        member = topology.find(str(primary))
        primary_id = member.node_id if member.is_primary else member.myself.primary_id
    result = run("add-node", "--replica-of", primary_id, "--dir", directory)
    assert result.exit_code == 0, result.output
    port = LaunchedCluster.load(directory).nodes[-1].port
    with topology_of(directory) as topology:
        assert topology.find(str(port)).myself.primary_id == primary_id
    assert run("del-node", port, "--dir", directory).exit_code == 0
    wait_until(lambda: is_healthy(directory), "the cluster is whole without the replica")


def test_stop_ends_all_processes_and_start_brings_the_cluster_back(directory: Path) -> None:
    handles = [node.process for node in LaunchedCluster.load(directory).nodes if node.process is not None]
    assert "0 of 6 run" in run("stop", "--allow-data-loss", "--dir", directory).output  # It saves nothing.
    assert not any(processes.is_alive(handle) for handle in handles)
    assert f"`pyredis-cluster start --dir {directory}` to start it" in run("status", "--dir", directory).output
    result = run("start", "--dir", directory)
    assert result.exit_code == 0, result.output
    assert status_of(directory)["state"] == "ok"


def test_destroy_asks_before_it_removes_anything(directory: Path) -> None:
    assert run("destroy", "--dir", directory, answer="n\n").exit_code == 1
    unanswered = run("destroy", "--dir", directory, answer="")
    assert (unanswered.exit_code, "Use --yes to skip it" in unanswered.output) == (1, True)
    assert is_healthy(directory)


def test_no_process_of_the_cluster_belongs_to_this_session(directory: Path) -> None:
    node = LaunchedCluster.load(directory).nodes[0]
    assert node.process is not None
    assert os.getsid(node.process.pid) == node.process.pid


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (("--runs", "1", "--duration", "1"), "cannot be combined"),
        (("--fault", "freeze", "--calm-minutes", "1"), "cannot be combined"),
        (("--runs", "1", "--calm-minutes", "1"), "cannot be combined"),
    ],
)
def test_chaos_rejects_incompatible_options(directory: Path, options: tuple[str, ...], text: str) -> None:
    result = run("chaos", "--dir", directory, *options)
    assert result.exit_code == 2
    assert text in result.output
