"""A local cluster is not tied to its path, and a node is not identified by its port."""

import errno
import json
import re
import shutil
from contextlib import chdir
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.backup.layout import Servers
from pyredis_cluster.errors import ClusterUnready
from pyredis_cluster.local.launcher import NodeCommand, prepare
from pyredis_cluster.shell.session import Session

from tests.support.dashboard import serve_dashboard
from tests.support.processes import free_port, wait_until

from .test_call import LIBRARY
from .test_cli import create, fail, run, succeed

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]


def delete_tree(path: str | Path) -> None:
    """Delete a directory, although a running node may write its files again meanwhile."""
    while Path(path).exists():
        try:
            shutil.rmtree(path)
        except OSError as error:
            if error.errno not in (errno.ENOTEMPTY, errno.ENOENT):
                raise


def read_pids() -> dict[str, list[int | None]]:
    clusters = json.loads(succeed("list", "--json"))
    return {Path(each["directory"]).name: [node["pid"] for node in each["nodes"]] for each in clusters}


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_running", [False, pytest.param(True, marks=pytest.mark.system)])
def test_renamed_project_starts_with_its_data(tmp_path: Path, is_running: bool) -> None:
    (old := tmp_path / "old").mkdir()
    (old / "mine.py").write_text("from pyredis_cluster.modules import Module\nmodule = Module('mine')")
    (old / "users.acl").write_text("user app on nopass\n")
    settings = [f"aclfile={old}/users.acl", f"logfile={old}/log", "appendonly=yes"]
    with chdir(old):
        create("--nodes", 1, "--tls", "--module", "mine.py", *(f"--set={each}" for each in settings))
        succeed("call", "set", "k", "kept")
        succeed("call", "config", "set", "tls-ca-cert-file", old / ".pyredis-cluster/tls/ca.crt")
        succeed("call", "config", "rewrite")
        if not is_running:
            succeed("stop")
    with chdir(old.rename(tmp_path / "néw [it's] 2")):
        if is_running:
            succeed("config", "set", "requirepass", "secret")
            succeed("add-node", "--replica", "--port", free_port())
            succeed("stop")
            assert not [*Path().rglob("node.pid")]
        succeed("start")
        assert succeed("call", "get", "k") == "kept\n"
        assert "app" in succeed("call", "acl", "users")
        assert "mine" in succeed("call", "module", "list")
        assert all(read_pids()[".pyredis-cluster"])
        assert not any(str(tmp_path) in path.read_text() for path in Path().rglob("*.conf"))


@pytest.mark.system
def test_copy_never_touches_the_original() -> None:
    first, second = create("--nodes", 2, directory="original")
    for line in ("set k original", "--all config rewrite"):
        succeed("call", "--dir", "original", *line.split())
    wait_until(lambda: run("call", "--dir", "original", "--all", "save").exit_code == 0, "no other save is running")
    succeed("stop", second, "--dir", "original")
    for name in ("copy", "doomed"):
        shutil.copytree("original", name, ignore=shutil.ignore_patterns("temp-*"))
    pids = read_pids()["original"]
    assert "another copy" in fail("restart", second, "--dir", "copy")
    assert "not running" in fail("kill", first, "--dir", "copy")
    assert "is stopped" in fail("chaos", "--dir", "copy")
    succeed("destroy", "--yes", "--dir", "doomed")
    assert read_pids() == {"original": pids, "copy": [None, None]}
    Path("link").symlink_to("original")
    succeed("stop", "--dir", "link")
    assert "2 local clusters" in fail("start", first)

    files = {path: path.read_bytes() for path in Path("original").glob("*/*")}
    succeed("start", "--dir", "copy")
    assert succeed("call", "--dir", "copy", "getset", "k", "copy") == "original\n"
    succeed("stop", "--dir", "copy")
    assert {path: path.read_bytes() for path in files} == files


