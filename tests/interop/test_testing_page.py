"""The example tests in README.md and the testing guides pass unchanged in an otherwise empty project."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT_S = 100


def blocks(page: str, language: str) -> list[str]:
    """Return the page's code blocks in the given language."""
    return re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)


PAGES = ("docs/testing.md", "docs/migrating-tests.md", "README.md")
EXAMPLES = [code for page in PAGES for code in blocks(page, "python") if "def test_" in code]


def test_the_examples_pass(tmp_path: Path) -> None:
    for number, code in enumerate(EXAMPLES):
        (tmp_path / f"test_{number}.py").write_text(code)
    (settings,) = blocks("docs/testing.md", "ini")
    (tmp_path / "pytest.ini").write_text(settings)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{sum(code.count('def test_') for code in EXAMPLES)} passed" in done.stdout


@pytest.mark.parametrize("name", ["RedisCluster", "redis.asyncio", "django", "celery", "unittest"])
def test_examples_cover_library(name: str) -> None:
    assert any(name in code for code in EXAMPLES)
