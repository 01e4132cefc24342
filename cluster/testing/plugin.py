"""The pytest plugin: fixtures for clusters, servers and clients. A failed test's report shows their status and logs.

pytest loads this module in every project that has the package installed, so it imports and starts nothing until a test
uses a fixture.
"""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

import inspect
import os
import re
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import ExitStack, nullcontext, suppress
from copy import copy
from io import FileIO
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from .._util.invocation import add_import_path
from ..errors import OperatorError

if TYPE_CHECKING:
    import redis
    import redis.asyncio

    from .cluster import LocalCluster
    from .group import Lifecycle
    from .node import LocalNode
    from .sentinel import LocalSentinel
    from .sweep.block import FaultBlock
    from .sweep.pytest_item import ItemSweep

    async_fixture = pytest.fixture
else:
    try:
        # In its default mode, pytest-asyncio runs only the fixtures that were declared with its own decorator.
        from pytest_asyncio import fixture as async_fixture
    except ImportError:
        async_fixture = pytest.fixture

_started: pytest.StashKey[dict[str, list[Lifecycle]]] = pytest.StashKey()
"""In the stash of a test or the session: the clusters and servers of that scope, by the name of their fixture."""
_error_record: pytest.StashKey[Path] = pytest.StashKey()
"""In the stash of the configuration: the file in which all nodes of this test process record their internal errors."""
_sweep: pytest.StashKey[ItemSweep] = pytest.StashKey()
_timeout_settings: pytest.StashKey[object] = pytest.StashKey()
"""In the stash of a test: the settings of pytest-timeout's timer, if that covers the fixtures too."""
_ERRORS_SHOWN = 3
_STARTING_FIXTURES = {
    *("redis_cluster_session", "redis_node_session", "redis_sentinel_session"),
    *("redis_cluster_factory", "redis_cluster_factory_session"),
}


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    # Stop pytest from rewriting the assertions of this whole package, which would take a third of a second.
    getattr(pluginmanager.rewrite_hook, "_must_rewrite", set()).discard(__name__.partition(".")[0])
    parser.addini("redis_cluster_shards", "number of primaries in the redis_cluster fixture", default="3")
    parser.addini("redis_cluster_replicas", "replicas per primary in the redis_cluster fixture", default="1")
    parser.addini("redis_cluster_durability", "async or sync, for the redis_cluster fixture", default="async")
    each = "the redis_cluster, redis_sentinel and redis_node fixtures"
    parser.addini("redis_settings", f"directives for {each}, one per line: `maxmemory 100mb`", type="linelist")
    parser.addini("redis_tls", f"whether {each} accept only TLS", type="bool", default=False)
    parser.addini("redis_password", f"the default user's password in {each}")
    parser.addini("redis_users", f"ACL users of {each}, one per line: `reader ~* +@read +@connection`", type="linelist")
    parser.addini("redis_modules", f"modules for {each}, one file or import path per line", type="linelist")
    parser.addini("redis_decode_responses", "whether the Redis client fixtures return str", type="bool", default=False)
    parser.addini("redis_follow_time", f"whether {each} follow freezegun and time-machine", type="bool", default=False)
    parser.addini("redis_client_timeout", "seconds that the Redis client fixtures wait for a reply")
    group = parser.getgroup("redis_faults", "the redis_faults fixture")
    group.addoption(
        "--redis-fault",
        action="append",
        default=[],
        metavar="NAME",
        help="try only this fault, group of faults, or single run such as unreachable:2 (repeatable)",
    )
    group.addoption("--redis-fault-runs", type=int, metavar="N", help="try at most N faults per test")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "redis_faults(*faults, **options): configure the sweep. See SweepOptions.")
    config.addinivalue_line(
        "markers", "allow_internal_errors(pattern=''): pyredis nodes may have internal errors whose traceback matches"
    )
    # The first node creates the file. See node/host/internal_errors.py.
    config.stash[_error_record] = path = Path(tempfile.gettempdir(), f"pyredis_errors_{os.urandom(12).hex()}")
    patch = pytest.MonkeyPatch()
    patch.setenv("PYREDIS_INTERNAL_ERRORS_FILE", str(path))
    config.add_cleanup(patch.undo)
    config.add_cleanup(lambda: path.unlink(missing_ok=True))


