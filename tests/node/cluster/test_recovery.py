"""Nodes choose the right copy of a shard after faults of their disks and modules."""

import random
import re
import signal
import time
from pathlib import Path

import pytest
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot

from tests.cluster.cli.test_cli import run
from tests.node.modules.conftest import SAMPLE
from tests.support.processes import Processes, ServerHandle, is_primary, wait_until
from tests.support.simulated_processes import SimulatedProcesses, SimulatedServer, in_virtual_time

from .test_cluster_processes import in_sync, info
from .test_sync_replication import KEY, Shard, node_id

pytestmark = pytest.mark.system


def increment_and_wait(shard: Shard) -> None:
    wait_until(lambda: all(map(in_sync, shard.replicas)), "the replicas are in sync")
    with shard.primary.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAIT", len(shard.replicas), 0)])[1] == len(shard.replicas)


def run_tool(node: ServerHandle, *args: str) -> str:
    return " ".join(run(*args, "--cluster", f"{node.host}:{node.port}").output.split())


def is_serving(node: ServerHandle) -> bool:
    return is_primary(node) and info(node)["cluster_state"] == "ok"


def is_unhealthy(node: ServerHandle) -> bool:
    return "unhealthy" in node.info("cluster")["cluster_data_flags"]


@pytest.mark.allow_internal_errors("ZeroDivisionError")
@pytest.mark.parametrize("mode", ["async", "sync"])
def test_replica_that_failed_to_apply_a_command_beats_an_older_snapshot(
    processes: Processes, tmp_path: Path, mode: str
) -> None:
    shard = Shard(processes, cluster_durability=mode, enable_module_command="yes")
    (broken := tmp_path / "broken.py").write_text(Path(SAMPLE).read_text().replace("+= amount", "+= amount // 0"))
    shard.primary.call("MODULE", "LOAD", SAMPLE)
    shard.replica.call("MODULE", "LOAD", str(broken))
    increment_and_wait(shard)
    shard.primary.call("SAVE")
    increment_and_wait(shard)
    shard.primary.call("CONFIG", "SET", "repl-diskless-sync-delay", 1000)
    shard.primary.call("TALLY.ADD-IN-PLACE", "key", 1)
    wait_until(lambda: is_unhealthy(shard.replica), "the command has failed")
    shard.primary.kill()
    primary_id = shard.replica.call("CLUSTER", "SLOTS")[0][2][2].decode()
    wait_until(lambda: shard.replica.info("cluster")["cluster_awaited_nodes"] == primary_id, "the replica waits")
    shard.primary.start()
    wait_until(lambda: is_serving(shard.replica), "the replica has taken over")
    assert shard.replica.call("GET", KEY) == b"2"


@pytest.mark.parametrize("mode", ["async", "sync"])
def test_healthy_replica_beats_a_preferred_one_that_cannot_save(processes: Processes, mode: str) -> None:
    shard = Shard(processes, replicas=2, spares=0, cluster_durability=mode, save="", repl_ping_replica_period="1000")
    unhealthy, healthy = shard.replicas
    increment_and_wait(shard)
    unhealthy.call("CONFIG", "SET", "replica-priority", 1, "save", "3600 1")
    (unhealthy.directory / "dump.rdb").unlink(missing_ok=True)
    (unhealthy.directory / "dump.rdb").mkdir()
    unhealthy.call("BGSAVE")
    wait_until(lambda: is_unhealthy(unhealthy), "the save has failed")
    shard.primary.kill()
    wait_until(lambda: any(map(is_serving, shard.replicas)), "a replica has taken over")
    assert healthy.call("INCR", KEY) == 2
    assert "cannot write to its disk" in run_tool(healthy, "check")
    wait_until(lambda: in_sync(unhealthy), "it follows the new primary")
    unhealthy.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    healthy.call("CONFIG", "SET", "replica-priority", 0)  # In sync mode, it would get the shard back.
    unhealthy.call("CLUSTER", "FAILOVER", "FORCE")
    wait_until(lambda: "rejects writes with MISCONF" in run_tool(healthy, "check"), "check reports the primary")
    unhealthy.kill()


