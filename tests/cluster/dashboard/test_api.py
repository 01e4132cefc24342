"""The dashboard's API against a real cluster: its data, its actions and who may use them."""

import select
import socket
import ssl
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest
from click.testing import CliRunner
from pyredis_cluster import ClusterClient
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.testing import LocalCluster

from tests.support.dashboard import Api, directory_of, serve_dashboard
from tests.support.processes import Certificates, wait_until

pytestmark = pytest.mark.system

ENDPOINTS = [
    "cluster",
    "history",
    "events",
    "check",
    "slots",
    "slow-commands",
    "hot-keys",
    "big-keys",
    "scan",
    "key",
    "indexes",
    "search",
    "command",
    "preview",
    "confirm",
]
VIEWER = "on >secret resetkeys ~public:* -@all +@read +@connection +info +cluster|nodes +cluster|info +cluster|events"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3, 1, password="admin") as cluster:
        with ClusterClient.from_url(cluster.url) as client:
            client.mset({f"key:{number}": number for number in range(300)})
            client.mset({b"\xff\x00<b>": b"\x1b[2J", "public:1": "open", "big": "x" * 2_000_000})
        yield cluster


@pytest.fixture(scope="module")
def api(cluster: LocalCluster) -> Iterator[Api]:
    with serve_dashboard("--dir", directory_of(cluster)) as api:
        yield api


@pytest.fixture(scope="module")
def login_api(cluster: LocalCluster) -> Iterator[Api]:
    with serve_dashboard("--dir", directory_of(cluster), "--login") as api:
        yield api


def set_user(cluster: LocalCluster, name: str, rules: str) -> None:
    for node in cluster.nodes:
        node.call("ACL", "SETUSER", name, *rules.split())


def run(api: Api, line: str) -> str:
    reply = api.post("command", line=line, database=0)[1]
    return reply.get("text") or reply["error"]


def test_every_endpoint_needs_the_token(api: Api) -> None:
    for token in ("", "wrong", api.token[:-1]):
        assert {replace(api, token=token).post(name)[0] for name in (*ENDPOINTS, "login")} == {401}


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"Host": "rebound.example"}, 400),
        ({"Origin": "http://evil.example"}, 403),
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "null"}, 403),
        ({"Content-Type": "text/plain"}, 415),
    ],
)
def test_requests_from_other_sites_are_rejected(api: Api, headers: dict[str, str], status: int) -> None:
    found, sent, _ = api.request("POST", "/api/cluster", "{}", **headers)
    assert found == status
    assert sent["content-security-policy"].startswith("default-src 'none'")


def test_malformed_requests_are_rejected(api: Api) -> None:
    for body in ("", "[]", "[" * 50_000, '{"line": 1, "database": 0}', '{"line": "PING", "database": true}'):
        assert api.request("POST", "/api/command", body)[0] == 400
    assert api.post("command", line="x" * 70_000)[0] == 413
    assert api.post("command", line='"', database=0)[0] == 409
    assert api.post("preview", action="kill", node="--help")[0] == 409
    assert api.post("preview", action="destroy")[0] == 409
    assert api.request("GET", "/../app.py")[0] == api.request("GET", "/%2e%2e/app.py")[0] == 404


def test_key_browser_pages_through_all_shards(api: Api) -> None:
    cursor, pages = "0", []
    while not pages or cursor != "0":
        page = api.call("scan", cursor=cursor, pattern="key:*", database=0)
        cursor = page["cursor"]
        pages.append(page["keys"])
    assert len(pages) > 2
    assert {row["key"] for page in pages for row in page} == {f'"key:{number}"' for number in range(300)}


def test_binary_keys_and_values_are_quoted(api: Api) -> None:
    [key] = [row["key"] for row in api.call("scan", cursor="0", pattern="*<b>", database=0)["keys"]]
    assert key == r'"\xff\x00<b>"'
    assert api.call("key", key=key, database=0)["value"] == r'"\x1b[2J"'