def test_member_with_the_same_port_is_not_taken_for_a_local_node() -> None:
    (port,) = create("--nodes", 1)
    secret = Path(".pyredis-cluster/cluster.secret").absolute()
    remote = prepare(Path("remote"), [port], "127.0.0.2", [("bind-source-addr", "127.0.0.2")], NodeCommand())
    shutil.copy(secret, remote.directory)
    remote.start(remote.nodes, Access())
    succeed("add-node", address := f"127.0.0.2:{port}")
    local_id, remote_id = (succeed("call", "--cluster", each, "cluster", "myid").strip() for each in (port, address))
    pids = read_pids()
    for command in ("kill", "restart", "stop"):
        for name in (remote_id, address):
            assert "no local node" in fail(command, name)
    assert "not a local node" in fail("chaos")
    remote.stop(remote.nodes)
    assert "matches 2 nodes" in fail("del-node", port)
    assert read_pids() == pids
    succeed("kill", "--signal", "CONT", f"localhost:{port}")
    succeed("kill", local_id[:8])
    assert "Ready to accept" in succeed("logs", local_id)


@pytest.mark.long
def test_other_cluster_on_the_port_of_a_stopped_node_is_left_alone() -> None:
    first, second = create("--nodes", 2, "--replicas", 0, "--set", "cluster-require-full-coverage=no")
    seeds = [Address("127.0.0.1", port) for port in (first, second)]
    servers = Servers(seeds, Access())
    with servers.read(), Session(seeds, Access()) as session:
        session.connect()
    succeed("kill", first)
    create("--nodes", 1, "--port", first, directory="other")
    succeed("call", "--dir", "other", "set", "b", "theirs")
    Path("library").write_text(LIBRARY)
    Path("users").write_text("user app on nopass")
    calls = ("call flushall", "call keys *", "call scan 0", "call script load return", "call --all flushdb")
    for line in (*calls, "config set hz 20", "functions load library", "functions list", "acl apply users"):
        assert f"a different node is listening on {seeds[0]}" in " ".join(fail(*line.split()).split()), line
    with pytest.raises(ClusterUnready):
        servers.read()
    with session:
        session.connect()
        assert session.address == seeds[1]
    assert succeed("config", "get", "hz", "--dir", "other") == "hz 10\n"
    assert succeed("call", "--dir", "other", "get", "b") == "theirs\n"


@pytest.mark.long
def test_redirects_and_the_dashboard_stay_in_their_cluster() -> None:
    first, *_ = create("--nodes", 3, "--replicas", 0, "--set", "cluster-require-full-coverage=no")
    with serve_dashboard("--dir", Path(".pyredis-cluster").absolute()) as api:
        succeed("stop", first)
        create("--nodes", 1, "--port", first, directory="other")
        assert "a different node" in fail("call", "set", "b", "ours")
        wait_until(lambda: "a different node" in str(api.call("check")), "the dashboard has polled the port")
        assert "a different node" in api.call("command", line="flushall", database=0)["text"]
        api.post("command", line="set b ours", database=0)
    assert succeed("call", "--dir", "other", "dbsize") == "0\n"


def test_data_is_rescued_after_a_move_to_another_file_system() -> None:
    create("--nodes", 1, directory="old")
    for line in ("set deleted 1", "save"):
        succeed("call", "--dir", "old", *line.split())
    shutil.copytree("old", ".pyredis-cluster", ignore=shutil.ignore_patterns("temp-*"))
    for line in ("del deleted", "set added 1"):  # The node rejects writes once it notices that it cannot save.
        succeed("call", "--dir", "old", *line.split())
    delete_tree("old")
    assert "cannot save" in run("status").stderr
    for line in ("check", "restart", "restart --rolling"):
        assert "cannot save" in fail(*line.split())
    for step in re.findall(r"`pyredis-cluster (.*)`", fail("stop")):
        succeed(*step.split())
    succeed("restart")
    assert succeed("call", "keys", "*") == "added\n"