@pytest.mark.exhaustive
@pytest.mark.parametrize("appendonly", ["yes", "no"])
@pytest.mark.parametrize("is_finished", [False, True])
@in_virtual_time
def test_old_nodes_conf_costs_neither_side_of_a_migration_a_key(
    processes: SimulatedProcesses, appendonly: str, is_finished: bool
) -> None:
    shard = Shard(processes, cluster_durability="async", appendonly=appendonly, save="3600 1")
    source, target, slot = shard.primary, shard.spares[0], key_slot(KEY.encode())
    shard.replica.call("CONFIG", "SET", "replica-priority", 0)
    increment_and_wait(shard)
    old = {node: back_up(node, "nodes.conf") for node in (source, target)}
    for node in (source, target):
        node.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", node_id(source))
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", node_id(target))
    source.call("MIGRATE", target.host, target.port, KEY, 0, 10_000)
    if is_finished:
        target.call("CLUSTER", "SETSLOT", slot, "NODE", node_id(target))
        wait_until(lambda: len(source.call("CLUSTER", "SLOTS")) == 3, "the source has released the slot")
    for node in (target, source):
        node.kill(signal.SIGTERM)
        node.write_files(old[node])
        node.start()
        wait_until(lambda: is_serving(source) and is_serving(target), "both serve")
    with source.connect() as link:
        (redirect,) = link.pipeline([("GET", KEY)])
    assert str(redirect) == f"{'MOVED' if is_finished else 'ASK'} {slot} {target.host}:{target.port}"
    with target.connect() as link:
        assert link.pipeline([("ASKING",), ("GET", KEY)])[1] == b"1"


@in_virtual_time
def test_tools_prefer_a_later_epoch_to_a_higher_offset(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, replicas=2, spares=2, cluster_durability="async", appendonly="yes", appendfsync="always")
    old, (stale, new), voter = shard.primary, shard.replicas, shard.spares[0]
    increment_and_wait(shard)
    wait_until(stale.has_complete_aof, "the AOF is complete")
    new.call("CONFIG", "SET", "masterauth", "wrong")
    new.call("CLIENT", "KILL", "TYPE", "master")
    with old.connect() as link:
        assert link.pipeline([("SET", "large", b"x" * 1_000_000), ("WAITAOF", 1, 1, 0)])[1] == [1, 1]
    stale.kill()
    old.kill()
    wait_until(lambda: is_serving(new), "the other replica is elected")
    old.start()
    wait_until(lambda: not is_primary(old) and in_sync(old) and old.has_complete_aof(), "the old primary has rejoined")
    with new.connect() as link:
        assert link.pipeline([*[("INCR", KEY)] * 100, ("WAITAOF", 1, 1, 0)])[-1] == [1, 1]
    stale.arguments += ["--masterauth", "wrong"]
    stale.start()
    wait_until(lambda: stale.info("replication")["master_port"] == str(new.port), "it follows, but cannot sync")
    assert f"{old.port} would replace" in run_tool(voter, "failover", "--force", "--dry-run", str(new.port))
    old.kill()
    new.kill()
    old.start()
    assert "best reachable copy" in run_tool(voter, "del-node", str(old.port))
    assert f"{old.port} has later data" in run_tool(voter, "failover", "--force", str(stale.port))
    assert "may have later data" in run_tool(voter, "failover", "--force", str(new.port))
    assert "is now the primary" in run_tool(voter, "failover", "--force", "--allow-data-loss", str(new.port))
    assert old.call("GET", KEY) == b"101"


def test_copy_that_missed_the_deadline_is_set_aside_once(processes: Processes) -> None:
    shard = Shard(processes, cluster_durability="async", cluster_node_timeout="500", save="")
    increment_and_wait(shard)
    shard.replica.call("SAVE")
    shard.replica.kill()
    shard.primary.kill()
    shard.primary.start()
    wait_until(lambda: is_serving(shard.primary), "the deadline has passed")
    for _ in range(2):
        shard.replica.start()
        wait_until(lambda: in_sync(shard.replica), "the replica is overwritten")
        (path,) = shard.replica.directory.glob("set-aside-*")
        assert path.name in run_tool(shard.primary, "check").replace(" ", "")
        shard.replica.kill()
    reader = processes.node(dir=str(path.parent), dbfilename=path.name, save="", cluster_allow_data_loss="yes")
    assert reader.call("GET", KEY) == b"1"