def pytest_collection_finish(session: pytest.Session) -> None:
    """If a test needs the fixtures, import their code and take the environment now, while nothing is mocked."""
    requested = {name for item in session.items for name in getattr(item, "fixturenames", ())}
    if requested & _STARTING_FIXTURES or f"{__package__}.supervisor" in sys.modules:
        with suppress(Exception):  # As on Windows. Only the tests that use a fixture should fail, not the whole run.
            from . import cluster, mocked_time, sentinel, supervisor  # noqa: F401
            from .sweep import pytest_item  # noqa: F401

            supervisor.environment = add_import_path(os.environ)


def _read_options(config: pytest.Config) -> dict[str, Any]:
    """Return the ini options that clusters and servers share, as keyword arguments."""

    def read_pairs(option: str) -> dict[str, str]:
        lines = (line.partition(" ") for line in config.getini(option))
        return {name: value.strip() for name, _, value in lines}

    base = config.inipath.parent if config.inipath else config.rootpath
    return {
        "modules": [base / each if each.endswith(".py") else each for each in config.getini("redis_modules")],
        "settings": read_pairs("redis_settings"),
        "tls": config.getini("redis_tls"),
        "password": config.getini("redis_password") or None,
        "users": read_pairs("redis_users"),
    }


# Clusters and servers


