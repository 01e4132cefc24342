"""Each promise of the security guide names tests that exist."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_every_promise_names_an_existing_test() -> None:
    guide = (ROOT / "docs/guides/security.md").read_text()
    sources = (path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    existing = {name for source in sources for name in re.findall(r"def (test_\w+)\(", source)}
    promises = "".join(re.findall(r"\| Promise \| Test \|\n.*\n((?:\|.*\n)+)", guide)).splitlines()
    assert promises
    for promise in promises:
        named = {*re.findall(r"`(test_\w+)`", promise)}
        assert named and named <= existing, promise