@pytest.mark.parametrize("mode", ["async", "sync"])
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))])
@in_virtual_time
def test_following_the_remedy_keeps_the_best_surviving_copy(
    processes: SimulatedProcesses, mode: str, seed: int
) -> None:
    rng = random.Random(seed)
    shard = Shard(processes, 2, rng.randrange(3), cluster_durability=mode, cluster_node_timeout="1000", save="")
    saved = dict.fromkeys([shard.primary, *shard.replicas], 0)
    for count in range(1, 4):
        increment_and_wait(shard)
        node = rng.choice([*saved])
        node.call("SAVE")
        saved[node] = count
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for node in saved:
            node.kill(number)
    survivors = rng.sample([*saved], rng.randint(1, 3))
    for node in sorted(survivors, key=lambda node: node is shard.primary):
        node.arguments += ["--replica-priority", rng.choice(["0", "100"])]
        node.start()

    def is_restored() -> bool:
        if any(is_serving(node) and node.info("cluster")["cluster_is_leader"] == "1" for node in survivors):
            return True
        follow_remedy(survivors[0])
        return False

    wait_until(is_restored, "the shard is up")
    assert int(next(filter(is_serving, survivors)).call("GET", KEY) or 0) == max(saved[node] for node in survivors)


def test_replica_finishes_its_first_aof_before_it_exits(processes: Processes) -> None:
    shard = Shard(processes, spares=0, cluster_durability="async", save="")
    increment_and_wait(shard)
    shard.replica.call("CONFIG", "SET", "rdb-key-save-delay", 500_000, "appendonly", "yes")
    shard.replica.kill(signal.SIGTERM)
    assert "can't exit" not in shard.replica.log()


@in_virtual_time
def test_old_nodes_conf_costs_no_key_while_the_only_other_node_is_down(processes: SimulatedProcesses) -> None:
    options = {"cluster_enabled": "yes", "appendonly": "yes", "cluster_node_timeout": "500"}
    source, target, slot = processes.node(**options), processes.node(**options), key_slot(KEY.encode())
    source.call("CLUSTER", "ADDSLOTSRANGE", 1, SLOT_COUNT - 1)
    target.call("CLUSTER", "ADDSLOTS", 0)
    target.call("CLUSTER", "MEET", source.host, source.port)
    wait_until(lambda: is_serving(source) and is_serving(target), "both serve")
    source.call("INCR", KEY)
    old = back_up(target, "nodes.conf")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", node_id(target))
    wait_until(lambda: source.call("DBSIZE") == 0, "the slot has moved")
    for node in (source, target):
        node.kill(signal.SIGTERM)
    target.write_files(old)
    target.start()
    wait_until(lambda: "nodes.conf is older than the data" in target.log(), "the target notices")
    wait_until(lambda: info(target).get("cluster_state_reason") == "not confirmed by a majority yet", "it waits")
    target.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    wait_until(lambda: is_serving(target), "the target trusts its file")
    source.start()
    wait_until(lambda: len(target.call("CLUSTER", "SLOTS")) == 4 and is_serving(target), "it has its slot again")
    assert target.call("GET", KEY) == b"1"