@pytest.fixture(scope="session")
def redis_cluster_session(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """Provide the cluster of `redis_cluster` to fixtures of any scope, without resetting it."""
    from .cluster import LocalCluster

    config = request.config
    shards, replicas = (int(config.getini(f"redis_cluster_{name}")) for name in ("shards", "replicas"))
    durability = config.getini("redis_cluster_durability")
    with LocalCluster(shards, replicas, durability=durability, **_read_options(config)) as cluster:
        yield _track(cluster, request)


@pytest.fixture
def redis_cluster(redis_cluster_session: LocalCluster, request: pytest.FixtureRequest) -> LocalCluster:
    """Provide a running `LocalCluster`, reset for each test.

    Connect with `redis.RedisCluster.from_url(redis_cluster.url)`. `pytest --help` lists its `redis_*` ini options.
    """
    redis_cluster_session.reset()
    return _track(redis_cluster_session, request)


@pytest.fixture(scope="session")
def redis_node_session(request: pytest.FixtureRequest) -> Iterator[LocalNode]:
    """Provide the server of `redis_node` to fixtures of any scope, without resetting it."""
    from .node import LocalNode

    with LocalNode(**_read_options(request.config)) as node:
        yield _track(node, request)


@pytest.fixture
def redis_node(redis_node_session: LocalNode, request: pytest.FixtureRequest) -> LocalNode:
    """Provide a running standalone `LocalNode`, reset for each test.

    Connect with `redis.Redis.from_url(redis_node.url)`. `pytest --help` lists its `redis_*` ini options.
    """
    redis_node_session.reset()
    return _track(redis_node_session, request)


@pytest.fixture(scope="session")
def redis_sentinel_session(request: pytest.FixtureRequest) -> Iterator[LocalSentinel]:
    """Provide the processes of `redis_sentinel` to fixtures of any scope, without resetting them."""
    from .sentinel import LocalSentinel

    with LocalSentinel(**_read_options(request.config)) as group:
        yield _track(group, request)


@pytest.fixture
def redis_sentinel(redis_sentinel_session: LocalSentinel, request: pytest.FixtureRequest) -> LocalSentinel:
    """Provide a running `LocalSentinel` with a primary, two replicas and three Sentinels, reset for each test.

    Connect with `redis.Sentinel(redis_sentinel.addresses).master_for(redis_sentinel.service_name)`.
    """
    redis_sentinel_session.reset()
    return _track(redis_sentinel_session, request)


@pytest.fixture
def redis_cluster_factory(request: pytest.FixtureRequest) -> Iterator[Callable[..., LocalCluster]]:
    """Provide a function that starts a cluster for this test only. It takes the arguments of `LocalCluster`."""
    yield from _provide_factory(request)


@pytest.fixture(scope="session")
def redis_cluster_factory_session(request: pytest.FixtureRequest) -> Iterator[Callable[..., LocalCluster]]:
    """Like `redis_cluster_factory`, but its clusters run until the end of the session and are never reset."""
    yield from _provide_factory(request)


def _provide_factory(request: pytest.FixtureRequest) -> Iterator[Callable[..., LocalCluster]]:
    from .cluster import LocalCluster

    with ExitStack() as started:
        yield lambda *args, **options: _track(started.enter_context(LocalCluster(*args, **options)), request)


# Clients


def _read_client_options(request: pytest.FixtureRequest) -> dict[str, Any]:
    options = {"decode_responses": request.config.getini("redis_decode_responses")}
    if timeout_s := request.config.getini("redis_client_timeout"):
        options["socket_timeout"] = float(timeout_s)
    return options


def _read_standalone_options(request: pytest.FixtureRequest, client_class: type) -> dict[str, Any]:
    """Add the resends of `Redis(host=...)`, which `from_url` lacks. A sweep does not wait between them."""
    from redis.backoff import NoBackoff

    retry = copy(inspect.signature(client_class).parameters["retry"].default)
    if _sweep in request.node.stash:
        retry._backoff = NoBackoff()
    return {**_read_client_options(request), "retry": retry}


@pytest.fixture
def redis_client(redis_node: LocalNode, request: pytest.FixtureRequest) -> Iterator[redis.Redis]:
    """Provide a `redis.Redis` for `redis_node`."""
    import redis

    with redis.Redis.from_url(redis_node.url, **_read_standalone_options(request, redis.Redis)) as client:
        yield client


@pytest.fixture
def redis_cluster_client(redis_cluster: LocalCluster, request: pytest.FixtureRequest) -> Iterator[redis.RedisCluster]:
    """Provide a `redis.RedisCluster` for `redis_cluster`."""
    import redis

    with redis.RedisCluster.from_url(redis_cluster.url, **_read_client_options(request)) as client:
        yield client


@async_fixture
async def async_redis_client(
    redis_node: LocalNode, request: pytest.FixtureRequest
) -> AsyncIterator[redis.asyncio.Redis]:
    """Provide a `redis.asyncio.Redis` for `redis_node`, under pytest-asyncio or AnyIO."""
    import redis.asyncio

    async with redis.asyncio.Redis.from_url(
        redis_node.url, **_read_standalone_options(request, redis.asyncio.Redis)
    ) as client:
        yield client


@async_fixture
async def async_redis_cluster_client(
    redis_cluster: LocalCluster, request: pytest.FixtureRequest
) -> AsyncIterator[redis.asyncio.RedisCluster]:
    """Provide a `redis.asyncio.RedisCluster` for `redis_cluster`, under pytest-asyncio or AnyIO."""
    import redis.asyncio

    async with redis.asyncio.RedisCluster.from_url(redis_cluster.url, **_read_client_options(request)) as client:
        yield client


# The fault sweep


@pytest.fixture
def redis_faults(request: pytest.FixtureRequest) -> FaultBlock:
    """Run the test again for each fault at each command that it sends inside `with redis_faults:`.

    The marker `redis_faults` and the options `--redis-fault` and `--redis-fault-runs` choose the faults.
    """
    from .sweep.pytest_item import read_options

    if _sweep not in request.node.stash:
        read_options(request.node)
        reason = "name it as a parameter, and do not combine it with a plugin that reruns or forks this test"
        pytest.fail(f"redis_faults cannot repeat this test: {reason}", pytrace=False)
    block: FaultBlock = request.node.stash[_sweep].sweep.block
    return block


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    if not isinstance(item, pytest.Function) or "redis_faults" not in item.fixturenames:
        return None
    from .sweep.pytest_item import ItemSweep

    def before_rerun() -> None:
        item.stash[_started] = {}
        if _timeout_settings in item.stash:
            item.ihook.pytest_timeout_cancel_timer(item=item)
            item.ihook.pytest_timeout_set_timer(item=item, settings=item.stash[_timeout_settings])

    try:
        item.stash[_sweep] = ItemSweep(item, lambda: _find_used(item), before_rerun)
    except TypeError, ValueError:  # The fixture raises it again, as an error of this test alone.
        return None
    if item.config.getoption("setuponly", False):
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    for report in item.stash[_sweep].run(nextitem):
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Any) -> None:
    if not settings.func_only:
        item.stash[_timeout_settings] = settings


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    with item.stash[_sweep].sweep.watching() if _sweep in item.stash else nullcontext():
        return (yield)


