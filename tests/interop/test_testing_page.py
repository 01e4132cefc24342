"""The example tests in README.md and the testing guides pass, or fail as they say, in an otherwise empty project."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.docs import BLOCKS, Runner, blocks_for

TIMEOUT_S = 400
EXAMPLES = [block.code for block in blocks_for(Runner.PYTEST) if block.language == "python"]


def test_the_examples_pass(tmp_path: Path) -> None:
    for number, code in enumerate(EXAMPLES):
        (tmp_path / f"test_{number}.py").write_text(code)
    (settings,) = (block.code for block in blocks_for(Runner.PYTEST) if block.language == "ini")
    (tmp_path / "pytest.ini").write_text(settings)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    findings = re.findall(r"def (test_\w+).*# fails at (\S+)", "".join(EXAMPLES))
    reported = re.findall(r"^Replay: pytest \S+::(\w+) --redis-fault (\S+)", done.stdout, re.MULTILINE)
    assert {*reported} == {*findings}, done.stdout + done.stderr
    passed = sum(code.count("def test_") for code in EXAMPLES) - len(findings)
    assert re.search(rf"^{len(findings)} failed, {passed} passed(, \d+ warnings?)? in", done.stdout, re.M), done.stdout
    for block in BLOCKS:
        if block.code.startswith("Failed when"):
            assert block.code.splitlines()[0] in done.stdout


@pytest.mark.parametrize("name", ["RedisCluster", "redis.asyncio", "django", "celery", "unittest"])
def test_examples_cover_library(name: str) -> None:
    assert any(name in code for code in EXAMPLES)
