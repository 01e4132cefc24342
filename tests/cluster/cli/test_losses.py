"""Commands that give up keys say so first."""

import shutil
import socket
import time
from functools import partial
from pathlib import Path

import pytest
import redis
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.evictions import hold_eviction
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import parse_info, read_topology
from pyredis_cluster.backup import restore
from pyredis_cluster.local import processes, rolling_restart
from pyredis_cluster.local.directory import DEFAULT_DIRECTORY
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.resharding import reshard

from tests.support.processes import wait_until

from .test_cli import create, fail, run, succeed

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]


@pytest.mark.long
def test_fix_gives_up_a_primary_only_with_the_flag_and_while_it_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    create("--nodes", 3, "--replicas", 0)
    port, fix = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[0].port, ("fix", "--with-unreachable-primaries")
    succeed("call", "set", "b", "kept")
    succeed("stop", port)
    assert "--allow-data-loss" in fail(*fix, "--yes")
    monkeypatch.setattr("click.confirm", lambda question: succeed("start"))
    assert "has changed meanwhile" in fail(*fix, "--allow-data-loss")
    assert "kept" in succeed("call", "get", "b")
    succeed("stop", port)
    succeed(*fix, "--yes", "--allow-data-loss")


def has_unowned_slots(port: int) -> bool:
    with redis.Redis(port=port) as client:
        return client.cluster("INFO")["cluster_slots_assigned"] != "16384"


@pytest.mark.parametrize("slip", ["released", "removed"])
def test_fix_gives_up_the_unowned_slots_of_an_absent_node_only_with_the_flag(slip: str) -> None:
    create("--nodes", 3, "--replicas", 0)
    owner, other, _ = (node.port for node in LaunchedCluster.load(DEFAULT_DIRECTORY).nodes)
    succeed("call", "set", "b", "kept")
    with redis.Redis(port=owner) as first, redis.Redis(port=other) as second:
        if slip == "released":
            first.cluster("DELSLOTS", 3300)
        else:
            second.config_set("cluster-allow-data-loss", "yes")
            second.cluster("FORGET", first.cluster("MYID"))
        for node in LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[1:]:
            wait_until(partial(has_unowned_slots, node.port), "a slot has no owner")
    succeed("stop", owner)
    assert "unreachable or removed node" in fail("fix", "--yes")


def test_fix_chooses_between_two_holders_of_an_unowned_slot_only_with_the_flag() -> None:
    create("--nodes", 2, "--replicas", 0)
    ports = [node.port for node in LaunchedCluster.load(DEFAULT_DIRECTORY).nodes]
    with redis.Redis(port=ports[0]) as first, redis.Redis(port=ports[1]) as second:
        first.set("b", "new")
        second.config_set("cluster-migrate-key-by-key", "yes")
        second.cluster("SETSLOT", 3300, "IMPORTING", first.cluster("MYID"))
        second.pipeline(transaction=False).execute_command("ASKING").set("b", "old").execute()
        first.cluster("DELSLOTS", 3300)
    wait_until(partial(has_unowned_slots, ports[1]), "the slot has no owner")
    assert "several nodes have keys" in fail("fix", "--yes")


def test_backup_does_not_copy_a_writable_replica() -> None:
    create("--nodes", 2, "--replicas", 1)
    succeed("call", "set", "b", "precious")
    with redis.Redis(port=LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[1].port) as replica:
        wait_until(replica.dbsize, "the replica has the key")
        replica.config_set("replica-read-only", "no")
        replica.flushall()
    succeed("backup", "saved")
    assert b"precious" in Path("saved/shard-0.rdb").read_bytes()


@pytest.mark.parametrize("options", [("--nodes", 2), ("--standalone",)])
def test_destroy_shows_the_number_of_keys(options: tuple[object, ...]) -> None:
    create(*options, "--password", "secret")
    succeed("call", "set", "key", 1)
    assert "(1 key)" in run("destroy", answer="n\n").output
    succeed("stop")
    assert "unknown number" in run("destroy", answer="n\n").output