def test_replies_are_bounded(api: Api) -> None:
    assert len(api.call("key", key="big", database=0)["value"]) == 4096 + 2
    assert "larger than" in run(api, "GET big")
    assert "lasting connection" in run(api, "MONITOR")


@pytest.mark.parametrize("name", ["EVAL", "EVAL_RO"])
def test_forged_redirect_is_not_followed(api: Api, name: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as thief:
        redirect = f"MOVED 1 127.0.0.1:{thief.getsockname()[1]}"
        assert run(api, f"""{name} "return redis.error_reply('{redirect}')" 0""") == f"(error) {redirect}"
        assert not select.select([thief], [], [], 0)[0]


@pytest.mark.long
def test_reports_cover_the_cluster(api: Api, cluster: LocalCluster) -> None:
    assert api.call("big-keys")["rows"][0]["key"] == '"big"'
    node = cluster.nodes[4]
    node.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
    node.call("ECHO", "slow")
    node.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000)
    assert '"ECHO" "slow"' in [row["command"] for row in api.call("slow-commands")["rows"]]
    assert api.call("hot-keys")["missing"] == []
    assert None not in api.call("slots")["memory"]
    assert "problem" not in {group["severity"] for group in api.call("check")["findings"]}


def test_read_only_is_enforced_by_the_server(cluster: LocalCluster) -> None:
    with serve_dashboard("--cluster", cluster.url, "--read-only") as api:
        assert run(api, "get key:7") == '"7"'
        for line in (
            *("SET a 1", "getdel key:7", "GETEX key:7 EX 1", "SORT a STORE b", "FLUSHALL", "PUBLISH a b", "SHUTDOWN"),
            *("EVAL_RO 'return 1' 0", "CONFIG GET requirepass", "CONFIG SET hz 1", "CLUSTER FAILOVER", "SLOWLOG RESET"),
            *("DEBUG SLEEP 1", "ACL LIST", "XREADGROUP GROUP a b STREAMS c >", "MEMORY PURGE", "UNKNOWN"),
        ):
            assert api.post("command", line=line, database=0)[0] == 403, line
        assert api.post("preview", action="rebalance")[0] == api.post("confirm", ticket="")[0] == 403


def test_acl_user_has_only_its_own_rights(login_api: Api, cluster: LocalCluster) -> None:
    set_user(cluster, "viewer", VIEWER)
    viewer = login_api.log_in("viewer", "secret")
    assert run(viewer, "GET public:1") == '"open"'
    assert "NOPERM" in run(viewer, "GET key:1")
    assert "NOPERM" in run(viewer, "SET public:1 x")
    assert viewer.post("key", key="key:1", database=0)[0] == 409
    assert viewer.call("scan", cursor="0", pattern="key:1", database=0)["keys"] == []
    assert viewer.call("slow-commands")["rows"] == []
    assert {row["key"] for row in viewer.call("big-keys")["rows"]} <= {'"public:1"'}
    node_id = viewer.nodes()[cluster.nodes[0].port]["node_id"]
    for action in ("kill", "restart", "failover", "reshard", "rebalance"):
        assert "no permissions" in viewer.post("preview", action=action, node=node_id, slots=1)[1]["error"]
    assert "cannot rebalance by" in viewer.post("preview", action="rebalance", by="--help")[1]["error"]
    set_user(cluster, "viewer", "+cluster|migrateslots")
    # The command line runs as the user too, and a reshard needs more than that one permission.
    assert "NOPERM" in viewer.post("preview", action="reshard", node=node_id, slots=1)[1]["error"]
    viewer.call("logout")
    assert viewer.post("cluster")[0] == 401


@pytest.mark.long
def test_login_needs_a_password_and_the_right_to_monitor(login_api: Api, cluster: LocalCluster) -> None:
    set_user(cluster, "open", "on nopass +@all")
    set_user(cluster, "app", "on >secret +@all -info")
    for username, password in (("default", ""), ("default", "wrong"), ("open", "any"), ("app", "secret")):
        assert login_api.post("login", username=username, password=password)[0] == 401
    assert login_api.post("cluster")[0] == 401


