"""The `with` block in which a run's commands are recorded, and its fault is injected."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Self

from ..faults.injector import Injector, Rule, Step
from ..faults.kinds import FAULTS, HANDSHAKE_FAULT
from ..group import Injection, Lifecycle
from .client_errors import is_fault_error


@dataclass(frozen=True)
class Trial:
    """A fault at the `number`th of `total` commands, which went to the fixture with the index `fixture`."""

    rule: Rule
    fixture: int
    number: int
    total: int

    def __str__(self) -> str:
        return f"{self.rule.fault}:{self.number}"

    def describe(self) -> str:
        noun = "handshake command" if self.rule.fault == HANDSHAKE_FAULT else "command"
        return f"{FAULTS[self.rule.fault].event} at {noun} {self.number} of {self.total}"


class Run:
    """One run of a test, which may enter several blocks.

    Attributes:
        trial: The fault to inject, if any.
        steps: Each request so far, after the index of its fixture.
        hit: The request that got the fault, or "".
        error: The latest exception that `accept` has accepted.
    """

    def __init__(
        self,
        find_fixtures: Callable[[], Sequence[Lifecycle]],
        trial: Trial | None,
        *,
        candidates: Sequence[str],
        errors: tuple[type[BaseException], ...],
    ) -> None:
        self.trial = trial
        self.fault = trial.rule.fault if trial else None
        self.steps: list[tuple[int, Step]] = []
        self.hit = ""
        self.error: BaseException | None = None
        self._find_fixtures = find_fixtures
        self._candidates = [*candidates]
        self._errors = errors
        self._injection: Injection | None = None
        self._cleanup: ExitStack | None = None

    def begin_block(self) -> None:
        """Start recording, and set up the fault unless an earlier block has got it."""
        if self._cleanup is not None:
            raise RuntimeError("fault blocks cannot be nested")
        if not (fixtures := self._find_fixtures()):
            raise RuntimeError("a fault block needs servers: also use redis_node, redis_cluster or redis_sentinel")
        with ExitStack() as cleanup:
            for index, fixture in enumerate(fixtures):
                fixture._use_injector(Injector.start_recording, self._candidates)
                cleanup.callback(self._collect_steps, index, fixture)
            if (trial := self.trial) is not None and not self.hit and trial.fixture < len(fixtures):
                earlier = [step.command for index, step in self.steps if index == trial.fixture]
                rule = replace(trial.rule, occurrence=trial.rule.occurrence - earlier.count(trial.rule.command or ""))
                self._injection = Injection(fixtures[trial.fixture], rule)
                cleanup.callback(self.end_fault)
            self._cleanup = cleanup.pop_all()

    def end_block(self, exc: BaseException | None) -> bool:
        """End the recording and the fault. Return whether the fault explains the exception that leaves the block."""
        __tracebackhide__ = True
        was_armed, steps_before = self._injection is not None, len(self.steps)
        cleanup, self._cleanup = self._cleanup, None
        assert cleanup is not None, "the block has been entered"
        cleanup.close()
        self._injection = None
        if exc is None and self._candidates and len(self.steps) == steps_before:
            raise AssertionError(
                "No command reached the servers inside the fault block. Does the client use their URL?"
            )
        if exc is None or not was_armed:
            return False
        is_timeout = "Timeout" in type(exc).__name__  # A busy machine can cause one before the fault.
        return bool(self.hit or is_timeout) and self.accept(exc)

    def accept(self, error: BaseException) -> bool:
        """Store an exception in `error` if the fault can explain it, and return whether it can."""
        if self.fault is None or not is_fault_error(error, self.fault, self._errors):
            return False
        self.error = error
        return True

    def _collect_steps(self, index: int, fixture: Lifecycle) -> None:
        if (steps := fixture._use_injector(Injector.stop_recording)) is None:
            raise RuntimeError("`reset` removes all faults, so it cannot be called inside a fault block")
        self.steps += [(index, step) for step in steps]

    def end_fault(self) -> None:
        if (injection := self._injection) is not None:
            try:
                injection.release()
            finally:
                self.hit = "".join(injection.hits)


class FaultBlock:
    """Marks the commands of a test that get faults. This is the `redis_faults` fixture.

    Use it in `with` or `async with`. The fault ends with the block, so the code after it can check the data. If a test
    has several blocks, their commands are numbered as one sequence.
    """

    def __init__(self, run: Run) -> None:
        self._run = run

    @property
    def fault(self) -> str | None:
        """The name of this run's fault, such as `"lose-reply"`, or None in a run without one."""
        return self._run.fault

    @property
    def error(self) -> BaseException | None:
        """The client's exception that the fault has caused and the block has suppressed, or None."""
        return self._run.error

    def __enter__(self) -> Self:
        self._run.begin_block()
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        __tracebackhide__ = True
        return self._run.end_block(exc)

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        return self.__exit__(exc_type, exc, traceback)
