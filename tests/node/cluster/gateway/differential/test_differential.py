"""The short run of the differential test."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from .deployment import TIMEOUT_S, Cluster, Standalone
from .differences import markdown_table
from .grammar import NOT_GENERATED, TABLE
from .runner import Run, explore, sweep
from .scenarios import Change, Pipeline, Scenario, Step

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def oracle() -> Iterator[Standalone]:
    with ExitStack() as stack:
        yield Standalone(stack)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with ExitStack() as stack:
        yield Cluster(stack)


def test_two_standalone_servers_do_not_differ(oracle: Standalone) -> None:
    with ExitStack() as stack:
        explore(oracle, Standalone(stack), Counter(), random_seed=0, duration_s=1, examples=10)


def test_gateway_matches_standalone(oracle: Standalone, cluster: Cluster) -> None:
    explore(oracle, cluster, Counter(), random_seed=0, duration_s=6, examples=50)


@pytest.mark.long
def test_pure_python_gateway_matches_standalone_over_tls() -> None:
    with ExitStack() as stack:
        servers = Standalone(stack, pure_python=True), Cluster(stack, tls=True, pure_python=True)
        explore(*servers, Counter(), random_seed=3, duration_s=4, examples=30)


def test_every_command_is_generated_or_accounted_for(oracle: Standalone, cluster: Cluster) -> None:
    counts: Counter[str] = Counter()
    sweep(oracle, cluster, counts, random_seed=0, examples=1)
    leaves = {command.name for command in TABLE.each() if not command.subcommands}
    assert {name for name in leaves if not counts[f"command {name}"]} == NOT_GENERATED.keys()


@pytest.mark.parametrize("kind", ["atomic", "classic", "failover"])
def test_deep_pipeline_survives_topology_change(oracle: Standalone, cluster: Cluster, kind: str) -> None:
    pipeline = Pipeline(0, ["RPUSH {a}list $n", "INCR {a}string", "GETSET {a}new $n"], depth=10_000)
    scenario = Scenario("primary", 0, (2, 2, 2), True, [Step([pipeline], Change(kind, "a"))])
    with Run(scenario, oracle, cluster, Counter(), TIMEOUT_S) as run:
        run.play()


def test_failovers_in_quick_succession_lose_no_data(oracle: Standalone, cluster: Cluster) -> None:
    steps = [Step([Pipeline(0, ["INCR {b}string"])], Change("failover", "b"))] * 20
    with Run(Scenario("primary", 0, (2, 2, 2), True, steps), oracle, cluster, Counter(), TIMEOUT_S) as run:
        run.play()


def test_docs_show_the_allowed_differences() -> None:
    page = Path(__file__).parents[5] / "docs/guides/gateway.md"
    section = page.read_text().split("## Differences from a single server\n")[1].split("\n## ")[0]
    assert [line for line in section.splitlines() if line.startswith("|")] == markdown_table().splitlines()
