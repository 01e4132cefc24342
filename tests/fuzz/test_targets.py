"""The fuzzers' seeds pass their checks, and so does each input with which a fuzzer has found a bug."""

from pathlib import Path

import pytest

from .targets import TARGETS

FINDINGS = Path(__file__).with_name("findings")


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", TARGETS)
def test_seeds_and_findings_pass(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    target = TARGETS[name]()
    for data in (*target.seeds(), *map(Path.read_bytes, sorted(FINDINGS.glob(f"{name}-*")))):
        target.check(data)