pytest_runtest_setup = pytest_runtest_teardown = pytest_runtest_call


def pytest_terminal_summary(terminalreporter: Any) -> None:
    lines = [
        f"{report.nodeid}: {summary}"
        for report in terminalreporter.stats.get("passed", ())
        for name, summary in getattr(report, "user_properties", ())
        if name == "redis_faults"
    ]
    if lines:
        terminalreporter.section("redis_faults")
        terminalreporter.write_line("\n".join(lines))


# Reports


def _track[Shared: "Lifecycle"](started: Shared, request: pytest.FixtureRequest) -> Shared:
    """Record that the requesting fixture provides a cluster or server, and let that follow the test's time."""
    request.node.stash.setdefault(_started, {}).setdefault(request.fixturename, []).append(started)
    if request.scope == "function" and request.config.getini("redis_follow_time"):
        from .mocked_time import follow_time

        follow_time(started, request.getfixturevalue("monkeypatch"))
    return started


def _find_used(item: pytest.Item) -> list[Lifecycle]:
    """Return the clusters and servers that a test has used, directly or through other fixtures."""
    shared = item.session.stash.get(_started, {})
    provided = [*item.stash.get(_started, {}).values()]
    provided += [shared[name] for name in getattr(item, "fixturenames", ()) if name in shared]
    return list(dict.fromkeys(each for started in provided for each in started if each.is_started))


def _take_internal_errors(item: pytest.Item) -> list[str]:
    """Empty the record of internal errors, and return those that the test does not allow."""
    try:
        with FileIO(item.config.stash[_error_record], "r+") as record:  # The test may have mocked `open`.
            if data := record.read():
                record.truncate(0)
    except OSError:
        return []
    allowed = [(*mark.args, mark.kwargs.get("pattern", ""))[0] for mark in item.iter_markers("allow_internal_errors")]
    errors = data.decode(errors="replace").split("\0")[:-1]
    return [error for error in errors if not any(re.search(pattern, error) for pattern in allowed)]


def _fail(report: pytest.TestReport, title: str, text: str) -> None:
    if report.passed:
        report.outcome, report.longrepr = "failed", text
    else:
        report.sections.append((title, text))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    used = _find_used(item)
    if report.when == "call":
        for each in used:
            try:
                each.assert_failures_used()
            except AssertionError as unused:
                _fail(report, "unused faults", str(unused))
            except OperatorError as error:
                _fail(report, "lost nodes", str(error))
    if errors := _take_internal_errors(item):
        advice = f"Internal errors in nodes: {len(errors)}. If they are intended, mark the test allow_internal_errors."
        _fail(report, "internal errors", "\n".join([*errors[:_ERRORS_SHOWN], advice]))
    if _sweep in item.stash:
        item.stash[_sweep].reports.append(report)
    if report.failed and (_sweep not in item.stash or item.stash[_sweep].wants_details):
        for each in used:
            with suppress(OperatorError):  # An exception here would end the whole run.
                report.sections.append((repr(each), each.describe()))
    return report