def start_nodes(processes: SimulatedProcesses, count: int, mode: str) -> list[SimulatedServer]:
    """Start nodes that have not met. The first has all slots, and one increment of KEY."""
    options = {"cluster_enabled": "yes", "appendonly": "yes", "appendfsync": "always", "cluster_node_timeout": "500"}
    nodes = [processes.node(cluster_durability=mode, repl_diskless_sync_delay="0", **options) for _ in range(count)]
    nodes[0].call("CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
    increment(nodes[0])
    return nodes


def increment(node: ServerHandle, replicas: int = 0) -> None:
    wait_until(lambda: is_serving(node), "the node serves")
    with node.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAITAOF", 1, replicas, 0)])[1] == [1, replicas]


def meet(*nodes: ServerHandle) -> None:
    for node in nodes[1:]:
        nodes[0].call("CLUSTER", "MEET", node.host, node.port)
    wait_until(lambda: {info(node)["cluster_known_nodes"] for node in nodes} == {str(len(nodes))}, "they have met")


def replicate(replica: ServerHandle, primary: ServerHandle) -> None:
    replica.call("CLUSTER", "REPLICATE", node_id(primary))
    wait_until(lambda: in_sync(replica) and replica.has_complete_aof(), "the replica has the data")


def back_up(node: SimulatedServer, pattern: str = "*") -> dict[str, bytes]:
    node.call("CLUSTER", "SAVECONFIG")
    return node.read_files(pattern)


@in_virtual_time
def test_restart_does_not_undo_a_takeover_from_a_primary_with_later_epochs(processes: SimulatedProcesses) -> None:
    old, new = start_nodes(processes, 2, "async")
    meet(old, new)
    replicate(new, old)
    new.kill()
    for _ in range(2):
        old.kill()
        old.start()
        increment(old)
    old.kill()
    new.start()
    new.call("CLUSTER", "FAILOVER", "TAKEOVER")
    increment(new)
    new.kill(signal.SIGTERM)
    old.start()
    new.start()
    wait_until(lambda: not is_primary(old) and in_sync(old), "the old primary follows")
    assert new.call("GET", KEY) == b"2"
    assert len(old.read_files("set-aside-*")) == 1


@in_virtual_time
def test_primary_from_before_it_met_its_replica_does_not_overwrite_it(processes: SimulatedProcesses) -> None:
    primary, replica = start_nodes(processes, 2, "sync")
    files = back_up(primary)
    meet(primary, replica)
    replicate(replica, primary)
    increment(primary, replicas=1)
    wait_until(lambda: replica.info("cluster")["cluster_sync_state"] == "in_sync", "the replica is in the set")
    primary.kill()
    primary.write_files(files)
    primary.start()
    wait_until(lambda: "NOMASTERLINK" in replica.log(), "the primary has turned the replica away")
    assert "cluster of its own" in run_tool(replica, "check")
    primary.kill()
    replica.call("CONFIG", "SET", "cluster-allow-reads-when-down", "yes")
    with replica.connect() as link:
        assert link.pipeline([("READONLY",), ("GET", KEY)])[1] == b"2"


@pytest.mark.parametrize("mode", ["async", "sync"])
@in_virtual_time
def test_replica_with_the_nodes_conf_of_an_empty_primary_keeps_its_copy(
    processes: SimulatedProcesses, mode: str
) -> None:
    primary, replica, voter = start_nodes(processes, 3, mode)
    meet(primary, replica, voter)
    files = back_up(replica, "nodes.conf")
    replicate(replica, primary)
    if mode == "sync":
        wait_until(lambda: int(primary.info("cluster")["cluster_sync_replicas"]), "the replica has joined the set")
    for number in (signal.SIGSTOP, signal.SIGKILL):
        primary.kill(number)
        replica.kill(number)
    primary.remove("appendonlydir")
    replica.write_files(files)
    replica.arguments += ["--cluster-allow-data-loss", "yes"]  # Otherwise it exits: the file names another shard.
    replica.start()
    primary.start()
    wait_until(lambda: not is_primary(primary) and is_serving(replica), "the replica has taken over")
    assert replica.call("GET", KEY) == b"1"


@in_virtual_time
def test_restored_primary_learns_its_final_position_from_a_voter(processes: SimulatedProcesses) -> None:
    primary, replica, voter = start_nodes(processes, 3, "sync")
    meet(primary, replica, voter)
    replicate(replica, primary)
    files = back_up(primary)
    increment(primary, replicas=1)
    replica.kill(signal.SIGTERM)
    primary.kill(signal.SIGTERM)
    primary.write_files(files)
    primary.start()
    wait_until(lambda: "nodes.conf is outdated" in primary.log(), "the voter has told it")
    replica.start()
    wait_until(lambda: is_serving(replica), "the replica has taken over")
    assert replica.call("GET", KEY) == b"2"


@pytest.mark.parametrize("is_last_copy", [False, True])
@in_virtual_time
def test_replica_of_a_drained_primary_saves_only_a_last_copy(processes: SimulatedProcesses, is_last_copy: bool) -> None:
    primary, replica, target = nodes = start_nodes(processes, 3, "async")
    meet(*nodes)
    replicate(replica, primary)
    if is_last_copy:
        replica.kill()
        primary.kill()
        primary.remove("appendonlydir")
        primary.start()
        primary.call("CONFIG", "SET", "appendonly", "no", "save", "")  # Only a cache gives up on its replica.
        wait_until(lambda: is_serving(primary), "the deadline has passed")
    for node in (primary, target) if is_last_copy else nodes:
        node.call("CONFIG", "SET", "cluster-node-timeout", 5000)
    primary.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, SLOT_COUNT - 1, "NODE", node_id(target))
    wait_until(lambda: not is_primary(primary), "the primary is drained")
    if is_last_copy:
        replica.start()
    for node in (primary, replica):
        wait_until(lambda node=node: node.call("ROLE")[2:4] == [target.port, b"connected"], "it follows the target")
    assert [len(node.read_files("set-aside-*")) for node in nodes] == [0, is_last_copy, 0]