@pytest.mark.parametrize("flags", [(), ("--force",)])
def test_failover_is_refused_without_a_majority(flags: tuple[str, ...]) -> None:
    create("--nodes", 4, "--replicas", 3)
    _, replica, *others = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes
    succeed("stop", *(node.port for node in others))
    wait_until(lambda: "2 of the 4 voters" in run("failover", replica.port, "--dry-run").output, "they are missed")
    assert "2 of the 4 voters" in fail("failover", replica.port, *flags)


def test_limit_is_not_lowered_while_a_shard_cannot_be_measured() -> None:
    create("--nodes", 3, "--replicas", 0, "--set", "maxmemory=1gb")
    succeed("stop", LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[0].port)
    assert "--allow-eviction" in fail("config", "set", "maxmemory", "500mb")
    succeed("config", "set", "maxmemory", "2gb")


def test_replace_does_not_evict_the_other_keys() -> None:
    create("--nodes", 1, "--set", "maxmemory=30mb", "--set", "maxmemory-policy=allkeys-lru")
    succeed("call", "setrange", "old", 16_000_000, "x")
    succeed("backup", "saved")
    succeed("call", "del", "old")
    succeed("call", "setrange", "live", 16_000_000, "x")
    for words in (("restore", "saved"), ("import", "saved/shard-0.rdb")):
        assert "--allow-eviction" in fail(*words, "--replace")
    assert succeed("call", "keys", "*") == "live\n"


def test_replica_with_too_low_a_limit_is_neither_promoted_nor_added() -> None:
    create("--nodes", 2, "--replicas", 1)
    port = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[1].port
    succeed("call", "--cluster", port, "config", "set", "maxmemory", 1)
    assert "--allow-eviction" in fail("failover", port)
    succeed("failover", port, "--dry-run", "--allow-eviction")
    succeed("del-node", port, "--keep-process")
    assert "has a maxmemory of 1 " in fail("add-node", f"127.0.0.1:{port}", "--replica")


def test_node_that_saves_nothing_gets_keys_only_with_the_flag() -> None:
    create("--nodes", 2, "--replicas", 1, "--set", "appendonly=yes")
    port = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[1].port
    succeed("call", "set", "k", "v")
    succeed("del-node", port, "--keep-process")
    succeed("call", "--cluster", port, "config", "set", "appendonly", "no", "save", "")
    assert "does not save its keys" in fail("add-node", f"127.0.0.1:{port}")
    succeed("add-node", f"127.0.0.1:{port}", "--allow-data-loss")
    assert "does not save its keys" in fail("rebalance", "--use-empty-primaries", "--yes")
    assert "does not save its keys" in fail("reshard", "--to", port, "--slots", 1, "--yes")
    succeed("reshard", "--to", port, "--slots", 1, "--yes", "--allow-data-loss")
    assert "does not save its keys" in succeed("check")


def test_keys_that_only_a_replica_saves_move_only_to_a_shard_that_saves_them() -> None:
    create("--nodes", 4, "--replicas", 1, "--set", "save=''")
    succeed("call", "set", "b", "in the first shard")
    with read_topology(
        [Address("127.0.0.1", LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[0].port)], Access()
    ) as found:
        source, target = sorted(found.primaries, key=lambda each: each.myself.ranges)
        [source_replica], [target_replica] = (found.replicas_of(each.node_id) for each in (source, target))
        wait_until(lambda: source_replica.connection.call("DBSIZE"), "the replica has the key")
        reshard_words = "reshard", "--to", target.address.port, "--slots", 1, "--yes"
        source_replica.connection.call("CONFIG", "SET", "save", "3600 1")
        assert "does not save its keys" in fail(*reshard_words)
        target_replica.connection.call("CONFIG", "SET", "save", "3600 1")
        succeed(*reshard_words)


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["flag", "setting"])
def test_scale_adds_no_node_that_saves_nothing_to_a_cluster_that_saves(remedy: str) -> None:
    create("--nodes", 1, "--set", "save=''")
    succeed("call", "config", "set", "appendonly", "yes")  # A new node does not inherit this.
    succeed("call", "set", "k", "v")
    assert "does not save its keys" in fail("scale", "--shards", 2, "--yes")
    assert "cluster_known_nodes:1" in succeed("call", "cluster", "info")
    if remedy == "setting":
        succeed("config", "set", "appendonly", "yes")
    succeed("scale", "--shards", 2, *(["--allow-data-loss"] if remedy == "flag" else []))