@pytest.mark.long
def test_session_ends_when_its_user_is_disabled(login_api: Api, cluster: LocalCluster) -> None:
    set_user(cluster, "leaver", VIEWER)
    leaver = login_api.log_in("leaver", "secret")
    set_user(cluster, "leaver", "off")
    wait_until(lambda: leaver.post("cluster")[0] == 401, "the session ends")


@pytest.mark.long
def test_key_browser_skips_an_unreachable_shard() -> None:
    with LocalCluster(3, 0) as cluster, serve_dashboard("--cluster", cluster.url) as api:
        for key in "abc":
            cluster.primary_for(key).call("SET", key, 1)
        victim = cluster.primary_for("b")
        victim.freeze()
        wait_until(lambda: api.nodes()[victim.port]["keys"] is None, "it is unreachable")
        page = api.call("scan", cursor="0", pattern="*", database=0)
        assert [row["key"] for row in page.pop("keys")] == ['"a"', '"c"']
        assert page == {"cursor": "0", "missing": [f"127.0.0.1:{victim.port} is unreachable"]}


@pytest.mark.long
def test_documented_permissions_suffice_for_the_dashboards_own_user(cluster: LocalCluster) -> None:
    shared = "+info +cluster|nodes +cluster|info +cluster|events"
    set_user(cluster, "own", f"on >secret {shared} +ping +cluster|getslotmigrations +acl|getuser +acl|dryrun")
    set_user(cluster, "operator", f"on >secret {shared} +shutdown")
    with serve_dashboard("--dir", directory_of(cluster), "--login", "--user", "own", "--password", "secret") as api:
        operator = api.log_in("operator", "secret")
        wait_until(lambda: operator.call("events")["events"], "a poll succeeds")
        node = operator.nodes()[cluster.nodes[0].port]
        assert node["state"] == "ok"
        assert "SIGKILL" in operator.call("preview", action="kill", node=node["node_id"])["text"]


def test_other_interfaces_need_https(cluster: LocalCluster) -> None:
    result = CliRunner().invoke(cli, ["dashboard", "--cluster", cluster.url, "--bind", "0.0.0.0"])
    assert result.exit_code == 1
    assert "--https-cert" in result.output


@pytest.mark.long
def test_https_dashboard_manages_a_sync_cluster_with_tls(certificates: Certificates) -> None:
    https = ("--https-cert", certificates.server.certificate, "--https-key", certificates.server.key)
    with (
        LocalCluster(3, 1, tls=True, durability="sync") as cluster,
        serve_dashboard("--dir", directory_of(cluster), *https) as api,
    ):
        api = replace(api, tls=ssl.create_default_context(cafile=certificates.authority.certificate_path))
        assert api.url.startswith("https://")
        assert run(api, "SET a 1") == "OK"
        assert len(api.call("cluster")["status"]["shards"][0]["sync"]["members"]) == 2
        replica_id = api.nodes()[cluster.nodes[3].port]["node_id"]
        api.call("confirm", ticket=api.call("preview", action="failover", node=replica_id)["ticket"])
        assert "is now the primary" in api.finish_job()["output"]


@pytest.mark.long
def test_action_runs_once_and_only_as_previewed() -> None:
    with LocalCluster(3, 1) as cluster, serve_dashboard("--cluster", cluster.url) as api:
        replica = cluster.nodes[3]
        request = {"action": "failover", "node": api.nodes()[replica.port]["node_id"]}
        assert "only on a local cluster" in api.post("preview", **request | {"action": "kill"})[1]["error"]
        assert "would replace" in api.call("preview", **request)["text"]
        assert api.post("confirm", ticket="guessed")[0] == 409
        assert replica.call("ROLE")[0] == b"slave"

        ticket = api.call("preview", **request)["ticket"]
        cluster.nodes[5].kill()
        wait_until(lambda: api.nodes()[cluster.nodes[5].port]["state"] != "ok", "the dashboard notices")
        assert "has changed" in api.post("confirm", ticket=ticket)[1]["error"]

        ticket = api.call("preview", **request)["ticket"]
        api.call("confirm", ticket=ticket)
        assert api.post("confirm", ticket=ticket)[0] == 409
        assert api.finish_job()["exit_code"] == 0
        assert replica.call("ROLE")[0] == b"master"


