"""The commands in each section of docs/runbooks/ repair a cluster that really has the section's fault.

A block shows only some lines of each command's output, and `...` stands for any text.
"""

import re
import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from pyredis_cluster import ClusterClient
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.durability import wait_for_aof
from pyredis_cluster.local.directory import DEFAULT_DIRECTORY
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.cluster.cli.conftest import in_empty_directory  # noqa: F401
from tests.cluster.cli.test_cli import run, succeed
from tests.support.docs import ROOT, Block, Runner, blocks_for
from tests.support.processes import pass_second

from .test_docs_examples import Folder, split_commands

KEYS = [f"key:{number}" for number in range(100)]
DOCUMENTED_TIME = "2026-05-17T09:30:12Z"
CHECK_ATTEMPTS = 60
NO_REPLICAS = "--nodes 4 --replicas 0"


class Outage:
    """A cluster with KEYS in the working directory. Its methods take the documented ports."""

    def __init__(self, options: str) -> None:
        self._folder = Folder(Path.cwd())
        self._flush_time = DOCUMENTED_TIME
        self.run(f"create --port 7000 {options}")
        for member in LaunchedCluster.load(DEFAULT_DIRECTORY).wait_until_ready(Access()):
            with member.connection:
                wait_for_aof(member.connection)
        with ClusterClient("127.0.0.1", self._folder.port) as client:
            client.mset(dict.fromkeys(KEYS, 1))
            client.set("b", "the last write of 7000")
        self.run("check --data")

    def run(self, *lines: str) -> None:
        for line in lines:
            succeed(*self._folder.with_ports(line).split())

    def locate(self, port: int) -> Path:
        return DEFAULT_DIRECTORY / self._folder.with_ports(str(port))

    def follow_block(self, block: Block) -> None:
        with ExitStack() as second_terminal:
            for line, expected in split_commands(block):
                if line.endswith("# in a second terminal"):
                    second_terminal.enter_context(self._folder.serve(self._folder.with_ports(line), expected.strip()))
                else:
                    self.follow(line, expected)

    def follow(self, line: str, expected: str = "") -> None:
        """Run a documented command. Repeat `check`, as an operator would while the nodes react."""
        command, _, comment = self._folder.with_ports(line).replace(DOCUMENTED_TIME, self._flush_time).partition("  # ")
        program, *args = command.split()
        if program != "pyredis-cluster" or re.search(r"[|$]", command):
            subprocess.run(["bash", "-c", command], check=True)
            return
        patterns = [re.escape(each).replace(r"\.\.\.", ".*") for each in self._folder.with_ports(expected).splitlines()]
        for _ in range(CHECK_ATTEMPTS if args == ["check"] else 1):
            result = run(*args, answer="y\n")
            has_lines = all(re.search(each, result.output) for each in patterns)
            if has_lines and result.exit_code == int(comment == "exits with 1"):
                self._flush_time = min(re.findall(r"FLUSHALL at (\S+Z)", result.output), default=self._flush_time)
                return
            time.sleep(0.5)
        pytest.fail(f"{command}\n{result.output}")


def flush_later(outage: Outage) -> None:
    pass_second()  # An AOF cannot undo a flush of the second in which it starts.
    outage.run("call flushall")


def fail_a_save(outage: Outage) -> None:
    (snapshot := outage.locate(7000) / "dump.rdb").unlink(missing_ok=True)
    snapshot.mkdir()
    outage.run("call --cluster 7000 bgsave")


def damage(outage: Outage, *ports: int) -> None:
    outage.run("call set b later", "check --data", "kill --signal STOP 7000 7003", "kill 7000 7003")
    for port in ports:
        for path in outage.locate(port).glob("appendonlydir/*.incr.aof"):
            path.write_bytes(path.read_bytes().replace(b"the last write", b"THE LAST WRITE"))
    outage.run("start 7000")
    if 7003 in ports:
        outage.run("stop 7005", "start 7003")  # With every node running, `start` would wait for the shard.
        outage.follow("pyredis-cluster check  # exits with 1", "has rejected its data files. Its log")


def damage_after_shutdown(outage: Outage) -> None:
    outage.run("stop 7000")
    [path] = outage.locate(7000).glob("appendonlydir/*.incr.aof")
    path.write_bytes(path.read_bytes().replace(b"key:", b"KEY:"))
    outage.follow("pyredis-cluster inspect .pyredis-cluster/7000  # exits with 1", "would lose nothing")


def replace_disks(outage: Outage, *ports: int) -> None:
    outage.run("kill 7003")
    for port in ports:
        outage.run(f"kill {port}")
        shutil.rmtree(outage.locate(port))
        outage.locate(port).mkdir()