def test_scale_moves_no_saved_keys_to_a_primary_that_saves_nothing() -> None:
    create("--nodes", 2, "--replicas", 0)
    succeed("call", "set", "a", "in the second shard")
    succeed("call", "--cluster", LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[0].port, "config", "set", "save", "")
    assert "does not save its keys" in succeed("scale", "--shards", 1, "--dry-run")
    assert "does not save its keys" in fail("scale", "--shards", 1, "--yes")
    succeed("scale", "--shards", 1, "--allow-data-loss")


def test_target_keeps_its_keys_if_the_limit_falls_during_a_reshard(monkeypatch: pytest.MonkeyPatch) -> None:
    create("--nodes", 2, "--replicas", 0, "--set", "maxmemory-policy=allkeys-lru")
    port, start_job = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[0].port, reshard.start_job
    for tag in "ab":
        succeed("call", "eval", "for i = 1, 400 do redis.call('setrange', KEYS[1]..i, 20000, 1) end", 1, f"{{{tag}}}")

    def start_under_a_lower_limit(source: AdminConnection, *args: object, **options: object) -> None:
        used_bytes = int(parse_info(source.call("INFO", "memory").decode())["used_memory"])
        source.call("CATALOG", "SET", "maxmemory", used_bytes + 5_000_000)
        start_job(source, *args, **options)

    monkeypatch.setattr(reshard, "start_job", start_under_a_lower_limit)
    monkeypatch.setattr(reshard, "FAILED_BATCHES_MAX", 1)
    assert "do not fit" in fail("reshard", "--to", port, "--slots", 8000, "--yes")
    assert len(succeed("call", "keys", "*").split()) == 800


def test_node_keeps_its_keys_if_the_limit_falls_during_a_restore(monkeypatch: pytest.MonkeyPatch) -> None:
    create("--nodes", 1, "--set", "maxmemory-policy=allkeys-lru")
    succeed("call", "eval", "for i = 1, 800 do redis.call('setrange', KEYS[1]..i, 20000, 1) end", 1, "{a}")
    succeed("backup", "saved")
    succeed("call", "flushall")
    write = restore._write

    def write_under_a_lower_limit(
        snapshot: restore.Snapshot, layout: restore.Layout, *args: object, replace: bool
    ) -> int:
        layout.primaries[0].connection.call("CATALOG", "SET", "maxmemory", "10mb")
        return write(snapshot, layout, *args, replace=replace)

    monkeypatch.setattr(restore, "_write", write_under_a_lower_limit)
    assert "memory" in fail("restore", "saved")
    assert "evicted_keys:0" in succeed("call", "info", "stats")


def test_no_command_restores_a_revoked_login_without_the_flag() -> None:
    create("--nodes", 1, "--password", "first")
    for name in ("bob", "ada"):
        Path(f"{name}.acl").write_text(f"user {name} on >secret")
        succeed("acl", "apply", f"{name}.acl")
        succeed("call", "set", "key", name)
        succeed("backup", name)
    assert "--allow-revoked-logins" in fail("acl", "apply", "bob.acl")
    assert "--allow-revoked-logins" in fail("restore", "bob", "--replace", "--users")
    assert "ada" in succeed("call", "get", "key")
    succeed("config", "set", "requirepass", "second")
    for password in ("first", ""):
        assert "--allow-revoked-logins" in fail("config", "set", "requirepass", password)
    succeed("acl", "apply", "bob.acl", "--allow-revoked-logins")


