"""`verify` on real processes."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyredis_cluster.chaos.arena import Injection
from pyredis_cluster.chaos.checks import check_history
from pyredis_cluster.chaos.faults import FAULTS
from pyredis_cluster.chaos.history import FaultEvent, History, LossWindow, Operation, Outcome, Snapshot
from pyredis_cluster.chaos.models import MODELS
from pyredis_cluster.chaos.verify import CLIENT_KINDS, VerifyOptions, run_verify
from pyredis_cluster.cli.commands.main import cli

pytestmark = pytest.mark.system

ONE_EPISODE = VerifyOptions(duration_s=0, seed=1, large_key_size=1_000, durability="async")


@pytest.mark.long
def test_overlapping_faults_leave_a_clean_history(tmp_path: Path) -> None:
    faults = ["failover", "kill-primary", "lost-replies"]
    arguments = ["verify", "--faults", "3", "--seed", "1", "--large-key-size", "1000", "--output", str(tmp_path)]
    result = CliRunner().invoke(cli, [*arguments, *(f"--fault={name}" for name in faults)])
    assert result.exit_code == 0, result.output
    history = History.read(tmp_path / "history.jsonl")
    assert sorted(fault.name for fault in history.select(FaultEvent)) == faults
    succeeded = [operation for operation in history.select(Operation) if operation.outcome is Outcome.OK]
    assert {operation.model for operation in succeeded} >= set(MODELS)
    assert {operation.client.partition("-")[0] for operation in succeeded} >= set(CLIENT_KINDS)
    assert any("AOF" in snapshot.copy and snapshot.keys for snapshot in history.select(Snapshot))
    assert "No violations" in (tmp_path / "report.html").read_text()


@contextmanager
def sabotage(run: Injection) -> Iterator[None]:
    """Empty a shard behind the clients' backs, give a replica a key of its own, and make a log show an exception."""
    run.shards[0].primary.connection.call("FLUSHALL")
    run.checkpoint()
    run.shards[0].replicas[0].connection.call("DEBUG", "POPULATE", 1, "stray")
    with run.arena.cluster.log_path(run.shards[0].primary.address.port).open("a") as log:
        log.write("Traceback (most recent call last):\n  File\nKeyError: 1\n")
    yield


def test_lost_data_diverged_data_and_exceptions_are_found(tmp_path: Path) -> None:
    fault = replace(FAULTS["failover"], inject=sabotage, hold_s=(0, 0))
    history = run_verify(replace(ONE_EPISODE, faults=[fault]), tmp_path, lambda _: None)
    kinds = {violation.kind for violation in check_history(history).violations}
    assert kinds >= {"not-linearizable", "diverged", "internal-error"}


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [name for name, fault in FAULTS.items() if not fault.needs_firewall and fault.durability != "sync"]
)
def test_fault_keeps_the_contract(name: str, tmp_path: Path) -> None:
    history = run_verify(replace(ONE_EPISODE, faults=[FAULTS[name]]), tmp_path, lambda _: None)
    assert [fault.error for fault in history.select(FaultEvent)] == [""]
    assert [violation.summary for violation in check_history(history).violations] == []


@pytest.mark.long
@pytest.mark.parametrize("name", ["partition", "partition-one-way"])
def test_partitioned_primary_loses_its_tail_and_nothing_else(name: str, tmp_path: Path) -> None:
    fault = replace(FAULTS[name], hold_s=(5, 5))
    history = run_verify(replace(ONE_EPISODE, faults=[fault]), tmp_path, lambda _: None)
    assert not check_history(history).violations
    assert check_history(history, strict=True).violations


@pytest.mark.long
@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("name", ["partition", "partition-one-way"])
def test_partitioned_primary_loses_nothing_in_sync_mode(name: str, replicas: int, tmp_path: Path) -> None:
    faults = [replace(FAULTS[name], hold_s=(5, 5))]
    options = replace(ONE_EPISODE, faults=faults, replicas=replicas, durability="sync")
    history = run_verify(options, tmp_path, lambda _: None)
    assert [fault.error for fault in history.select(FaultEvent)] == [""]
    assert not list(history.select(LossWindow))
    assert not check_history(history).violations


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name, fault in FAULTS.items() if fault.durability == "sync"])
def test_two_failures_in_one_shard_lose_nothing_in_sync_mode(name: str, tmp_path: Path) -> None:
    history = run_verify(replace(ONE_EPISODE, faults=[FAULTS[name]], durability="sync"), tmp_path, lambda _: None)
    assert [fault.error for fault in history.select(FaultEvent)] == [""]
    assert [violation.summary for violation in check_history(history).violations] == []


@pytest.mark.long
@pytest.mark.requires("firewall")
@pytest.mark.parametrize("name", ["firewall-drop", "firewall-reject"])
def test_firewall_replaces_a_primary_and_loses_only_its_tail(name: str, tmp_path: Path) -> None:
    # In a process of its own, because it cannot leave the network namespace again.
    command = [sys.executable, "-m", "pyredis_cluster", "verify", "--firewall", "--fault", name, "--seed", "1"]
    result = subprocess.run([*command, "--duration", "15", "--output", tmp_path], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    history = History.read(tmp_path / "history.jsonl")
    assert {fault.error for fault in history.select(FaultEvent)} == {""}
    assert len({snapshot.copy for snapshot in history.select(Snapshot) if snapshot.copy.startswith("primary")}) > 6
