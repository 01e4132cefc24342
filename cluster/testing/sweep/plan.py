"""Choose the runs of a sweep from a run without faults, and report their results."""

import random
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import chain, zip_longest
from typing import NamedTuple

from ..faults.injector import Rule, Step
from ..faults.kinds import FAULTS
from ..group import Lifecycle
from .block import FaultBlock, Run, Trial
from .watchdog import limit_time, reraise_thread_errors

_NAMES_SHOWN_MAX = 12


@dataclass(frozen=True, kw_only=True)
class SweepOptions:
    """The keyword arguments of `sweep_faults` and of the `redis_faults` marker.

    Attributes:
        faults: The faults or groups of faults to try. The default is all. `"unreachable:2"` names a single run.
        exclude: Faults, groups or single runs to leave out.
        max_runs: The most runs with a fault. Beyond that, each fault gets an equal share of them.
        timeout_s: A run hangs if it takes this much longer than the run without a fault.
        hold_s: The longest time for which a request, a reply, replication or a migration is held back.
        errors: Further exceptions that the block suppresses, such as an application's wrapper of a client's errors.

    Raises:
        ValueError: If a name is unknown, or a number is not positive.
    """

    faults: Collection[str] | None = None
    exclude: Collection[str] = ()
    max_runs: int = 300
    timeout_s: float = 30
    hold_s: float = 1.5
    errors: Collection[type[BaseException]] = ()

    def __post_init__(self) -> None:
        if isinstance(self.faults, str) or isinstance(self.exclude, str) or isinstance(self.errors, type):
            raise ValueError("`faults`, `exclude` and `errors` must be lists")
        if min(self.max_runs, self.timeout_s, self.hold_s) <= 0:
            raise ValueError("`max_runs`, `timeout_s` and `hold_s` must be positive")
        groups = dict.fromkeys(fault.group for fault in FAULTS.values())
        for text in (*(self.faults or ()), *self.exclude):
            name, colon, number = str(text).partition(":")
            if str(text) not in groups and (name not in FAULTS or (colon and not number.isdigit())):
                raise ValueError(f"there is no fault {text!r}: choose from {', '.join([*groups, *FAULTS])}")

    def _selects(self, trial: Trial, *, is_worthwhile: bool) -> bool:
        names, group = {trial.rule.fault, str(trial)}, FAULTS[trial.rule.fault].group
        if not {*names, group}.isdisjoint(self.exclude):
            return False
        if self.faults is None:
            return is_worthwhile
        return not names.isdisjoint(self.faults) or (is_worthwhile and group in self.faults)

    def _list_candidates(self) -> list[str]:
        named = {text.partition(":")[0] for text in self.faults or FAULTS}
        return [fault.name for fault in FAULTS.values() if named & {fault.name, fault.group}]


@dataclass
class SweepResult:
    """What a sweep has done. Runs have names such as `"unreachable:2"`. `str` gives a summary.

    Attributes:
        commands: The number of commands in the run without a fault, apart from handshakes.
        tried: The runs in which the fault happened.
        failed: The runs that failed.
        missed: The runs whose command never came, because the test is not repeatable.
        skipped: The runs beyond `max_runs`, and those of a fault that had already caused a hang.
    """

    commands: int = 0
    tried: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    missed: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        text = f"Tried {_count(len(self.tried), 'fault')} at {_count(self.commands, 'command')}."
        if self.skipped:
            text += f" Skipped {len(self.skipped)} more, because of `max_runs` or after a hang."
        if self.missed:
            text += f" Did not fire, because the test is not repeatable: {_join(self.missed)}."
        return text


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"


