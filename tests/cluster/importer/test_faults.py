"""Imports from a Redis 8 cluster while nodes on either side fail or slots move."""

import signal
import threading
from collections.abc import Sequence

import pytest
from pyredis_cluster.admin.durability import Durability
from pyredis_cluster.backup.layout import Layout
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.importer import live
from pyredis_cluster.testing import LocalCluster

from tests.cluster.cli.test_cli import run
from tests.support.processes import Processes, ServerProcess, is_primary, wait_for_cluster_ok, wait_until

from .support import SOURCE_OPTIONS, command, contents, fill, is_importing, ports_of, start_redis_cluster, url, writing
from .test_follow import StartImport, finish, follow

pytestmark = pytest.mark.requires("redis-8")


def filled_redis_cluster(processes: Processes, replicas: int, keys: int) -> list[ServerProcess]:
    nodes = start_redis_cluster(processes, 3, replicas)
    with ClusterClient("127.0.0.1", nodes[0].port) as client:
        fill(client, keys)
    return nodes


def cut_over_and_compare(nodes: Sequence[ServerProcess], target: LocalCluster) -> str:
    output = command("import", target, url(nodes[0]), "--cutover")
    assert contents(*ports_of(target)) == contents(nodes[0].port)
    assert not is_importing(target)
    return output


def unpause(nodes: Sequence[ServerProcess]) -> None:
    for node in nodes:
        node.call("CLIENT", "UNPAUSE")


@pytest.mark.long
@pytest.mark.parametrize("durability", ["async", "sync"])
def test_importer_and_a_primary_on_each_side_are_killed(
    processes: Processes, start_import: StartImport, durability: Durability
) -> None:
    victim, *nodes = filled_redis_cluster(processes, 1, 10_000)
    with LocalCluster(4, 1, durability=durability) as target, writing(nodes[0].port):
        first = start_import(url(victim), target, "--follow")
        first.wait_until_following([victim, *nodes[:2]])
        first.kill()
        importer = start_import(url(victim), target, "--follow")
        importer.wait_for("resuming")
        target.primary_for("counter:0").kill()
        importer.wait_until_applied([victim, *nodes[:2]])
        assert "copying again" not in importer.output
        victim.kill()
        wait_until(lambda: sum(map(is_primary, nodes)) == 3, "the source fails over")
        importer.wait_until_applied(filter(is_primary, nodes))

        cut_over_and_compare(nodes, target)

        assert "0 differences" in command("diff", target, url(nodes[0]))
        target.primary_for("key:1").call("APPEND", "key:1", "x")
        assert "'key:1' has a different value" in command("diff", target, url(nodes[0]), exit_code=1)
        unpause(nodes)


@pytest.mark.long
def test_writes_that_a_target_failover_loses_are_applied_again(
    source: ServerProcess, start_import: StartImport
) -> None:
    with LocalCluster(3, 1) as target:
        importer = follow(start_import, source, target)
        primary = target.primary_for("a")
        (replica,) = target.replicas_of(primary)
        source.call("SET", "a", 0, "PX", 3000)
        importer.wait_until_applied([source])
        wait_until(lambda: b"keys=2" in replica.call("INFO", "keyspace"), "the replica has the key and the checkpoint")
        replica.freeze()
        primary.call("CLIENT", "KILL", "TYPE", "replica")
        for key in "abcabc":
            source.call("INCR", key)
        source.call("PERSIST", "a")
        wait_until(lambda: primary.call("GET", "a") == b"2", "the primary has the writes")
        importer.kill()
        primary.kill()
        replica.thaw()
        wait_until(lambda: replica.call("ROLE")[0] == b"master", "the replica is promoted")
        wait_for_cluster_ok(replica)
        wait_until(lambda: replica.call("PTTL", "a") <= 0, "the original TTL elapses")
        assert replica.call("GET", "a") == b"0"
        assert "copying again" not in finish(importer, source, target)


