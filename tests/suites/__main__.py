"""Run another project's test suite against our servers and redis-server: `python -m tests.suites NAME CHECKOUT`.

CHECKOUT is a clone of that project, whose test dependencies must be installed in the `--python` interpreter. The
servers listen on the ports that the suite expects. The output gives the totals for each kind of server and lists the
tests that pass only with redis-server.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from .servers import SIDES, Server, running, with_tls

HERE = Path(__file__).parent
NO_OPTIONS = ("-o", "addopts=", "-o", "asyncio_default_fixture_loop_scope=function")
"""Overrides the suite's own pytest options, which require coverage and containers."""
_REDIS_OM_ENVIRONMENT = {"REDIS_OM_URL": "redis://localhost:6380?decode_responses=True"}


@dataclass(frozen=True)
class Suite:
    """The pytest arguments of a suite and the servers that it needs."""

    arguments: tuple[str, ...]
    servers: tuple[Server, ...]
    sides: tuple[str, ...] = SIDES
    environment: Mapping[str, str] = field(default_factory=dict)
    plugin: str = "foreign_plugin"


SUITES = {
    "redis-py": Suite(
        (
            *("-m", "not onlycluster and not fixed_client and not multidb_integration and not redismod"),
            *("--ignore-glob=*/test_scenario", "--redis-url", "redis://localhost:6379/0"),
        ),
        (
            Server(6379, settings={"enable-debug-command": "yes", "enable-module-command": "yes"}, tls_port=6666),
            Server(6380, settings={"enable-debug-command": "yes", "replicaof": "127.0.0.1 6379"}),
            *(Server(port, monitors="redis-py-test 127.0.0.1 6379 2") for port in (26379, 26380, 26381)),
        ),
        ("node", "redis"),
    ),
    "redis-py-commands": Suite(("tests/test_commands.py", "--redis-url", "redis://127.0.0.1:6379/1"), (Server(6379),)),
    "redis-py-cluster": Suite(
        (
            *(
                "tests/test_cluster.py",
                "tests/test_asyncio/test_cluster.py",
                "--redis-url",
                "redis://127.0.0.1:16379/0",
            ),
            # This test deletes a slot and then relies on nodes that have not noticed yet. Our nodes all notice at once,
            # so the cluster stays down for the remaining tests.
            *("-k", "not test_not_require_full_coverage_cluster_down_error"),
        ),
        (Server(16379, shards=3),),
        ("node", "redis"),
    ),
    "redis-py-vector-sets": Suite(
        ("tests/test_vsets.py", "tests/test_asyncio/test_vsets.py", "--redis-url", "redis://127.0.0.1:6379/0"),
        (Server(6379),),
    ),
    # Pass a test file after the checkout argument. Each file needs a separate run.
    "redis-py-our-client": Suite(
        (
            *("-m", "not onlynoncluster and not redismod and not fixed_client and not multidb_integration"),
            *("--redis-url", "redis://127.0.0.1:16379/0", "--redis-cluster-nodes", "6"),
        ),
        (Server(16379, shards=3, settings={"enable-debug-command": "yes"}),),
        ("node",),
        plugin="our_client",
    ),
    # Our build of Redis has no modules, so the next suites have nothing to compare with.
    "redis-py-modules": Suite(
        (
            *("tests/test_json.py", "tests/test_bloom.py", "tests/test_commands.py"),
            *("-k", "test_json.py or test_bloom.py or test_ar"),
            *("--redis-url", "redis://127.0.0.1:6379/0", "--redis-mod-url", "redis://127.0.0.1:6379/0"),
        ),
        (Server(6379),),
        ("node",),
    ),
    "redis-py-time-series": Suite(
        (
            *("tests/test_timeseries.py", "tests/test_asyncio/test_timeseries.py"),
            *("--redis-url", "redis://127.0.0.1:6379/0", "--redis-mod-url", "redis://127.0.0.1:6379/0"),
        ),
        (Server(6379),),
        ("node",),
    ),
    "fakeredis-time-series": Suite(
        ("test/test_stack", *NO_OPTIONS, "-m", "real", "-k", "test_timeseries"), (Server(6390),), ("node",)
    ),
    "redis-py-search": Suite(
        (
            "tests/test_search.py",
            *("--redis-url", "redis://127.0.0.1:6379/0", "--redis-mod-url", "redis://127.0.0.1:6379/0"),
        ),
        (Server(6379),),
        ("node",),
    ),
    "fakeredis-modules": Suite(
        (
            *("test/test_stack", "test/test_mixins/test_specific_redis_versions/test_redis_8_8_array_commands.py"),
            *(*NO_OPTIONS, "-m", "real", "--ignore-glob=*timeseries*", "--ignore-glob=*vectorset*"),
        ),
        (Server(6390),),
        ("node",),
    ),
    "coredis-modules": Suite(
        (
            *(
                f"tests/modules/test_{name}.py"
                for name in ("json", "bloom_filter", "cuckoo_filter", "count_min_sketch", "topk", "tdigest")
            ),
            *("tests/commands/test_array.py", "-o", "addopts=", "-k", "redis_basic or redis_cached"),
        ),
        (Server(6379),),
        ("node",),
    ),
    "redisvl": Suite(("tests/integration",), (Server(6380),), ("node",), plugin="no_containers"),
    "redis-om": Suite(
        ("tests", "--ignore=tests/test_benchmarks.py"), (Server(6380),), ("node",), _REDIS_OM_ENVIRONMENT
    ),
    "langgraph-redis": Suite(("tests",), (Server(6380),), ("node",), plugin="no_containers"),
    "limits": Suite(
        (*NO_OPTIONS, "-m", "(redis or redis_cluster or valkey or valkey_cluster) and not benchmark"),
        (
            Server(7379),
            Server(7389, settings={"requirepass": "sekret"}),
            Server(12379),
            Server(7001, shards=3),
            Server(2001, shards=3),
            Server(8400, shards=3, replicas=0, settings={"requirepass": "sekret", "masterauth": "sekret"}),
        ),
        ("node", "redis"),
    ),
    "cashews": Suite(
        (*NO_OPTIONS, "-m", "redis"),
        (Server(6379), Server(7000, shards=3)),
        environment={"REDIS_HOST": "127.0.0.1", "REDIS_CLUSTER_HOST": "127.0.0.1"},
    ),
    "dogpile.cache": Suite(
        ("tests/cache/test_redis_backend.py",), (Server(6379),), environment={"DOGPILE_REDIS_PORT": "6379"}
    ),
    "django-redis": Suite((*NO_OPTIONS, "tests"), (Server(6379),)),
}