def follow_remedy(node: ServerHandle, *options: str) -> None:
    """Run the command that `check` suggests for a shard without a leader."""
    if remedy := re.search("has no leader(?:(?! remedy )[^`])*`(.*?)`", run_tool(node, "check")):
        gone = re.search(r"Start ([\d.:]+)", remedy[0])  # The operator cannot start it.
        command = remedy[1].replace("NODE", gone[1]) if gone else remedy[1]
        print(remedy[0], run_tool(node, *command.split(), *options))


@pytest.mark.parametrize("mode", ["async", "sync"])
@in_virtual_time
def test_remedy_for_a_lost_shard_works_beside_a_witness(processes: SimulatedProcesses, mode: str) -> None:
    primary, lost = start_nodes(processes, 2, mode)
    meet(primary, lost, processes.node(cluster_enabled="yes", cluster_witness="yes", cluster_node_timeout="500"))
    run_tool(primary, "reshard", "--from", str(primary.port), "--to", str(lost.port), "--slots", "100", "--yes")
    lost.kill()
    wait_until(lambda: info(primary)["cluster_slots_fail"] == "100", "it is marked as failed")
    follow_remedy(primary, "--yes")
    increment(primary)


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_undone", [False, True])
@pytest.mark.parametrize(
    ("left", "number"), [("nothing", signal.SIGKILL), ("dump.rdb", signal.SIGKILL), ("appendonlydir/*", signal.SIGTERM)]
)
@in_virtual_time
def test_stale_replica_does_not_replace_the_only_member_that_starts_without_its_files(
    processes: SimulatedProcesses, left: str, number: int, is_undone: bool
) -> None:
    primary, replica, _ = nodes = start_nodes(processes, 3, "sync")
    meet(*nodes)
    replicate(replica, primary)
    primary.call("SAVE")
    old = primary.read_files(left)
    replica.kill()
    primary.kill(signal.SIGTERM)  # This final position says nothing about the later writes.
    primary.start()
    replica.start()
    wait_until(lambda: is_serving(primary) and in_sync(replica), "the replica is in sync")
    increment(primary, replicas=1)
    replica.kill(signal.SIGTERM)
    increment(primary)
    primary.kill(number)
    files = swap_data_files(primary, old)
    replica.start()
    for _ in range(2):
        primary.start()
        wait_until(lambda: primary.info("cluster")["cluster_awaited_nodes"], "the primary waits")
        time.sleep(10)
        assert "volume" in run_tool(replica, "check")
        primary.kill()
    if is_undone:
        swap_data_files(primary, files)
    primary.start()
    if not is_undone:
        run_tool(replica, "failover", "--force", "--allow-data-loss", f"{replica.host}:{replica.port}")
    leader, follower = (primary, replica) if is_undone else (replica, primary)
    wait_until(lambda: is_serving(leader) and in_sync(follower), "the shard is up")
    assert leader.call("GET", KEY) == (b"3" if is_undone else b"2")


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_undone", [False, True])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
@pytest.mark.parametrize("found", ["nothing", "dump.rdb", "appendonlydir/*"])
@in_virtual_time
def test_shard_in_sync_mode_does_not_serve_if_all_members_start_without_their_files(
    processes: SimulatedProcesses, found: str, number: int, is_undone: bool
) -> None:
    stranger = processes.node(appendonly="yes" if "/" in found else "no")
    stranger.call("SET", "another key", 1)
    stranger.call("SAVE")
    stranger.kill(signal.SIGTERM)
    primary, replica, voter = nodes = start_nodes(processes, 3, "sync")
    meet(*nodes)
    replicate(replica, primary)
    wait_until(lambda: int(primary.info("cluster")["cluster_sync_replicas"]), "the replica has joined the set")
    files = {}
    for node in (primary, replica):
        node.kill(number)
        files[node] = swap_data_files(node, stranger.read_files(found))
    for node in (primary, replica):
        node.start()
    time.sleep(10)
    assert not is_serving(primary) and not is_serving(replica)
    assert "in sync mode, but" in primary.log() and "volume" in run_tool(voter, "check")
    for node in (primary, replica):  # One at a time, as in a rollout.
        node.kill(signal.SIGTERM)
        if is_undone:
            swap_data_files(node, files[node])
        else:
            node.arguments += ["--cluster-allow-data-loss", "yes"]
        node.start()
        time.sleep(3)
    wait_until(lambda: is_serving(primary) or is_serving(replica), "the shard is up")
    assert (primary if is_primary(primary) else replica).call("GET", KEY) == (b"1" if is_undone else None)