def lose_named_administrator(outage: Outage) -> None:
    Path("lost.acl").write_text("user default on nopass ~* &* +@all\nuser admin on >forgotten ~* &* +@all\n")
    outage.run("acl apply lost.acl", "config set masteruser admin masterauth forgotten")
    users = "user default on nopass ~* +@read +@write +@connection\nuser admin on >forgotten ~* &* +@all\n"
    succeed("call", "--user", "admin", "--password", "forgotten", "catalog", "set", "users", users)


def run_lines(*lines: str) -> Callable[[Outage], None]:
    return lambda outage: outage.run(*lines)


FAULTS: dict[str, tuple[str, Callable[[Outage], None]]] = {
    "Start the shard's nodes": ("", run_lines("kill 7003", "kill 7000")),
    "If the primary is gone for good": ("", run_lines("kill 7003", "kill 7000")),
    "If the replica is gone for good": (
        "",
        run_lines("kill --signal STOP 7000 7003", "kill 7000 7003", "start 7000"),
    ),
    "If the whole shard is gone for good": ("", run_lines("kill 7003", "kill 7000")),
    "Bring the nodes back": ("", run_lines("kill 7004 7005", "kill 7000")),
    "If the nodes are gone for good": ("", lambda outage: replace_disks(outage, 7004, 7005, 7000)),
    "The disk is full": ("", fail_a_save),
    "If another node has a good copy": ("", lambda outage: damage(outage, 7000)),
    "If no good copy is left": ("", lambda outage: damage(outage, 7000, 7003)),
    "A disk was replaced": ("", lambda outage: replace_disks(outage, 7000)),
    "A primary is out of memory": ("", run_lines("call --cluster 7000 config set maxmemory 1")),
    "A primary has too few replicas": ("--set min-sync-replicas=1", run_lines("kill 7003")),
    "If a local cluster remembers the password": ("", run_lines("config set requirepass forgotten")),
    "Set a new password": ("", run_lines("call catalog set requirepass forgotten")),
    "Add an administrator": ("", lose_named_administrator),
    "Replay the AOFs": ("", flush_later),
    "Restore a backup": ("", run_lines("backup backups/today", "call flushall")),
}
"""The options of `create` and the fault for each heading."""
CASES = [
    *(pytest.param(heading, *fault, id=heading) for heading, fault in FAULTS.items()),
    pytest.param("If no good copy is left", NO_REPLICAS, damage_after_shutdown, id="Damage without replicas"),
    pytest.param("Set a new password", NO_REPLICAS, FAULTS["Set a new password"][1], id="Password without replicas"),
]


def find_heading(block: Block) -> str:
    lines = (ROOT / block.page).read_text().splitlines()[: block.line]
    return next(line.lstrip("# ") for line in reversed(lines) if line.startswith("#"))


def test_every_section_with_commands_has_a_fault() -> None:
    assert {*map(find_heading, blocks_for(Runner.RUNBOOK))} == FAULTS.keys()


@pytest.mark.exhaustive
@pytest.mark.requires("bash")
@pytest.mark.usefixtures("in_empty_directory")
@pytest.mark.parametrize(("heading", "options", "cause_fault"), CASES)
def test_commands_repair_the_fault(
    heading: str, options: str, cause_fault: Callable[[Outage], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    cause_fault(outage := Outage(options))
    for block in blocks_for(Runner.RUNBOOK):
        if find_heading(block) == heading:
            outage.follow_block(block)
    if cause_fault is lose_named_administrator:
        succeed("call", "--user", "admin", "--password", "forgotten", "acl", "list")  # The other users are kept.
        monkeypatch.setenv("PYREDIS_CLUSTER_USER", "rescue")
        monkeypatch.setenv("PYREDIS_CLUSTER_PASSWORD", "NEW")
    if cause_fault is not fail_a_save:  # The disk still fails.
        outage.follow("pyredis-cluster check")
    assert all(node.alive for node in LaunchedCluster.load(DEFAULT_DIRECTORY).nodes)
    outage.run("call set b again")
    assert (int(succeed("call", "exists", *KEYS)) < len(KEYS)) == ("whole shard" in heading)


@pytest.mark.usefixtures("in_empty_directory")
@pytest.mark.system
def test_files_of_stopped_nodes_are_kept_until_destroy() -> None:
    outage = Outage("")
    outage.run("stop 7003 7004", "del-node 7003", "del-node 7004 --keep-process", "del-node 7004")
    assert "4 of 4 running" in succeed("start")
    assert len([*DEFAULT_DIRECTORY.glob("removed-node-*/dump.rdb")]) == 2
    outage.run("destroy --yes")
    assert not DEFAULT_DIRECTORY.exists()
