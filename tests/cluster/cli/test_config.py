"""The commands that change, check and back up a cluster's catalog."""

import json
import re
from hashlib import sha256
from pathlib import Path

import pytest
import redis
from pyredis_cluster import ClusterClient
from pyredis_cluster.local.directory import CATALOG_NAME, DEFAULT_DIRECTORY
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes, free_port, wait_until

from .test_cli import create, fail, run, succeed

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]


def apply_users(text: str, *options: object) -> str:
    Path("users").write_text(text)
    return succeed("acl", "apply", "users", *options)


def one_line(text: str) -> str:
    return " ".join(text.split())


def test_settings_reach_new_nodes_and_survive_a_restart() -> None:
    create("--nodes", 2, "--password", "old", "--set", "maxmemory=50mb", "--set", "save=100 1")
    pairs = ("MaxMemory", "100mb", "save", "60 5 30 9", "slowlog-log-slower-than", -1, "requirepass", "it's\nnew")
    assert "set on 2 of 2 nodes" in succeed("config", "set", *pairs)
    assert "differs" not in succeed("add-node", "--replica", "--port", free_port())
    succeed("restart")
    assert succeed("config", "get", "masterau*", *pairs[::2]).splitlines() == [
        "masterauth (redacted)",
        "maxmemory 104857600",
        'requirepass "it\'s\\nnew"',
        'save "60 5 30 9"',
        "slowlog-log-slower-than -1",
    ]
    assert "unset on 3 of 3 nodes" in succeed("config", "unset", "MaxMemory")
    assert succeed("config", "get", "maxmemory") == "maxmemory 52428800\n"


def test_broadcasts_of_the_client_and_the_shell_reach_new_nodes_and_survive_a_restart() -> None:
    create("--nodes", 2, "--set", "user=one on", "--set", "user=two on", "--set", "user=three on")
    with ClusterClient("127.0.0.1", LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[0].port) as client:
        assert client.pipeline().acl_deluser("one").config_set("hz", 20).execute() == [1, True]
        assert client.config_set("maxmemory", "1gb", target_nodes="all")
        assert client.config_set("availability-zone", "a")
        assert {*client.execute_command("ACL DELUSER", "two", target_nodes="all").values()} == {1}
    assert succeed("call", "--all", "acl", "deluser", "three").count("(integer) 1") == 2
    assert succeed("call", "--all", "config", "set", "availability-zone", "b").count("OK") == 2
    succeed("add-node", "--replica", "--port", free_port())
    succeed("restart")
    assert "1 user, the same on 3 nodes" in succeed("acl", "check")
    assert succeed("config", "get", "hz", "maxmemory") == f"hz 20\nmaxmemory {1 << 30}\n"


def test_acl_load_through_the_gateway_lasts_and_spares_its_caller() -> None:
    path, default = Path("users.acl").absolute(), "user default on nopass ~* &* +@all\n"
    path.write_text(f"{default}user ops on >0 ~* +@all\nuser leaver on")
    create("--nodes", 2, "--set", f"aclfile={path}")
    port = LaunchedCluster.load(DEFAULT_DIRECTORY).nodes[0].port + GATEWAY_PORT_OFFSET
    with redis.Redis(port=port, username="ops", password="0", single_connection_client=True) as client:
        path.write_text(f"{default}user ops on >1 ~* +@all\nuser leaver on")
        assert client.acl_load() and client.mset({"a": 1}) and client.mset({"b": 1})
        assert succeed("call", "catalog", "get").strip() == ""
        assert client.acl_setuser("app")
        path.write_text(f"{default}user ops on >2 ~* +@all")
        assert client.acl_load() and client.exists("a", "b") == 2
    succeed("restart")
    assert "2 users, the same on 2 nodes" in succeed("acl", "check")


def test_tool_reports_a_change_that_replaces_its_own_password() -> None:
    create("--nodes", 2, "--password", "old")
    users = "\ufeff# Staff\nuser ops on {} ~* &* +@all -trimslots\n"
    apply_users(users.format(">0"))
    for old, rule in enumerate([">1", f"#{sha256(b'2').hexdigest()}"]):
        assert "set on 2 of 2 nodes" in apply_users(users.format(rule), "--user", "ops", "--password", old)
    assert "is empty" in run("acl", "apply", "-", answer="# Nobody\n").output
    assert "users:3" in run("acl", "apply", "-", answer="# One\n\nuser app -flushal").output


def test_cluster_stays_manageable_after_its_password_is_removed_from_the_acl_file(tmp_path: Path) -> None:
    (users := tmp_path / "users.acl").write_text("user default on >old ~* &* +@all\n")
    create("--nodes", 1, "--password", "old", "--set", f"aclfile={users}")
    succeed("call", "--all", "acl", "setuser", "default", "nopass")
    succeed("call", "acl", "save")
    succeed("restart")
    succeed("check")


