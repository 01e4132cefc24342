"""A pytest plugin that puts each test in one tier, and isolates it from the machine.

| Tier      | Target              | Tests                                                                      |
| --------- | ------------------- | -------------------------------------------------------------------------- |
| `long`    | `make test-long`    | marked `long`, or marked `exhaustive` and not the test's first variant     |
| `interop` | `make test-interop` | otherwise, marked `requires` or under `tests/interop/`                     |
| `default` | `make test`         | otherwise, marked `headline`                                               |
| `system`  | `make test-system`  | otherwise, using one of PROCESS_FIXTURES, or marked `system`, `exhaustive` |
| `default` | `make test`         | all others, which fail if they start a program or a node process           |

A test's tier never depends on what is installed. Unless it is marked `requires` or is under `tests/interop/`, it finds
no program outside the virtual environment, so an undeclared dependency fails on every machine.
"""

import os
import subprocess
from collections import Counter
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import NoReturn

import pytest
from pyredis_cluster.local.fork_server import ForkServer
from pyredis_cluster.local.ports import PORT_RANGE_VARIABLE
from pyredis_cluster.node.host.internal_errors import RECORD_VARIABLE
from pyredis_cluster.node.native import binding
from pyredis_cluster.testing import supervisor

from . import requirements

TIERS = ("default", "system", "interop", "long")
INTEROP_FOLDER = "tests/interop"
PROCESS_FIXTURES = {
    *("starts_processes", "redis_cluster_factory", "redis_cluster_factory_session"),
    *("redis_cluster_session", "redis_node_session", "redis_sentinel_session"),
}
"""Every fixture that starts processes is one of these, or depends on one."""
INHERITED_PREFIXES = (
    *("PYTEST_CURRENT_TEST", "COVERAGE_", "ASAN_", "UBSAN_", "LD_", "TMPDIR", binding.DISABLED_BY),
    *("PYTHONHOME", "PYTHONPATH", "PYTHONMALLOC", "PYTHONHASHSEED", RECORD_VARIABLE, PORT_RANGE_VARIABLE),
)
"""The environment variables that select what is tested. Tests see no others, such as passwords or proxies."""

_process_ban = pytest.MonkeyPatch()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=TIERS, help="Run only this tier. By default, all tests not marked `long` run.")


def _may_use_programs(item: pytest.Item) -> bool:
    return bool(item.get_closest_marker("requires")) or item.path.is_relative_to(item.config.rootpath / INTEROP_FOLDER)


def _is_later_variant(item: pytest.Item) -> bool:
    return hasattr(item, "callspec") and any(item.callspec.indices.values())


def _get_tier(item: pytest.Item) -> str:
    if item.get_closest_marker("long") or (item.get_closest_marker("exhaustive") and _is_later_variant(item)):
        return "long"
    if _may_use_programs(item):
        return "interop"
    if item.get_closest_marker("headline"):
        return "default"
    is_marked = item.get_closest_marker("system") or item.get_closest_marker("exhaustive")
    return "system" if is_marked or PROCESS_FIXTURES.intersection(item.fixturenames) else "default"


def _lacks_c_extension(item: pytest.Item) -> bool:
    return binding.native is None and bool(item.get_closest_marker("c_extension"))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Import the `interop` dependency group only in the tiers that install it."""
    if config.option.tier in ("default", "system") and collection_path.is_relative_to(config.rootpath / INTEROP_FOLDER):
        return True
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    def is_selected(item: pytest.Item) -> bool:
        return _get_tier(item) == config.option.tier if config.option.tier else not item.get_closest_marker("long")

    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    items[:] = filter(is_selected, items)


@pytest.fixture(scope="session", autouse=True)
def _isolated_environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Hide the user's settings and local clusters, including the one that `make cluster` starts in the checkout."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [*os.environ]:
            if name != "PATH" and not name.startswith(INHERITED_PREFIXES):
                patch.delenv(name)
        patch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
        patch.setenv("LANG", "C.UTF-8")
        patch.setenv("COLUMNS", "80")
        patch.chdir(tmp_path_factory.mktemp("cwd"))
        patch.setattr(supervisor, "environment", dict(os.environ))
        yield


@pytest.fixture(scope="session")
def starts_processes() -> None:
    """Request this in a fixture that starts processes, to put all its tests in the system tier."""


def _reject_process(*_: object, **__: object) -> NoReturn:
    pytest.fail(
        "This test starts a process. Mark it with @pytest.mark.system, or let its fixture use starts_processes."
    )


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Apply the markers before any fixture is set up, whatever its scope."""
    if _lacks_c_extension(item):
        pytest.skip(f"needs the C extension: apt install gcc python3-dev, unset {binding.DISABLED_BY}, then make clean")
    requirements.expose_programs(_may_use_programs(item))
    for marker in item.iter_markers("requires"):
        for name in marker.args:
            requirements.require(name)
    if _get_tier(item) == "default" and not item.get_closest_marker("headline"):
        # An in-process node may still fork, as for BGSAVE, and `simulated` may start its interpreter.
        for owner, name in ((subprocess.Popen, "__init__"), (ForkServer, "__init__"), (ForkServer, "spawn_all")):
            _process_ban.setattr(owner, name, _reject_process)
        _process_ban.setattr(supervisor.Supervisor, "start", _reject_process)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None]:
    """Lift the ban on processes first, because a test may also tear down the fixtures of earlier ones."""
    _process_ban.undo()
    return (yield)


def _reject_skip(report: pytest.TestReport | pytest.CollectReport) -> None:
    if report.skipped:
        report.outcome = "failed"
        report.longrepr = f"`make test` must not skip tests. Use a marker to choose another tier. {report.longrepr}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if _get_tier(item) == "default" and not _lacks_c_extension(item):
        _reject_skip(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _reject_skip(report)
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print one line for each skip reason, with its number of tests."""
    skipped = terminalreporter.stats.get("skipped", ())
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in skipped)
    if reasons:
        terminalreporter.section("skipped tests and how to enable them")
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count:5} {reason}")