@pytest.mark.parametrize("settings", [{"appendonly": "yes"}, {}], ids=["aof", "rdb"])
@pytest.mark.long
def test_import_resumes_after_the_target_restarts(
    source: ServerProcess, start_import: StartImport, settings: dict[str, str]
) -> None:
    with LocalCluster(2, 0, settings=settings) as target:
        with writing(source.port):
            importer = follow(start_import, source, target)
            source.call("SET", "a", 1, "PX", 1500)
            importer.wait_until_applied([source])
            importer.kill()
            source.call("PERSIST", "a")
            wait_until(lambda: target.primary_for("a").call("PTTL", "a") <= 0, "the original TTL elapses")
            for node in target.nodes:
                node.restart()
            target.wait_until_ok()
        assert "copying again" not in finish(importer, source, target)


@pytest.mark.parametrize("method", ["key by key", "atomic"])
@pytest.mark.long
def test_source_resharding_restarts_the_shards_that_changed(
    processes: Processes, target: LocalCluster, start_import: StartImport, method: str
) -> None:
    nodes = filled_redis_cluster(processes, 0, 3000)
    with writing(nodes[0].port):
        importer = start_import(url(nodes[0]), target, "--follow")
        importer.wait_until_following(nodes)
        giver, taker, _ = sorted(nodes, key=lambda node: _first_slot(node))
        if method == "atomic":
            taker.call("CLUSTER", "MIGRATION", "IMPORT", 0, 299)
        else:
            ends = ("--from", giver.port, "--to", taker.port)
            result = run("reshard", "--cluster", url(giver), *ends, "--slots", 300, "--yes")
            assert result.exit_code == 0, result.output
        importer.wait_for("copying again")
        importer.wait_until_applied(nodes)
        cut_over_and_compare(nodes, target)
        assert sorted(int(node.info("stats")["sync_full"]) > 1 for node in nodes) == [False, True, True]
        unpause(nodes)


def _first_slot(node: ServerProcess) -> int:
    return min(first for first, _, primary, *_ in node.call("CLUSTER", "SLOTS") if primary[1] == node.port)


@pytest.mark.parametrize("method", ["key by key", "atomic"])
@pytest.mark.long
def test_target_resharding_restarts_the_copy(
    source: ServerProcess, target: LocalCluster, start_import: StartImport, method: str
) -> None:
    with writing(source.port):
        importer = follow(start_import, source, target)
        giver = target.primary_for("log:1", 0)
        (taker,) = (node for node in target.nodes if node is not giver)
        if method == "atomic":
            slot = key_slot(b"log:1")
            giver.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", taker.call("CLUSTER", "MYID"))
        else:
            with target.moving_slot("log:1", taker, 0):
                importer.wait_for("Retrying")
        importer.wait_for("copying again, because the source or the target was resharded")
        importer.wait_until_applied([source])
    finish(importer, source, target)


@pytest.mark.long
def test_import_leaves_a_frozen_source_primary(
    processes: Processes, target: LocalCluster, start_import: StartImport
) -> None:
    victim, *nodes = filled_redis_cluster(processes, 1, 1000)
    importer = start_import(url(victim), target, "--follow")
    importer.wait_until_following([victim, *nodes[:2]])
    victim.kill(signal.SIGSTOP)
    importer.wait_for("resuming")
    assert "was silent" not in importer.output
    victim.kill()
    assert "copying again" not in finish(importer, nodes[0], target)


@pytest.mark.long
def test_faults_during_the_copy_restart_it(source: ServerProcess, start_import: StartImport) -> None:
    source.call("DEBUG", "POPULATE", 150_000)
    with LocalCluster(3, 1) as target:
        importer = start_import(url(source), target)
        primary = target.primary_for("a")
        wait_until(lambda: primary.call("DBSIZE") > 1, "the copy starts")
        importer.kill()
        source.call("DEL", *(key for key in primary.call("KEYS", "key:*")[:100]))
        importer = start_import(url(source), target)
        importer.wait_for("copying again, because the last copy is incomplete")
        wait_until(lambda: primary.call("DBSIZE") > 20_000, "the second copy is under way")
        primary.kill()
        assert "Retrying" in importer.wait_for_exit()
        assert contents(*ports_of(target)) == contents(source.port)


@pytest.mark.long
def test_flushall_on_one_source_shard_deletes_only_its_keys(
    processes: Processes, target: LocalCluster, start_import: StartImport
) -> None:
    nodes = filled_redis_cluster(processes, 0, 3000)
    importer = start_import(url(nodes[0]), target, "--follow")
    importer.wait_until_following(nodes)
    nodes[1].call("FLUSHALL")
    importer.wait_until_applied(nodes)
    assert "copying again" not in finish(importer, nodes[0], target)


