"""The endurance traffic is valid, and the check tells a leak from a warm-up or a spike."""

from collections.abc import Callable
from pathlib import Path
from xml.etree import ElementTree

import pytest

from .plot import find_problems, write_page
from .record import record

NODE_FIELDS = "rss", "vms", "used_memory", "descriptors", "threads", "cpu_us"
FIELDS = ["client.p99_ms", *(f"{node}.{field}" for node in ("primary", "replica") for field in NODE_FIELDS)]


def is_failure(field: str, curve: Callable[[int], float]) -> bool:
    steady = dict.fromkeys([*FIELDS, "primary.keys", "replica.keys", "primary.evicted_keys"], 100.0)
    return any(find_problems([{**steady, "errors": 0, "elapsed_s": n, field: curve(n)} for n in range(100)]))


@pytest.mark.parametrize("field", FIELDS)
def test_only_lasting_growth_fails(field: str) -> None:
    assert is_failure(field, lambda n: 10 + n)
    assert not is_failure(field, lambda n: min(n, 50))
    assert not is_failure(field, lambda n: 1000 if n == 99 else 100)


def test_leak_that_displaces_keys_fails() -> None:
    assert is_failure("primary.keys", lambda n: 500 - n)


def test_run_with_errors_or_without_eviction_fails() -> None:
    assert is_failure("errors", lambda _: 1)
    assert is_failure("primary.evicted_keys", lambda _: 0)


@pytest.mark.system
def test_short_run_has_no_errors_and_is_plotted(tmp_path: Path) -> None:
    samples = list(record(samples=8, sample_s=0.1, per_s=1000))
    assert samples[-1]["errors"] == 0
    write_page(samples, tmp_path / "page.md")
    assert ElementTree.parse(tmp_path / "page.svg").findall(".//{*}polyline")
