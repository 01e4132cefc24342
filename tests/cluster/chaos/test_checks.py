"""Each check catches its class of violation, and accepts what the contract permits."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyredis_cluster.chaos.checks import check_history
from pyredis_cluster.chaos.history import Event, FaultEvent, History, Incident, LossWindow, Outcome, Snapshot
from pyredis_cluster.chaos.models import READ
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot

from .histories import KEY, op

register, queue, bank, stream = (partial(op, model) for model in ("register", "list", "bank", "stream"))
WINDOW = LossWindow("kill-primary", node=7000, slots=((0, SLOT_COUNT - 1),), start_s=10, end_s=20)
UNKNOWN, FAILED = Outcome.UNKNOWN, Outcome.FAILED


def kinds(*events: Event, strict: bool = False) -> list[str]:
    findings = check_history(History(list(events)), strict=strict)
    assert not findings.undecided_keys
    return [violation.kind for violation in findings.violations]


NOT_LINEARIZABLE = {
    "stale read": [register(0, "write", 1), register(1, "write", 2), register(2, READ, result=1)],
    "two winners of one cas": [
        register(0, "write", 1),
        register(1, "cas", 1, 2, result=True),
        register(1, "cas", 1, 3, result=True),
    ],
    "unknown write seen and then gone": [
        register(0, "write", 1, outcome=UNKNOWN),
        register(1, READ, result=1),
        register(2, READ),
    ],
    "lost append": [queue(0, "append", 1, result=1), queue(1, READ, result=())],
    "reordered pipeline": [queue(0, "append", 1, result=2, pipeline=1), queue(0, "append", 2, result=1, pipeline=1)],
    "element popped twice": [queue(0, "append", 1, result=1), queue(1, "pop", result=1), queue(1, "pop", result=1)],
    "element lost by a rejected pop": [
        queue(0, "append", 1, result=1),
        queue(1, "pop", outcome=FAILED),
        queue(2, READ, result=()),
    ],
    "transfer applied twice": [bank(0, "transfer", 0, 1, 5, outcome=UNKNOWN), bank(1, READ, result=(-10, 10, 0))],
    "overdraft": [bank(0, "withdraw", 0, 1, 15, result=(-15, 15)), bank(1, "withdraw", 0, 1, 15, result=(-30, 30))],
    "entry delivered twice": [
        stream(0, "create", result=True),
        stream(1, "add", 1, result=(True, 1)),
        stream(2, "deliver", result=1),
        stream(3, "deliver", result=1),
    ],
    "pending entry forgotten": [
        stream(0, "create", result=True),
        stream(1, "add", 1, result=(True, 1)),
        stream(2, "deliver", result=1),
        stream(3, READ, result=((1,), 1, ())),
    ],
}


@pytest.mark.parametrize("name", NOT_LINEARIZABLE)
def test_anomaly_outside_a_loss_window_is_a_violation(name: str) -> None:
    assert kinds(WINDOW, *NOT_LINEARIZABLE[name]) == ["not-linearizable"]


def test_unknown_write_may_take_effect_late_or_never() -> None:
    write = register(0, "write", 1, outcome=UNKNOWN)
    assert kinds(write, register(5, READ)) == []
    assert kinds(write, register(5, READ), register(50, READ, result=1)) == []


@pytest.mark.parametrize(
    ("kind", "events"),
    [
        ("invented", [register(11, READ, result=9)]),
        ("invented", [register(11, READ, result=9), register(12, "write", 9)]),
        ("failed-write-applied", [queue(11, "append", 1, outcome=FAILED), queue(12, "pop", result=1)]),
        ("duplicated", [queue(11, "append", 1, outcome=UNKNOWN), queue(12, READ, result=(1, 1))]),
        ("not-atomic", [bank(11, "transfer", 0, 1, 5, outcome=UNKNOWN), bank(12, READ, result=(-5, 0, 0))]),
    ],
)
def test_loss_window_does_not_excuse_impossible_values(kind: str, events: list[Event]) -> None:
    assert kinds(WINDOW, *events) == [kind]


OLD, TAIL, LAST = queue(1, "append", 1, result=1), queue(11, "append", 2, result=2), queue(12, "append", 3, result=3)


@pytest.mark.parametrize("kept", [(1,), (1, 2)])
def test_failover_may_lose_the_tail_unless_strict(kept: tuple[int, ...]) -> None:
    events = [WINDOW, OLD, TAIL, LAST, queue(30, READ, result=kept)]
    assert kinds(*events) == []
    assert check_history(History(events)).keys_with_permitted_loss == [KEY]
    assert kinds(*events, strict=True) == ["not-linearizable"]


@pytest.mark.parametrize("kept", [(), (2, 3), (1, 3), (1, 3, 2)], ids=["all", "older", "hole", "reordered"])
def test_failover_may_lose_nothing_but_the_tail(kept: tuple[int, ...]) -> None:
    assert kinds(WINDOW, OLD, TAIL, LAST, queue(30, READ, result=kept)) == ["not-linearizable"]


def test_old_and_new_primary_may_both_acknowledge_within_the_window() -> None:
    on_new_primary = queue(11.7, "append", 4, result=2, node=7001)
    assert kinds(WINDOW, OLD, TAIL, on_new_primary, LAST, queue(30, READ, result=(1, 4))) == []


@pytest.mark.parametrize(
    "events",
    [
        [WINDOW, replace(TAIL, node=7001)],
        [WINDOW, replace(TAIL, durable=True)],
        [WINDOW, replace(TAIL, start_s=21, end_s=22)],
        [replace(WINDOW, slots=((0, key_slot(KEY.encode()) - 1),)), TAIL],
    ],
    ids=["other node", "durable", "after the window", "other slot"],
)
def test_window_covers_only_its_own_node_time_and_slots(events: list[Event]) -> None:
    assert kinds(OLD, *events, queue(30, READ, result=(1,))) == ["not-linearizable"]


def test_write_seen_after_the_window_must_stay() -> None:
    assert kinds(WINDOW, OLD, TAIL, queue(25, READ, result=(1, 2)), queue(30, READ, result=(1,))) != []


@pytest.mark.parametrize("keys", [{"a": "1"}, {"a": "1", "b": "other"}, {"a": "1", "b": "2", "c": "3"}])
def test_copy_with_a_missing_different_or_extra_key_has_diverged(keys: dict[str, str]) -> None:
    primary = Snapshot("shard", "primary", 1, {"a": "1", "b": "2"})
    assert kinds(primary, replace(primary, copy="replica"), Snapshot("other shard", "primary", 1, keys)) == []
    assert kinds(primary, Snapshot("shard", "replica", 1, keys)) == ["diverged"]


def test_incident_is_a_violation_unless_it_is_a_warning() -> None:
    assert kinds(Incident("crash", "", 1), Incident("slow-shutdown", "", 2, is_violation=False)) == ["crash"]


def test_history_file_is_rechecked_and_reported(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    fault = FaultEvent("kill-primary", "<node>", lossless=False, start_s=13, end_s=14)
    history = History([WINDOW, fault, Snapshot("g", "c", 1, {"a": "1"}), OLD, TAIL, queue(30, READ, result=(1,))])
    history.write(path)
    assert History.read(path) == history
    assert CliRunner().invoke(cli, ["verify", "--history", str(path)]).exit_code == 0

    result = CliRunner().invoke(cli, ["verify", "--history", str(path), "--strict"])
    assert result.exit_code == 1
    assert "no order of the operations explains read() -> (1,)" in result.output
    report = (tmp_path / "report.html").read_text()
    assert "append(2) -&gt; 2" in report
    assert "&lt;node&gt;" in report


def test_damaged_history_file_is_an_error(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text('{"type": "operation"}\n')
    result = CliRunner().invoke(cli, ["verify", "--history", str(path)])
    assert result.exit_code == 1
    assert "line 1, is not a history event" in result.output