def _join(names: list[str]) -> str:
    more = len(names) - _NAMES_SHOWN_MAX
    return ", ".join(names[:_NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


class _Finding(NamedTuple):
    trial: Trial
    request: str


class Sweep:
    """The state of a sweep. Run the test with `block`, call `end_run`, and repeat until `is_done`.

    The first run has no fault. After a finding, the last one has none either, to show whether the fault is to blame.
    """

    def __init__(self, options: SweepOptions, find_fixtures: Callable[[], Sequence[Lifecycle]]) -> None:
        self._options = options
        self._find_fixtures = find_fixtures
        self._waiting: deque[Trial] = deque()
        self._findings: list[_Finding] = []
        self._timeout_s: float | None = None
        self._always_fails = False
        self.result = SweepResult()
        self.is_done = False
        self._run = Run(find_fixtures, None, candidates=options._list_candidates(), errors=())

    @property
    def block(self) -> FaultBlock:
        """What the test gets in the current run."""
        return FaultBlock(self._run)

    @property
    def is_recording(self) -> bool:
        """Whether this is the first run, whose failure is an ordinary one."""
        return self._timeout_s is None

    @contextmanager
    def watching(self) -> Iterator[None]:
        """After the first run, raise `Hang` if the block takes too long, and any exception that ends a thread."""
        if self._timeout_s is None:
            yield
            return
        with reraise_thread_errors(self._run.accept), limit_time(self._timeout_s, self._on_hang):
            yield

    def _on_hang(self) -> None:
        self.result.skipped += [str(each) for each in self._waiting if each.rule.fault == self._run.fault]
        self._waiting = deque(each for each in self._waiting if each.rule.fault != self._run.fault)
        self._run.end_fault()

    def plan(self, duration_s: float) -> None:
        """End the first run, which has passed. Raise AssertionError if there is nothing to try."""
        __tracebackhide__ = True
        if not (steps := sorted(self._run.steps, key=lambda each: each[1].time_ns)):
            raise AssertionError("The test has no fault block. Put the code under test inside `with redis_faults:`.")
        self._timeout_s = round(duration_s) + self._options.timeout_s
        self.result.commands = sum(not step.is_handshake for _, step in steps)
        by_fault: dict[str, list[Trial]] = {name: [] for name in FAULTS}
        for trial in self._list_trials(steps):
            by_fault[trial.rule.fault].append(trial)
        shuffled = (random.Random(name).sample(trials, len(trials)) for name, trials in by_fault.items())
        chosen = {*[each for each in chain(*zip_longest(*shuffled)) if each][: self._options.max_runs]}
        if not chosen:
            raise AssertionError(f"None of the chosen faults applies to the {_count(self.result.commands, 'command')}.")
        self._waiting += [each for each in chain(*by_fault.values()) if each in chosen]
        self.result.skipped = [str(each) for each in chain(*by_fault.values()) if each not in chosen]
        self._prepare_run(self._waiting.popleft())

    def _list_trials(self, steps: list[tuple[int, Step]]) -> Iterator[Trial]:
        """A rule counts only the commands of one name, so it survives most changes in the order of other commands."""
        totals = Counter(step.is_handshake for _, step in steps)
        numbers, occurrences = Counter[bool](), Counter[tuple[int, str]]()
        for fixture, step in steps:
            numbers[step.is_handshake] += 1
            occurrences[fixture, step.command] += 1
            for name, is_worthwhile in step.faults.items():
                rule = Rule(
                    name,
                    command=step.command,
                    occurrence=occurrences[fixture, step.command],
                    hold_s=self._options.hold_s,
                    yields_to_client=True,
                )
                trial = Trial(rule, fixture, numbers[step.is_handshake], totals[step.is_handshake])
                if self._options._selects(trial, is_worthwhile=is_worthwhile):
                    yield trial

    def end_run(self, *, has_failed: bool) -> None:
        """Record the outcome of any run but the first."""
        trial, request = self._run.trial, self._run.hit
        if trial is None:
            self._always_fails, self.is_done = has_failed, True
            return
        (self.result.tried if request else self.result.missed).append(str(trial))
        if has_failed:
            self._findings.append(_Finding(trial, request))
            self.result.failed.append(str(trial))
        self.is_done = not self._waiting and not self._findings
        self._prepare_run(self._waiting.popleft() if self._waiting else None)

    def _prepare_run(self, trial: Trial | None) -> None:
        self._run = Run(self._find_fixtures, trial, candidates=(), errors=(*self._options.errors,))

    def describe_findings(self, format_replay: Callable[[str], str], failure: str) -> str:
        """Return the report, given the text of the first finding's failure."""
        (trial, request), others = self._findings[0], self.result.failed[1:]
        lines = [
            f"Failed when {trial.describe()}: {request}"
            if request
            else f"Failed in the run for {trial}, before its fault",
            f"Replay: {format_replay(str(trial))}",
            "",
            failure,
            "",
            *([f"Also failed: {_join(others)}"] if others else []),
            str(self.result),
        ]
        if self._always_fails:
            lines.append("The test then failed without a fault too, so its runs share state that is never reset.")
        return "\n".join(lines)