def test_stopped_node_gets_revocations_and_passwords() -> None:
    create("--nodes", 3, "--replicas", 2, "--password", "old", "--set", "user=app on >pw ~* +@all")
    *others, late = (node.port for node in LaunchedCluster.load(DEFAULT_DIRECTORY).nodes)
    succeed("kill", late)
    assert f"{late} is unreachable" in apply_users("user  default on >hunter1 ~* &* +@all\r\n")
    assert "set on 2 of 3 nodes" in succeed("config", "set", "requirepass", "hunter2")
    succeed("start")
    succeed("failover", late)
    assert "WRONGPASS" in fail("call", "--cluster", f"redis://app:pw@127.0.0.1:{late}", "set", "a", 1)
    succeed("start")  # It waits until the replicas follow the new primary.
    succeed("check")
    events = [each for each in json.loads(succeed("events", "--json")) if each["text"].startswith("Catalog: ")]
    assert [len(each["nodes"]) for each in events] == [3, 3]
    assert "hunter" not in str(events) + succeed("logs")

    succeed("kill", others[0])
    succeed("config", "set", "requirepass", "", "--allow-revoked-logins")
    succeed("stop")
    succeed("start", others[0])  # It cannot catch up yet.
    succeed("start")


def test_rejections_and_differences_are_reported() -> None:
    with LocalCluster(1, 2) as cluster:
        where, odd = ("--cluster", cluster.url), cluster.nodes[1]
        output = fail("config", "set", "requirepass", "hunter2", "maxmemory", "lots", *where)
        assert "'maxmemory'" in output and "hunter2" not in output
        assert "no setting matches nonsense" in fail("config", "get", "hz", "nonsense", *where)
        for name in ("cluster-unsharded-databases", "tls-key-file-pass", "availability-zone"):
            assert "`call --cluster" in run("config", "set", name, "1", *where).output
        succeed("config", "set", "hz", 20, *where)
        odd.call("CONFIG", "SET", "hz", 30)
        assert f"hz 30  # only on 127.0.0.1:{odd.port}\n" in succeed("config", "get", "hz", *where)
        assert f"{odd.port} differs from the catalog in setting hz" in succeed("check", *where)
        odd.call("ACL", "SETUSER", "stray")
        succeed("config", "set", "cluster-durability", "sync", *where)
        output = fail("check", *where)
        assert "differ in user stray" in output and "the AOF is off" in output
        (Path(odd.call("CONFIG", "GET", "dir")[1].decode()) / "appendonlydir").touch()
        for words in (["config", "set", "appendonly", "yes"], ["check"]):
            assert f"{odd.port} cannot apply appendonly" in fail(*words, *where)


def test_sync_cluster_without_config_files_survives_a_crash(processes: Processes) -> None:
    nodes = [processes.node(cluster_enabled="yes", save="") for _ in range(3)]
    where = ("--cluster", nodes[0].port)
    succeed("create", *(node.port for node in nodes), "--replicas", 2, "--durability", "sync")
    for count in (1, 2):
        assert succeed("call", *where, "incr", "count") == f"{count}\n"
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        wait_until(lambda: run("call", *where, "set", "probe", 1).exit_code == 0, "the shard accepts writes")
    assert succeed("call", *where, "get", "count") == "2\n"
    assert succeed("config", "get", "appendfsync", "min-sync-replicas", *where).split()[1::2] == ["always", "1"]


@pytest.mark.exhaustive
@pytest.mark.parametrize(("password", "own"), [("old", ""), ("new", ""), ("new", "old"), ("old", "other")])
def test_node_that_is_added_by_address_gets_the_catalog(processes: Processes, password: str, own: str) -> None:
    first = processes.node(cluster_enabled="yes", cluster_secret="s", availability_zone="a")
    new = processes.node(cluster_enabled="yes", cluster_secret="s", timeout="500")
    succeed("create", first.port)
    first.call("CONFIG", "SET", "requirepass", "old", "masterauth", "old")
    new.call("CONFIG", "SET", "requirepass", own, "masterauth", own)
    rotation = ["requirepass", password] * (password != "old")
    succeed("config", "set", "hz", 20, *rotation, "--cluster", first.port, "--password", "old")
    where = ("--cluster", first.port, "--password", password)
    address = f"redis://:{own}@127.0.0.1:{new.port}" if own else new.port
    assert "differs from most nodes in timeout." in succeed("add-node", address, "--replica", *where)
    assert succeed("config", "get", "hz", "masterauth", *where) == f"hz 20\nmasterauth {password}\n"
    succeed("acl", "check", *where)


def test_node_is_added_by_a_user_that_only_the_catalog_has(processes: Processes) -> None:
    create("--nodes", 1)
    users = f"user ops on >pw ~* &* +@all\nuser nodes on #{sha256(b'peer').hexdigest()} ~* &* +@all\n"
    login = ("--user", "ops", "--password", "pw")
    apply_users(users)
    apply_users(users + "user default off", "--masteruser", "nodes", "--masterauth", "peer", *login)
    succeed("add-node", "--replica", "--port", free_port(), *login)
    secret = str(DEFAULT_DIRECTORY.absolute() / "cluster.secret")
    new = processes.node(cluster_enabled="yes", cluster_databases="16", cluster_secret_file=secret)
    succeed("add-node", new.port, "--replica", *login)
    assert "3 users, the same on 3 nodes" in succeed("acl", "check", *login)


