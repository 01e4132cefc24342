"""The measurement command, and the consistency of its output in docs/."""

import json
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.simulator.measure import reference
from tests.simulator.measure.__main__ import fill_page, main
from tests.simulator.measure.experiments import Samples
from tests.simulator.measure.figures import plot

pytestmark = pytest.mark.exhaustive

DOCS = Path(__file__).resolve().parents[2] / "docs/reference"


@pytest.mark.long
def test_small_run_writes_data_page_and_plot(tmp_path: Path) -> None:
    assert main([str(tmp_path), "--small"]) == 0
    results = json.loads((tmp_path / "failure-detection.json").read_text())
    assert [size["nodes"] for size in results["sizes"]] == [6, 30]
    assert "### Detection and outage" in (tmp_path / "failure-detection.md").read_text()
    assert ElementTree.parse(tmp_path / "failure-detection.svg").getroot().tag.endswith("svg")


def test_storm_option_extends_the_existing_data(tmp_path: Path) -> None:
    data = tmp_path / "failure-detection.json"
    data.write_bytes((DOCS / data.name).read_bytes())
    known = json.loads(data.read_text())
    assert main([str(tmp_path), "--storm", "8", "2"]) == 0
    results = json.loads(data.read_text())
    added, *others = results["storms"]
    assert (added["nodes"], added["killed"]) == (8, 2)
    assert {**results, "storms": others} == known


def test_page_and_plot_in_docs_match_the_data() -> None:
    results = json.loads((DOCS / "failure-detection.json").read_text())
    page = (DOCS / "failure-detection.md").read_text()
    assert page == fill_page(page, results)
    assert (DOCS / "failure-detection.svg").read_text() == plot(results)


def test_quantile_is_a_sample_value() -> None:
    samples = Samples([float(value) for value in range(1, 101)])
    assert [samples.quantile(share) for share in (0.01, 0.5, 0.99, 1.0)] == [1, 50, 99, 100]
    assert Samples([7.0]).quantile(0.5) == 7


def test_redis_model_follows_its_message_sizes() -> None:
    assert round(reference.redis_bytes_per_s(100) / 1000) == 87
    assert round(reference.redis_bytes_per_s(1000) / 1e6, 1) == 3.4


def test_lifeguard_model_takes_at_least_the_minimum_suspicion_timeout() -> None:
    median, slowest, worst = reference.lifeguard_detection_s()
    assert 5 * 2.1 < median < slowest < worst


def test_memberlist_model_takes_at_least_a_suspicion_timeout_and_a_probe() -> None:
    for nodes, least in ((6, 5), (100, 9), (1000, 13)):
        median, slowest = reference.memberlist_detection_s(nodes)
        assert least < median < slowest