@pytest.mark.parametrize("options", [("--nodes", 1), ("--standalone",)])
def test_files_of_a_cluster_replace_only_its_own_keys(options: tuple[object, ...]) -> None:
    create("--nodes", 1, "--set", "appendonly=yes")
    succeed("call", "set", "key", "staging")
    succeed("backup", "saved")
    succeed("stop")
    (aof,) = shutil.copytree(DEFAULT_DIRECTORY, Path("copy")).rglob("appendonlydir")
    commands = [("restore", "saved"), ("import", "saved/shard-0.rdb"), ("import", aof)]
    succeed("start")
    for words in commands:
        succeed(*words, "--replace")
    succeed("destroy", "--yes")
    create(*options)
    succeed("call", "set", "key", "production")
    for words in commands:
        assert "would overwrite keys" in fail(*words, "--replace")
    assert "production" in succeed("call", "get", "key")
    succeed("import", aof, "--replace", "--allow-data-loss")


def test_rolling_restart_stops_no_node_once_another_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    create("--nodes", 3, "--replicas", 2)
    primary, *replicas = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes

    def fail_during_the_trial(*_: object) -> None:
        processes.kill([primary.process])
        monkeypatch.setattr(LaunchedCluster.wait_until_ready, "__defaults__", (1,))

    monkeypatch.setattr(rolling_restart, "_require_able_to_start", fail_during_the_trial)
    fail("restart", "--rolling")
    assert all(node.alive for node in replicas)


@pytest.mark.long
def test_rolling_restart_stops_no_node_that_would_not_start() -> None:
    create("--nodes", 2, "--replicas", 1, "--tls", "--set", "appendonly=yes")
    succeed("call", "set", "key", "kept")
    cluster = LaunchedCluster.load(DEFAULT_DIRECTORY)
    config = cluster.node_directory(cluster.nodes[1].port) / "redis.conf"
    original = config.read_text()
    (junk := config.with_name("junk")).write_text("junk" * 16)
    junk.chmod(0o600)
    with socket.create_server(("127.0.0.1", 0)) as other:
        for line, reason in {
            "tls-key-file junk": "TLS",
            "aclfile junk": "ACL",
            "loadmodule missing.py": "module",
            "cluster-secret-file junk": "cluster secret",
            f"metrics-port {other.getsockname()[1]}": "Failed listening",
        }.items():
            config.write_text(f"{original}{line}\n")
            assert reason in fail("restart", "--rolling").partition("would not start again")[2]
            assert all(node.alive for node in cluster.nodes)
    config.write_text(original)
    succeed("restart", "--rolling")
    assert "kept" in succeed("call", "get", "key")


def fill_cache(*options: object) -> list[redis.Redis]:
    """Create one shard with 400 keys of 20 KB. Return a client of each node."""
    create(*options, "--set", "maxmemory-policy=allkeys-lru", "--set", "repl-backlog-size=16kb")
    succeed("call", "eval", "for i = 1, 400 do redis.call('setrange', KEYS[1]..i, 20000, 1) end", 1, "{a}")
    return [redis.Redis(port=node.port) for node in LaunchedCluster.load(DEFAULT_DIRECTORY).nodes]


@pytest.mark.parametrize("is_during_step", [False, True])
def test_cache_accepts_writes_after_a_large_value_has_overfilled_it(is_during_step: bool) -> None:
    with fill_cache("--nodes", 1)[0] as cache:
        cache.setrange("{a}large", 3_000_000, "x")
        cache.config_set("maxmemory", cache.info()["used_memory"] + 150_000)
        cache.execute_command("CLIENT", "HOLD-EVICTION", "ON")
        if not is_during_step:
            cache.connection_pool.disconnect()
            time.sleep(1.5)
        cache.bitop("NOT", "{a}copy", "{a}large")
        cache.connection_pool.disconnect()
        time.sleep(0.2)
        assert cache.set("{a}new", 1)
        assert ("evicts only above" in run("check").output) is is_during_step