@pytest.mark.exhaustive
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
@pytest.mark.parametrize("remedy", ["undo", "promote the replica", "accept the old files"])
@pytest.mark.parametrize("restored", [1, 2])
@in_virtual_time
def test_primary_whose_whole_volume_is_rolled_back_learns_its_final_position_from_the_others(
    processes: SimulatedProcesses, restored: int, remedy: str, number: int
) -> None:
    primary, replica, voter = nodes = start_nodes(processes, 3, "sync")
    meet(*nodes)
    replicate(replica, primary)
    time.sleep(3)
    old = {node: node.read_files() for node in (primary, replica)[:restored]}
    increment(primary, replicas=1)
    replica.kill(signal.SIGTERM)
    increment(primary)
    primary.kill(signal.SIGTERM)
    good = primary.read_files()
    for node, files in old.items():
        node.remove(*node.read_files())
        node.write_files(files)
    replica.start()
    for _ in range(2):
        primary.start()
        time.sleep(10)
        assert not is_serving(primary) and not is_serving(replica)
        assert "volume" in run_tool(voter, "check")
        primary.kill(number)
    if remedy == "undo":
        primary.remove(*primary.read_files())
        primary.write_files(good)
    elif remedy == "accept the old files":
        primary.arguments += ["--cluster-allow-data-loss", "yes"]
    primary.start()
    if remedy == "promote the replica":
        run_tool(replica, "failover", "--force", "--allow-data-loss", f"{replica.host}:{replica.port}")
    wait_until(lambda: is_serving(primary) or is_serving(replica), "the shard is up")
    expected = 3 if remedy == "undo" else 3 - restored
    assert (primary if is_primary(primary) else replica).call("GET", KEY) == b"%d" % expected


