"""`call` and `open` cover the whole cluster, in any database, and take URLs."""

from collections.abc import Iterator

import pytest
from click.testing import Result
from pyredis_cluster.testing import LocalCluster, LocalNode

from .test_cli import run

KEYS = sorted(f"key:{number}" for number in range(40))
LIBRARY = "#!lua name=mine\nredis.register_function('one', function() return 1 end)"


@pytest.fixture(scope="module")
def shared(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(3, 1, password="p@ss word", users={"reader": "~* +@read +@connection"}) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: LocalCluster) -> LocalCluster:
    shared.reset()
    pipe(shared.url, *(f"set {key} 1" for key in KEYS))
    return shared


def call(url: str, *args: object) -> Result:
    return run("call", "--cluster", url, *args)


def pipe(url: str, *lines: str) -> list[str]:
    result = run("open", url, answer="\n".join(lines))
    assert result.exit_code == 0, result.output
    return result.output.splitlines()


@pytest.mark.parametrize("index", [0, 4], ids=["primary", "replica"])
def test_keyspace_commands_cover_all_shards(cluster: LocalCluster, index: int) -> None:
    url = cluster.nodes[index].url
    assert call(url, "dbsize").output == "40\n"
    assert sorted(call(url, "keys", "*").output.split()) == KEYS
    assert pipe(url, "dbsize", "flushall", "dbsize", "set a 1", "randomkey") == ["40", "OK", "0", "OK", "a"]


def test_commands_are_split_by_slot_except_in_a_transaction(cluster: LocalCluster) -> None:
    lines = "mset a 1 b 2 c 3 {a}x 4", "mget c a none {a}x b a", "exists a b a none", "del a b none"
    assert pipe(cluster.url, *lines) == ["OK", "3", "1", "", "4", "2", "1", "3", "2"]
    for line in "multi\nmset a 1 b 2\nexec", "msetnx a 1 b 2", "mset a 1 b 2 c":
        assert "CROSSSLOT" in run("open", cluster.url, answer=line).output
    assert pipe(cluster.url, "exists a b") == ["0"]


def test_only_a_node_local_command_names_its_node(cluster: LocalCluster) -> None:
    node = cluster.nodes[1]
    for line in ("config set maxmemory 0", "acl log reset", "memory purge", "eval return(1) 0", "info"):
        result = call(node.url, *line.split())
        assert f"Ran on 127.0.0.1:{node.port} only" in result.stderr
        assert "Ran on" not in result.stdout
    for line in ("get a", "memory usage a", "eval return(1) 1 a", "json.get a", "xread streams a 0", "publish a b"):
        assert call(node.url, *line.split()).stderr == ""
    for line in ("catalog set maxmemory 0", "catalog unset maxmemory", "ft._list", "ts.queryindex a=b"):
        assert "Ran on" not in call(node.url, *line.split()).stderr
    assert call(cluster.gateway_url, "config", "set", "maxmemory", 0).output == "OK\n"


def test_scan_continues_through_all_shards(cluster: LocalCluster) -> None:
    cursor, found = "0", []
    for _ in range(100):
        cursor, *keys = call(cluster.url, "scan", cursor, "count", 5).output.split()
        found += keys
        if cursor == "0":
            break
    assert (cursor, sorted(set(found))) == ("0", KEYS)


def test_scripts_and_functions_are_loaded_on_all_shards(cluster: LocalCluster) -> None:
    partial = cluster.nodes[0].call("SCRIPT", "LOAD", "return 2").decode()
    digest = call(cluster.url, "script", "load", "return 1").output.strip()
    assert call(cluster.url, "script", "exists", digest, partial).output.split() == ["1", "0"]
    assert call(cluster.url, "function", "load", LIBRARY).output == "mine\n"
    assert set(pipe(cluster.url, *(f"fcall one 1 {key}" for key in KEYS))) == {"1"}


def test_a_shard_that_fails_is_named(cluster: LocalCluster) -> None:
    cluster.nodes[1].fail_next("DBSIZE", "LOADING please wait")
    result = call(cluster.url, "dbsize")
    expected = f"ERR DBSIZE succeeded on 2 of 3 primaries; 127.0.0.1:{cluster.nodes[1].port}: LOADING please wait\n"
    assert (result.exit_code, result.output) == (1, expected)
    assert call(cluster.url, "flushall", "nonsense").output == "ERR syntax error\n"


def test_a_user_who_cannot_list_the_shards_gets_no_partial_answer(cluster: LocalCluster) -> None:
    result = call(cluster.url_for("reader"), "dbsize")
    assert (result.exit_code, "needs CLUSTER NODES" in result.output) == (1, True)


def test_the_database_comes_from_the_option_or_the_url(cluster: LocalCluster) -> None:
    assert call(cluster.url, "-n", 2, "set", "a", "two").output == "OK\n"
    assert call(f"{cluster.url}/2", "keys", "*").output == "a\n"
    assert call(f"{cluster.url}/2", "-n", 0, "dbsize").output == "40\n"
    assert sorted(call(cluster.url, "-n", 2, "--primaries", "dbsize").output.split()[2::3]) == ["0", "0", "1"]
    assert run("open", "-n", 2, cluster.url, answer="get a\nflushdb\nselect 0\ndbsize").output == "two\nOK\nOK\n40\n"
    assert "out of range" in call(cluster.url, "-n", 99, "dbsize").output


def test_a_gateway_and_a_standalone_server_are_asked_directly(cluster: LocalCluster) -> None:
    assert pipe(cluster.gateway_url, "set a 1", "dbsize") == ["OK", "1"]
    with LocalNode(tls=True) as node:
        assert pipe(node.url, "set a 1", "dbsize") == ["OK", "1"]


def test_help_lists_groups_that_it_can_describe(cluster: LocalCluster) -> None:
    groups = pipe(cluster.url, "help")[-1].removeprefix("Groups: ").split(", ")
    assert "@string" in groups
    assert "  group: string" in pipe(cluster.url, *(f"help {group}" for group in groups))


def test_status_counts_only_the_applications_slow_commands(cluster: LocalCluster) -> None:
    node = cluster.primary_for("a")
    node.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
    node.call("SLOWLOG", "RESET")
    node.call("INFO")
    node.call("GET", "a")
    assert f"127.0.0.1:{node.port} (1)" in run("status", "--cluster", cluster.url).output


def test_a_malformed_url_is_not_echoed() -> None:
    result = run("status", "--cluster", "redis://user:hunter2")
    assert (result.exit_code, "hunter2" in result.output) == (2, False)


def test_select_in_a_transaction_applies_to_later_commands(cluster: LocalCluster) -> None:
    assert pipe(cluster.url, "multi", "select 4", "exec", "set k 1", "flushdb", "select 0", "dbsize")[-1] == "40"


@pytest.mark.parametrize("lines", [["multi", "set b 1", "exec"], ["watch b"], ["get b"]], ids=lambda lines: lines[0])
def test_watch_is_not_lost_by_following_a_redirect(cluster: LocalCluster, lines: list[str]) -> None:
    result = run("open", cluster.url, answer="\n".join(["watch a", "set a 2", *lines, "multi", "set a 3", "exec"]))
    assert "MOVED" in result.output
    assert call(cluster.url, "exists", "b").output == "0\n"
    assert call(cluster.url, "get", "a").output == ("3\n" if lines[0] == "multi" else "2\n")