def test_promoted_replica_keeps_the_keys_of_a_step() -> None:
    primary, replica = fill_cache("--nodes", 2, "--replicas", 1)
    nodes = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes
    with primary, replica:
        primary.setrange("{a}large", 3_000_000, "x")
        succeed("config", "set", "maxmemory", primary.info()["used_memory"] + 1_000_000)
        with read_topology([Address("127.0.0.1", nodes[0].port)], Access()) as topology:
            hold_eviction(topology, topology.primaries, allows_eviction=False)
            primary.bitop("NOT", "{a}copy", "{a}large")
            primary.wait(1, 10_000)
        succeed("failover", nodes[1].port)
        assert replica.dbsize() == 402
        assert replica.set("{a}new", 1)
        assert replica.dbsize() > 395


@pytest.mark.exhaustive
@pytest.mark.parametrize("flags", [(), ("--allow-eviction",)])
def test_replica_that_was_down_during_a_step_shrinks_only_with_the_flag(flags: tuple[str, ...]) -> None:
    primary, replica = fill_cache("--nodes", 3, "--replicas", 2)[:2]
    nodes = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes
    with primary, replica:
        primary.setrange("{a}large", 3_000_000, "x")
        succeed("config", "set", "maxmemory", primary.info()["used_memory"] + 1_000_000)
        succeed("stop", nodes[1].port)
        primary.execute_command("CLIENT", "HOLD-EVICTION", "ON")
        primary.bitop("NOT", "{a}copy", "{a}large")
        primary.connection_pool.disconnect()
        succeed("start")
        succeed("failover", nodes[1].port, *flags)
        assert replica.set("{a}new", 1)
        wait_until(lambda: (replica.dbsize() > 395) is not bool(flags), "the eviction")
        assert (f"{nodes[1].port} evicts only above" in run("check").output) is not bool(flags)
        if flags:  # The former primary reports its own raised limit until it has synced with the new one.
            wait_until(lambda: "evicts only above" not in run("check").output, "the replicas have shrunk")


@pytest.mark.parametrize("setting", [("maxmemory", "6mb"), ("maxmemory-policy", "allkeys-lfu")])
def test_standalone_server_keeps_its_raised_limit_through_other_settings(setting: tuple[str, str]) -> None:
    with fill_cache("--standalone")[0] as cache:
        cache.execute_command("CLIENT", "HOLD-EVICTION", "ON")
        cache.config_set("maxmemory", "5mb")
        cache.connection_pool.disconnect()
        succeed("config", "set", *setting)
        assert cache.set("{a}new", 1)
        assert cache.dbsize() > 395


def test_first_use_of_the_catalog_evicts_nothing() -> None:
    with fill_cache("--nodes", 3, "--replicas", 2)[0] as cache:
        cache.config_set("maxmemory", cache.info()["used_memory"] + 400_000)
        succeed("config", "set", "slowlog-max-len", 7)
        assert cache.set("{a}new", 1)
        assert cache.info()["evicted_keys"] == 0


def test_restore_succeeds_if_it_may_evict() -> None:
    with fill_cache("--nodes", 1)[0] as cache:
        succeed("backup", "saved")
        cache.eval("for i = 1, 400 do redis.call('rename', KEYS[1]..i, KEYS[1]..'old'..i) end", 1, "{a}")
        cache.config_set("maxmemory", cache.info()["used_memory"] * 3 // 2)
        succeed("restore", "saved", "--replace", "--allow-eviction")
        assert cache.info()["evicted_keys"]


def test_flag_on_an_unrelated_setting_evicts_nothing() -> None:
    with fill_cache("--nodes", 1)[0] as cache:
        cache.execute_command("CATALOG", "SET", "maxmemory", "5mb")
        succeed("config", "set", "timeout", 1000, "--allow-eviction")
        assert cache.dbsize() == 400
        succeed("config", "set", "maxmemory", "5mb", "--allow-eviction")
        assert cache.dbsize() < 400
