"""A saved library that fails to load is disabled and reported. Its source is kept, and the data is served."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.node.execution.client import CLIENT_MIGRATION, CLIENT_PRIMARY
from pyredis_cluster.node.scripting import functions
from pyredis_cluster.node.scripting.functions import encode_dump, parse_dump

from tests.support.processes import Processes, ServerHandle, in_sync, wait_until

GOOD = b"#!lua name=good\nredis.register_function('good', function() return 1 end)"
FAILURES = {
    "error": "error()",
    "syntax": "(",
    "no functions": "",
    "timeout": "while true do end",
    "retained memory": "local s redis.register_function('bad', function() return s end) s = ('x'):rep(2e6)",
    "memory": "local s = 'x' while true do s = s .. s end",
}
HUNGRY = b"#!lua name=bad\nlocal s = ('x'):rep(3e6) redis.register_function('bad', function() return #s end)"
"""It loads unless lua-memory-max is SMALL."""
SMALL = "2mb"


def is_up(node: ServerHandle) -> bool:
    return b"cluster_state:ok" in node.call("CLUSTER", "INFO")


def check_disabled(call: Any, code: bytes) -> None:
    assert call("FCALL", "good", 0) == 1
    assert sorted(parse_dump(call("FUNCTION", "DUMP"))) == [code, GOOD]
    assert b"number_of_disabled_libraries:1\r\n" in call("INFO", "memory")
    [listed] = call("FUNCTION", "LIST", "LIBRARYNAME", "bad")
    assert listed[4:7] == [b"functions", [], b"error"]


@pytest.mark.parametrize("failure", FAILURES)
@pytest.mark.parametrize("way", ["stream", "restored stream", "migration", "administrator"])
def test_failing_library_is_disabled_until_it_is_replaced(
    make_node: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, way: str, failure: str
) -> None:
    if failure == "timeout":
        monkeypatch.setattr(functions, "SAVED_LOAD_TIMEOUT_NS", 0)  # GOOD ends before the first check.
    node, bad = (
        make_node(lua_memory_max=SMALL, enable_debug_command="yes"),
        f"#!lua name=bad\n{FAILURES[failure]}".encode(),
    )
    sender = node.connect()
    sender.flags |= {"migration": CLIENT_MIGRATION, "administrator": 0}.get(way, CLIENT_PRIMARY)
    if way in ("stream", "migration"):
        for code in (GOOD, bad):
            node.ask("FUNCTION", "LOAD", code, client=sender)
    else:
        node.ask("FUNCTION", "RESTORE", encode_dump([GOOD, bad]), client=sender)
    check_disabled(node.ask, bad)
    assert "The function library 'bad' failed to load" in caplog.text
    assert node.error("FCALL", "bad", 0).startswith("ERR Function not found. The library 'bad' is disabled here: ")
    assert node.ask("DEBUG", "RELOAD") == b"OK"
    check_disabled(node.ask, bad)
    assert node.ask("FUNCTION", "LOAD", "REPLACE", GOOD.replace(b"good", b"bad")) == b"bad"
    assert node.ask("FCALL", "bad", 0) == 1
    assert node.error("FCALL", "other", 0) == "ERR Function not found"


@pytest.mark.parametrize("way", ["stream", "restored stream", "administrator", "migration"])
def test_every_copy_resolves_a_name_conflict_alike(make_node: Any, way: str) -> None:
    rival = b"#!lua name=bad\nredis.register_function('GOOD', function() return 2 end)"
    node, replica = make_node(enable_debug_command="yes"), make_node()
    sender = node.connect()
    sender.flags |= {"migration": CLIENT_MIGRATION, "administrator": 0}.get(way, CLIENT_PRIMARY)
    if way == "migration":  # The target's library wins, although it is the earlier one.
        node.ask("FUNCTION", "LOAD", GOOD)
        node.ask("FUNCTION", "LOAD", rival, client=sender)
    elif way == "stream":
        for code in (rival, GOOD):
            node.ask("FUNCTION", "LOAD", code, client=sender)
    else:
        node.ask("FUNCTION", "RESTORE", encode_dump([rival, GOOD]), client=sender)
    check_disabled(node.ask, rival)
    replica.client.flags |= CLIENT_PRIMARY
    for args in node.recorder.commands:
        replica.run(*args)
    check_disabled(replica.ask, rival)
    assert node.ask("DEBUG", "RELOAD") == b"OK"
    check_disabled(node.ask, rival)


def test_application_cannot_store_a_failing_library(node: Any) -> None:
    node.ask("ACL", "SETUSER", "default", "-@admin", "-@dangerous")
    assert node.error("FUNCTION", "RESTORE", encode_dump([GOOD, b"#!lua name=bad\n"])) == "ERR No functions registered"
    assert node.ask("FUNCTION", "LIST") == []


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_replica_syncs_and_restarts_with_a_failing_library(processes: Processes, appendonly: str) -> None:
    primary = processes.node(repl_diskless_sync_delay="0", enable_debug_command="yes")
    for words in (("SET", "k", "v"), ("FUNCTION", "LOAD", HUNGRY), ("FUNCTION", "LOAD", GOOD)):
        primary.call(*words)
    replica = processes.node(lua_memory_max=SMALL, appendonly=appendonly, enable_debug_command="yes")
    replica.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: in_sync(primary, replica), "the replica has synced")
    primary.call("FUNCTION", "LOAD", "REPLACE", HUNGRY)
    wait_until(lambda: in_sync(primary, replica), "the replica has followed")
    replica.call("REPLICAOF", "NO", "ONE")
    check_disabled(replica.call, HUNGRY)
    wait_until(lambda: appendonly == "no" or replica.has_complete_aof(), "the AOF is complete")
    replica.call("SAVE")
    replica.stop()
    replica.start()
    assert replica.call("GET", "k") == b"v"
    check_disabled(replica.call, HUNGRY)


@pytest.mark.exhaustive
@pytest.mark.parametrize("tool", ["restore", "add-node", "import"])
def test_tools_copy_a_failing_library(processes: Processes, tmp_path: Path, tool: str) -> None:
    def run(*arguments: object) -> str:
        result = CliRunner().invoke(cli, [*map(str, arguments)])
        assert result.exit_code == 0, result.output
        return " ".join(result.output.split())

    source, target = processes.node(cluster_enabled="yes"), processes.node(cluster_enabled="yes", lua_memory_max=SMALL)
    for node in (source,) if tool == "add-node" else (source, target):
        node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until(partial(is_up, node), "the node is up")
    for code in (HUNGRY, GOOD):
        source.call("FUNCTION", "LOAD", code)
    old, new = (f"127.0.0.1:{node.port}" for node in (source, target))
    if tool == "restore":
        run("backup", "--cluster", old, tmp_path / "backup")
        run("restore", "--cluster", new, tmp_path / "backup")
    elif tool == "import":
        run("import", old, "--cluster", new, "--cutover")
    else:
        run("add-node", new, "--cluster", old)
    check_disabled(target.call, HUNGRY)
    assert "failed to load 1 of its function libraries" in run("check", "--cluster", new)
