"""The sweep under pytest: run a test many times with fresh fixtures, and report it once."""

import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest
from _pytest.runner import call_and_report

from ..group import Lifecycle
from .plan import Sweep, SweepOptions


def read_options(item: pytest.Item) -> SweepOptions:
    """Combine a test's markers and the command line. Raise ValueError or TypeError if they are invalid."""
    options = SweepOptions()
    for marker in reversed([*item.iter_markers("redis_faults")]):
        options = replace(replace(options, faults=marker.args or options.faults), **marker.kwargs)
    if named := [name for text in item.config.getoption("redis_fault") for name in text.split(",")]:
        options = replace(options, faults=named)
    if (max_runs := item.config.getoption("redis_fault_runs")) is not None:
        options = replace(options, max_runs=max_runs)
    return options


def _has_failed(report: pytest.TestReport) -> bool:
    """Return whether a phase has failed, whatever `xfail` has made of that."""
    if report.failed:
        return not str(report.longrepr).startswith("[XPASS(strict)]")
    return report.skipped and hasattr(report, "wasxfail")


class ItemSweep:
    """Replaces pytest's protocol for one test. `before_rerun` is called between two runs."""

    def __init__(
        self, item: pytest.Function, find_fixtures: Callable[[], Sequence[Lifecycle]], before_rerun: Callable[[], None]
    ) -> None:
        self.sweep = Sweep(read_options(item), find_fixtures)
        self.reports: list[pytest.TestReport] = []
        """All reports of the current run, including those of subtests."""
        self._item = item
        self._function = item.obj
        self._before_rerun = before_rerun
        self._is_replay = any(":" in text for text in item.config.getoption("redis_fault"))
        self._first_failure: pytest.TestReport | None = None

    @property
    def wants_details(self) -> bool:
        """Whether a failure of the current run will be shown in full."""
        return self.sweep.is_recording or self._is_replay

    def run(self, next_item: pytest.Item | None) -> list[pytest.TestReport]:
        """Do all the runs, and return the reports of the test's setup, call and teardown."""
        shown = self._set_up_and_call()
        if shown[-1].skipped or self._find_failure() or not self._plan(shown[-1]):
            return [*shown, self._tear_down(next_item)]
        teardown = self._tear_down(self._item.parent)
        duration_s = shown[-1].duration
        while teardown.passed and not self.sweep.is_done:
            self._rerun()
            duration_s += sum(report.duration for report in self.reports)
        call = shown[-1] if self._first_failure is None else self._describe_findings(self._first_failure)
        call.when, call.duration = "call", duration_s
        call.user_properties.append(("redis_faults", str(self.sweep.result)))
        # Only now do the fixtures of the class, the module or the session end, so that their errors are no findings.
        wider = pytest.CallInfo.from_call(lambda: self._item.session._setupstate.teardown_exact(next_item), "teardown")
        return [shown[0], call, pytest.TestReport.from_item_and_call(self._item, wider) if wider.excinfo else teardown]

    def _plan(self, call: pytest.TestReport) -> bool:
        try:
            self.sweep.plan(call.duration)
        except AssertionError as error:
            call.outcome, call.longrepr = "failed", str(error)
            vars(call).pop("wasxfail", None)
            return False
        return True

    def _rerun(self) -> None:
        item = self._item
        self._before_rerun()
        self.reports.clear()
        item._report_sections.clear()
        if item.cls is None:
            item.obj = self._function  # pytest-trio has replaced it.
        else:
            vars(item).pop("_instance", None)
            item._obj = None
        self._set_up_and_call()
        self._tear_down(item.parent)
        failure = self._find_failure()
        self._first_failure = self._first_failure or failure
        self.sweep.end_run(has_failed=failure is not None)

    def _find_failure(self) -> pytest.TestReport | None:
        return next(filter(_has_failed, self.reports), None)

    def _set_up_and_call(self) -> list[pytest.TestReport]:
        if not self._item._request:
            self._item._initrequest()
        setup = call_and_report(self._item, "setup", log=False)
        return [setup, call_and_report(self._item, "call", log=False)] if setup.passed else [setup]

    def _tear_down(self, next_node: object) -> pytest.TestReport:
        """End the fixtures that `next_node` does not share. For the test's parent, those are the test's own."""
        item: Any = self._item
        try:
            return call_and_report(item, "teardown", log=False, nextitem=next_node)
        finally:
            item._request, item.funcargs = False, None

    def _describe_findings(self, report: pytest.TestReport) -> pytest.TestReport:
        path = os.path.relpath(self._item.path, self._item.config.invocation_params.dir)
        command = f"pytest {shlex.quote(path + '::' + self._item.nodeid.partition('::')[2])} --redis-fault"
        crash = None if self._is_replay else getattr(report.longrepr, "reprcrash", None)
        failure = f"{crash.path}:{crash.lineno}: {crash.message}" if crash else report.longreprtext
        report.longrepr = self.sweep.describe_findings(lambda run: f"{command} {run}", failure)
        return report