@pytest.mark.exhaustive
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
@pytest.mark.parametrize("is_replica_stale", [False, True])
@in_virtual_time
def test_member_of_the_in_sync_set_leads_only_if_it_has_reached_the_final_position(
    processes: SimulatedProcesses, is_replica_stale: bool, number: int
) -> None:
    primary, replica, voter = nodes = start_nodes(processes, 3, "sync")
    meet(*nodes)
    replicate(replica, primary)
    wait_until(lambda: int(primary.info("cluster")["cluster_sync_replicas"]), "the replica has joined the set")
    old = {node: node.read_files("appendonlydir/*") for node in (primary, replica)[: 1 + is_replica_stale]}
    increment(primary, replicas=1)
    voter.kill()  # Without a majority, the replica stays in the set.
    replica.kill()
    primary.kill(signal.SIGTERM)
    files = {node: swap_data_files(node, old[node]) for node in old}
    for node in nodes:
        node.start()
    if is_replica_stale:
        for _ in range(2):
            time.sleep(10)
            assert not is_serving(primary) and not is_serving(replica)
            assert "volume" in run_tool(voter, "check")
            primary.kill(number)
            primary.start()
        primary.kill(number)
        swap_data_files(primary, files[primary])
        primary.start()
    leader = primary if is_replica_stale else replica
    wait_until(lambda: is_serving(leader), "the shard is up")
    assert leader.call("GET", KEY) == b"2"


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "settings",
    [(), ("aof-checksum", "no"), ("aof-use-rdb-preamble", "no"), ("appendfsync", "no"), ("appendonly", "no")],
)
@pytest.mark.parametrize("save", ["SAVE", "NOSAVE"])
@in_virtual_time
def test_clean_shutdown_in_sync_mode_is_not_taken_for_a_loss(
    processes: SimulatedProcesses, settings: tuple[str, ...], save: str
) -> None:
    """Pings and messages advance the offset without changing a key. A restart turns the AOF on again."""
    primary, replica, _ = nodes = start_nodes(processes, 3, "sync")
    meet(*nodes)
    replicate(replica, primary)
    primary.call("CONFIG", "SET", "repl-ping-replica-period", 1, "shutdown-on-sigterm", save, *settings)
    primary.call("BGREWRITEAOF")
    time.sleep(1)
    primary.call("INCR", KEY)
    primary.call("SPUBLISH", KEY, "message")
    time.sleep(3)
    replica.kill()
    time.sleep(3)
    primary.call("SPUBLISH", KEY, "message")
    primary.kill(signal.SIGTERM)
    primary.start()
    replica.start()
    wait_until(lambda: is_serving(primary) or is_serving(replica), "the shard is up")
    assert "serves nothing" not in primary.log()


@in_virtual_time
def test_node_in_sync_mode_does_not_miss_an_aof_that_it_has_turned_off(processes: SimulatedProcesses) -> None:
    [node] = start_nodes(processes, 1, "sync")
    node.call("CONFIG", "SET", "appendonly", "no")
    time.sleep(2)
    node.call("SAVE")
    node.kill()
    node.remove("appendonlydir")
    node.start()
    wait_until(lambda: is_serving(node), "it serves")
    assert node.call("GET", KEY) == b"1"


@in_virtual_time
def test_wait_does_not_move_the_offset_during_a_failover(processes: SimulatedProcesses) -> None:
    primary, replica, _ = nodes = start_nodes(processes, 3, "async")
    meet(*nodes)
    replicate(replica, primary)
    replica.call("CLIENT", "PAUSE", 2000, "WRITE")  # It cannot catch up.
    primary.call("INCR", KEY)
    replica.call("CLUSTER", "FAILOVER")
    wait_until(lambda: primary.info("clients")["paused_actions"] == "write", "the primary pauses")
    offset = primary.info("replication")["master_repl_offset"]
    primary.call("WAIT", 2, 10)
    assert primary.info("replication")["master_repl_offset"] == offset


def swap_data_files(node: SimulatedServer, files: dict[str, bytes]) -> dict[str, bytes]:
    """Give a stopped node other data files, and return the former ones."""
    former = node.read_files("appendonlydir/*") | node.read_files("dump.rdb")
    node.remove(*former)
    node.write_files(files)
    return former


@in_virtual_time
def test_tools_keep_the_imported_keys_of_a_shard_without_slots(processes: SimulatedProcesses) -> None:
    source, target, replica = nodes = start_nodes(processes, 3, "async")
    meet(*nodes)
    for node in (source, target):
        node.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    target.call("CLUSTER", "SETSLOT", key_slot(KEY.encode()), "IMPORTING", node_id(source))
    source.call("CLUSTER", "SETSLOT", key_slot(KEY.encode()), "MIGRATING", node_id(target))
    wait_until(lambda: is_serving(source) and is_serving(target), "both serve")
    source.call("MIGRATE", target.host, target.port, KEY, 0, 10_000)
    replicate(replica, target)
    replica.kill()
    target.kill()
    replica.start()
    assert "--allow-data-loss" in run_tool(source, "del-node", str(replica.port))
    assert "--allow-data-loss" in run_tool(source, "fix", "--yes", "--with-unreachable-primaries")
    follow_remedy(source)
    assert is_primary(replica) and replica.call("DBSIZE") == 1