@pytest.mark.long
def test_cutover_is_repeated_if_the_target_fails(source: ServerProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    pause = live._pause
    with LocalCluster(3, 1) as target, writing(source.port):
        victim = target.primary_for("counter:0")
        (replica,) = target.replicas_of(victim)

        def pause_and_kill(layout: Layout, seconds: int) -> None:
            if victim.alive:
                replica.freeze()
                victim.kill()
                source.call("INCR", "counter:0")
                threading.Timer(live.DRAIN_S + 1, replica.thaw).start()
            pause(layout, seconds)

        monkeypatch.setattr(live, "_pause", pause_and_kill)
        output = command("import", target, url(source), "--cutover")
        assert "will be repeated" in output and "Switch your clients now" in output
        # It would also end the pause of another importer.
        assert "cmdstat_client|unpause" not in source.info("commandstats")
        assert contents(*ports_of(target)) == contents(source.port)
        source.call("CLIENT", "UNPAUSE")


@pytest.mark.long
def test_cutover_waits_for_a_replica_whose_link_is_down(source: ServerProcess, start_import: StartImport) -> None:
    with LocalCluster(1, 1) as target:
        primary = target.primary_for("a")
        (replica,) = target.replicas_of(primary)
        replica.call("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")
        replica.call("CLIENT", "KILL", "TYPE", "master")
        source.call("SET", "a", 1)
        importer = start_import(url(source), target, "--cutover")
        importer.wait_for("is not in sync with its primary")
        source.call("SET", "a", 2)
        replica.call("CONFIG", "SET", "masteruser", "", "masterauth", "")
        assert "Switch your clients now" in importer.wait_for_exit()
        assert replica.call("DBSIZE") == 1
        source.call("CLIENT", "UNPAUSE")


@pytest.mark.long
def test_cutover_is_repeated_if_the_source_accepts_a_write_meanwhile(
    source: ServerProcess, target: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    pause = live._pause

    def write_before_the_long_pause(layout: Layout, seconds: int) -> None:
        if seconds > live.TRIAL_PAUSE_S and not source.call("EXISTS", "late"):
            source.call("CLIENT", "UNPAUSE")
            source.call("SET", "late", 1)
        pause(layout, seconds)

    monkeypatch.setattr(live, "_pause", write_before_the_long_pause)
    assert "pause was interrupted" in command("import", target, url(source), "--cutover")
    assert target.primary_for("late", 0).call("GET", "late") == b"1"
    source.call("CLIENT", "UNPAUSE")


@pytest.mark.long
def test_cutover_fails_if_the_source_accepts_a_write_while_the_import_ends(
    source: ServerProcess, target: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    unmark = live.unmark

    def write_and_unmark(layout: Layout, checkpoints: list[tuple[int, bytes]]) -> None:
        source.call("CLIENT", "UNPAUSE")
        source.call("SET", "late", 1)
        unmark(layout, checkpoints)

    monkeypatch.setattr(live, "unmark", write_and_unmark)
    assert "may lack writes" in command("import", target, url(source), "--cutover", exit_code=1)


def test_wrong_source_replaces_the_imported_keys_only_with_the_flag(
    processes: Processes, source: ServerProcess, target: LocalCluster, start_import: StartImport
) -> None:
    source.call("DEBUG", "POPULATE", 100)
    assert "the cluster itself" in command("import", target, target.url, exit_code=1)
    importer = start_import(url(source), target, "--follow")
    importer.wait_until_following([source])
    importer.kill()
    empty = processes.redis_8(**SOURCE_OPTIONS)
    assert "0 of 100 keys" in command("import", target, url(empty), "--cutover", exit_code=1)
    empty.call("DEBUG", "POPULATE", 200, "other")
    assert "0 of 100 keys" in command("import", target, url(empty), exit_code=1)
    empty.call("FLUSHALL")
    assert contents(source.port).keys() <= contents(*ports_of(target)).keys()
    command("import", target, url(empty), "--allow-data-loss")
    assert not contents(*ports_of(target))