def test_backup_has_the_catalog_and_restore_applies_it_on_request() -> None:
    create("--nodes", 1, "--password", "old")
    apply_users("user app on >pw +@all ~* -catalog")
    succeed("config", "set", "hz", 20)
    succeed("backup", "saved")
    assert Path("saved/catalog.json").stat().st_mode & 0o777 == 0o600
    assert "lacks users and settings" in succeed("backup", "keys", "--user", "app", "--password", "pw")
    assert "has no users" in fail("restore", "keys", "--users")
    assert "is empty" in run("acl", "apply", "-", answer="").output
    apply_users("user default on >old ~* &* +@all")
    succeed("config", "set", "hz", 30, "requirepass", "new")
    for options, hz, has_user in (
        ([], 30, False),
        (["--settings"], 20, False),
        (["--users", "--allow-revoked-logins"], 20, True),
    ):
        succeed("restore", "saved", *options)
        assert (succeed("config", "get", "hz"), "app" in succeed("call", "acl", "users")) == (f"hz {hz}\n", has_user)
    succeed("stop")
    for path in (Path("saved/catalog.json"), *DEFAULT_DIRECTORY.rglob(CATALOG_NAME)):
        succeed("inspect", path.parent)
        path.write_bytes(path.read_bytes()[:-1])
        assert "is damaged" in one_line(fail("inspect", path.parent))


def test_standalone_server_gets_all_users_or_none() -> None:
    create("--standalone")
    result = run("acl", "apply", "-", answer="user bob on\nuser carl on <hunter2\n")
    assert "user carl" in result.output and "hunter2" not in result.output
    assert "empty name" in run("acl", "apply", "-", answer="user  on nopass\n").output
    assert succeed("call", "acl", "users") == "default\n"
    apply_users("user default on >pw ~* &* +@all\nuser app on")
    succeed("restart")
    assert "2 users" in succeed("acl", "check")


@pytest.mark.system
def test_new_local_node_gets_the_users_that_were_set_at_run_time() -> None:
    create("--nodes", 1)
    succeed("call", "acl", "setuser", "app", "on", ">secret", "+get", "~a*", "(+set ~b*)")
    succeed("call", "acl", "setuser", "default", "resetkeys", "~public*")
    assert "lacked the cluster's users" in succeed("add-node", "--port", free_port())
    succeed("restart")
    assert "2 users, the same on 2 nodes" in succeed("acl", "check")


def test_local_cluster_has_an_id_from_the_start() -> None:
    create("--nodes", 2)
    first, second = re.findall(r"cluster_id:(\w+)", succeed("call", "--all", "info", "cluster"))
    assert first == second


def test_restore_applies_no_limit_that_its_keys_exceed() -> None:
    create("--nodes", 1)
    succeed("call", "setrange", "large", 8_000_000, "x")
    succeed("config", "set", "maxmemory", "6mb", "--allow-eviction")
    succeed("backup", "saved")
    succeed("config", "unset", "maxmemory")
    succeed("call", "flushall")
    assert "--allow-eviction" in fail("restore", "saved", "--settings")
    assert "large" in succeed("call", "keys", "*")
    succeed("restore", "saved", "--replace", "--settings", "--allow-eviction")


@pytest.mark.parametrize("name", ["min-sync-replicas", "min-replicas-to-write"])
def test_restore_applies_no_setting_that_stops_all_writes(name: str) -> None:
    create("--nodes", 1, "--durability", "sync")
    succeed("config", "set", name, 1)
    succeed("backup", "saved")
    succeed("config", "set", name, 0)
    assert "would reject all writes" in one_line(fail("restore", "saved", "--settings"))
    succeed("add-node", "--replica", "--port", free_port())
    succeed("restore", "saved", "--settings")
    assert succeed("config", "get", name) == f"{name} 1\n"


@pytest.mark.parametrize("options", [("--set", "save="), ("--durability", "sync")])
def test_turning_persistence_off_needs_a_flag(options: tuple[str, ...]) -> None:
    create("--nodes", 1, *options)
    succeed("config", "set", "appendonly", "yes")
    succeed("call", "set", "key", 1)
    assert "--allow-data-loss" in fail("config", "set", "appendonly", "NO")
    if "sync" not in options:
        assert "stop saving" in fail("config", "unset", "appendonly")
    succeed("config", "set", "save", "")
    succeed("config", "set", "appendonly", "no", "--allow-data-loss")


def test_sync_mode_syncs_less_often_only_with_the_flag() -> None:
    create("--nodes", 1, "--durability", "sync")
    succeed("call", "set", "key", 1)
    assert "when all nodes are killed" in one_line(fail("config", "set", "appendfsync", "everysec"))
    for change in (("appendfsync", "no"), ("no-appendfsync-on-rewrite", "yes")):
        assert "when all nodes lose power" in one_line(fail("config", "set", *change))
    succeed("config", "set", "appendfsync", "everysec", "--allow-data-loss")
    succeed("config", "set", "appendfsync", "always")
