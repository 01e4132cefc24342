"""The checks of `chaos` and `verify`: pure functions from a history to the violations in it."""

import math
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest

from pyredis_cluster.gossip.model.slots import key_slot

from .history import History, Incident, LossWindow, Operation, Outcome, Snapshot
from .linearizability import KeyHistory, Verdict, check_linearizable, minimize
from .models import MODELS, READ, Bank, Model

MINIMIZED_MAX = 10
"""One lost shard breaks hundreds of keys in the same way, so only the shortest histories are minimized."""
DIFFERENCES_SHOWN_MAX = 3


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken guarantee. `evidence` is a history of one key that proves it, if there is one."""

    kind: str
    summary: str
    at_s: float
    evidence: KeyHistory | None = None


@dataclass(slots=True)
class Findings:
    """The result of all checks.

    Attributes:
        violations: Those with the shortest evidence come first.
        keys_with_permitted_loss: Keys that are linearizable only because operations in a loss window may be left out.
        undecided_keys: Keys on which the search reached its limit.
    """

    violations: list[Violation] = field(default_factory=list)
    keys_checked: int = 0
    keys_with_permitted_loss: list[str] = field(default_factory=list)
    undecided_keys: list[str] = field(default_factory=list)


def check_history(history: History, *, strict: bool = False) -> Findings:
    """Run every check. With `strict`, loss windows are ignored: all keys must be linearizable."""
    findings = Findings()
    windows = [] if strict else list(history.select(LossWindow))
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in history.select(Operation):
        if operation.model:
            by_key[operation.key].append(operation)
    for key, operations in sorted(by_key.items(), key=lambda item: len(item[1])):
        findings.keys_checked += 1
        _check_key(key, operations, windows, findings)
    findings.violations.sort(key=lambda found: len(found.evidence.operations) if found.evidence else math.inf)
    findings.violations += check_snapshots(list(history.select(Snapshot)))
    findings.violations += [
        Violation(incident.kind, incident.detail, incident.at_s)
        for incident in history.select(Incident)
        if incident.is_violation
    ]
    return findings


def _check_key(key: str, operations: list[Operation], windows: Sequence[LossWindow], findings: Findings) -> None:
    model = MODELS[operations[0].model]
    if violation := next(check_values(model, operations), None):
        findings.violations.append(violation)
        return
    history = KeyHistory(model, model.initial, operations)
    verdict = check_linearizable(history)
    if verdict is Verdict.LINEARIZABLE:
        return
    slot = key_slot(key.encode())
    first_s, last_s = min(op.start_s for op in operations), max(op.end_s for op in operations)
    windows = [window for window in windows if window.start_s <= last_s and first_s <= window.end_s]
    if at_risk := {op.id for op in operations if any(window.covers(op, slot) for window in windows)}:
        history = KeyHistory(model, model.initial, operations, at_risk)
        verdict = check_linearizable(history)
    if verdict is Verdict.LINEARIZABLE:
        findings.keys_with_permitted_loss.append(key)
    elif verdict is Verdict.UNDECIDED:
        findings.undecided_keys.append(key)
    elif len(findings.violations) < MINIMIZED_MAX:
        evidence = minimize(history)
        last = max((op for op in evidence.operations if op.outcome is Outcome.OK), key=lambda op: op.end_s)
        summary = f"{key}: no order of the operations explains {describe(last)}"
        findings.violations.append(Violation("not-linearizable", summary, last.end_s, evidence))
    else:
        summary = f"{key}: no order explains its {len(operations)} operations"
        findings.violations.append(Violation("not-linearizable", summary, operations[-1].end_s))


def check_values(model: Model, operations: Sequence[Operation]) -> Iterator[Violation]:
    """Find results that no lost write can explain: invented or duplicated values, and half-applied transfers."""
    writers: dict[Hashable, Operation] = {value: op for op in operations for value in model.written_values(op)}

    def violation(kind: str, text: str, *shown: Operation) -> Violation:
        evidence = KeyHistory(model, model.initial, shown)
        return Violation(kind, f"{shown[-1].key}: {describe(shown[-1])} {text}", shown[-1].end_s, evidence)

    for operation in operations:
        if operation.outcome is not Outcome.OK:
            continue
        if isinstance(model, Bank) and operation.function == READ and sum(operation.result):
            yield violation("not-atomic", "does not add up to 0", operation)
        for value, count in Counter(model.observed_values(operation)).items():
            writer = writers.get(value)
            if writer is None or writer.start_s > operation.end_s:
                yield violation("invented", f"has {value!r}, which no client had written", operation)
            elif writer.outcome is Outcome.FAILED:
                yield violation("failed-write-applied", f"has {value!r}, whose write was rejected", writer, operation)
            elif count > 1:
                yield violation("duplicated", f"has {value!r} {count} times", writer, operation)


def check_snapshots(snapshots: Sequence[Snapshot]) -> Iterator[Violation]:
    """Find copies of a shard that differ from the first snapshot of their group. Each key is reported once."""
    references: dict[str, Snapshot] = {}
    reported: set[str] = set()
    for snapshot in snapshots:
        reference = references.setdefault(snapshot.group, snapshot)
        keys = sorted({key for key, _ in reference.keys.items() ^ snapshot.keys.items()} - reported)
        if keys:
            reported.update(keys)
            shown = "; ".join(_describe_difference(key, snapshot, reference) for key in keys[:DIFFERENCES_SHOWN_MAX])
            summary = f"{snapshot.copy} differs from {reference.copy} in {len(keys)} key(s): {shown}"
            yield Violation("diverged", summary, snapshot.at_s)


def _describe_difference(key: str, snapshot: Snapshot, reference: Snapshot, context: int = 50) -> str:
    texts = [each.keys.get(key, "missing") for each in (snapshot, reference)]
    first = next(index for index, (ours, theirs) in enumerate(zip_longest(*texts)) if ours != theirs)
    found, expected = (text[max(0, first - context) : first + context] for text in texts)
    return f"{key} has `{found}` instead of `{expected}`"


def describe(operation: Operation, width: int = 100) -> str:
    """Format an operation as a call with its result, such as `append(7) -> 3`."""
    result = repr(operation.result) if operation.outcome is Outcome.OK else operation.outcome.value
    if len(result) > width:
        result = f"{result[: width // 2]} ... {result[-width // 2 :]}"
    return f"{operation.function}({', '.join(map(repr, operation.args))}) -> {result}"