def outcomes(report: Path) -> dict[str, str]:
    """Parse a JUnit report and map each test to "passed", "skipped" or the first line of its failure."""
    found = {}
    for case in ElementTree.parse(report).iter("testcase"):
        name, outcome = f"{case.get('classname')}::{case.get('name')}", "passed"
        for result in case:
            if result.tag == "skipped":
                outcome = "skipped"
            elif result.tag in ("failure", "error"):
                outcome = (result.get("message") or result.tag).partition("\n")[0][:160]
                break
        found[name] = outcome
    return found


def run(suite: Suite, side: str, checkout: Path, python: str, more: list[str]) -> dict[str, str]:
    """Run the suite against one kind of server, with `more` as extra pytest arguments, and return the outcomes."""
    servers = tuple(with_tls(server, checkout) if server.tls_port else server for server in suite.servers)
    with tempfile.TemporaryDirectory(prefix="suite-") as directory, running(servers, side):
        report = Path(directory) / "junit.xml"
        command = [
            python,
            "-m",
            "pytest",
            "-p",
            suite.plugin,
            "-q",
            f"--junitxml={report}",
            *suite.arguments,
            *more,
        ]
        path = [str(HERE), str(checkout), *filter(None, [os.environ.get("PYTHONPATH")])]
        environment = {**os.environ, **suite.environment, "PYTHONPATH": os.pathsep.join(path)}
        with open(Path(directory) / "log", "w+") as log:
            subprocess.run(command, cwd=checkout, env=environment, stdout=log, stderr=log, check=False)
            if not report.exists():
                log.seek(0)
                sys.exit(log.read())
        return outcomes(report)


def counts(found: Mapping[str, str]) -> str:
    """Summarize outcomes, as in "710 passed, 3 failed, 12 skipped"."""
    kinds = Counter(outcome if outcome in ("passed", "skipped") else "failed" for outcome in found.values())
    return ", ".join(f"{kinds[kind]} {kind}" for kind in ("passed", "failed", "skipped"))


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("--python", default=sys.executable, help="with the packages that the suite needs")
    parser.add_argument("--side", action="append", choices=SIDES, help="only this one; may be repeated")
    options, more = parser.parse_known_args()
    suite = SUITES[options.suite]
    found = {}
    for side in options.side or suite.sides:
        found[side] = run(suite, side, options.checkout.resolve(), options.python, more)
        print(f"{options.suite} {side}: {counts(found[side])}", flush=True)
    expected = found.get("redis", {})
    for side in found.keys() - {"redis"}:
        for name, outcome in found[side].items():
            if outcome != "passed" and expected.get(name, "skipped" if outcome == "skipped" else "passed") == "passed":
                print(f"{side}: {name}: {outcome}")


if __name__ == "__main__":
    main()