@pytest.mark.long
def test_frozen_node_delays_nothing_and_total_outage_is_shown() -> None:
    with LocalCluster(3, 1) as cluster, serve_dashboard("--cluster", cluster.url) as api:
        seed, *others = cluster.nodes
        seed.freeze()
        deadline_s = time.monotonic() + 8
        while (started_s := time.monotonic()) < deadline_s:
            ages_s = sorted(node["age_s"] for node in api.call("cluster")["last_seen"].values())
            assert time.monotonic() - started_s < 1.5  # Waiting for the frozen node would take 3 s.
            assert ages_s[-2] < 2.5
            time.sleep(0.1)
        assert ages_s[-1] > 7
        assert api.nodes()[seed.port]["state"] == "failed"
        assert api.call("big-keys")["missing"] == [f"127.0.0.1:{seed.port} is unreachable"]

        for node in others:
            node.kill()
        wait_until(lambda: all(node["keys"] is None for node in api.nodes().values()), "all are unreachable")
        assert len(api.nodes()) == 6
        assert sum(len(shard["replicas"]) for shard in api.call("cluster")["status"]["shards"]) == 2
        assert any(event["failover"] for event in api.call("events")["events"])
        assert api.post("command", line="PING", database=0)[0] == 409


@pytest.mark.long
def test_added_and_removed_nodes_are_followed() -> None:
    with LocalCluster(3, 0) as cluster, serve_dashboard("--dir", directory_of(cluster)) as api:
        where = ["--dir", str(directory_of(cluster))]
        port = int(CliRunner().invoke(cli, ["add-node", *where]).output.split()[0].rpartition(":")[2])
        try:
            wait_until(lambda: api.nodes().get(port, {}).get("state") == "ok", "the node appears")
            assert CliRunner().invoke(cli, ["del-node", str(port), "--keep-process", *where]).exit_code == 0
            wait_until(lambda: port not in api.nodes(), "the node disappears")
        finally:
            CliRunner().invoke(cli, ["kill", str(port), *where])


@pytest.mark.system
def test_indexes_are_listed_and_queried_as_the_user(cluster: LocalCluster, api: Api, login_api: Api) -> None:
    with ClusterClient.from_url(cluster.url, socket_timeout=60) as client:
        for number in range(12):
            client.hset(f"doc:{number}", mapping={"t": "café \x1b", "v": b"\xff" * 8})
        # Each node loads its search engine now, which can take longer than the dashboard waits.
        client.execute_command(*b"FT.CREATE i\xff PREFIX 1 doc: SCHEMA t TEXT SORTABLE".split())
        client.execute_command("FT.SEARCH", b"i\xff", "*", "TIMEOUT", 60_000)
    request = {"database": 0, "index": r'"i\xff"', "query": "café", "page": 1}
    try:
        page = api.post("search", **request)[1]
        assert (page["total"], len(page["rows"]), page["has_more"]) == (12, 2, False)
        assert page["rows"][0]["fields"] == [["t", r"café \x1b"], ["v", "(8 bytes)"]]
        [index] = api.post("indexes", database=0)[1]["rows"]
        assert (index["name"], index["documents"], index["fields"]) == (request["index"], 12, [["t", "TEXT"]])
        assert api.post("search", **request | {"query": "("})[0] == 409

        set_user(cluster, "searcher", VIEWER)
        viewer = replace(login_api, token=login_api.post("login", username="searcher", password="secret")[1]["token"])
        assert viewer.post("indexes", database=0)[1]["rows"] == []
        assert "NOPERM" in viewer.post("search", **request)[1]["error"]
    finally:
        run(api, r'FT.DROPINDEX "i\xff" DD')
