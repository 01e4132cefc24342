"""The modules and redis-cli sessions in the guides give the documented replies."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.support.docs import Runner, blocks_for
from tests.support.processes import Processes


@pytest.mark.requires("redis-cli")
@pytest.mark.parametrize("page", sorted({each.page for each in blocks_for(Runner.MODULE)}))
def test_tutorial_gives_the_documented_replies(processes: Processes, tmp_path: Path, page: str) -> None:
    blocks = [each for each in blocks_for(Runner.MODULE) if each.page == page]
    (path := tmp_path / "ratings.py").write_text("\n".join(each.code for each in blocks if each.language == "python"))
    node = processes.node(loadmodule=str(path)) if path.read_text() else processes.node()
    lines = [line for each in blocks if each.language == "redis" for line in each.code.splitlines()]
    commands = "".join(f"{line[2:]}\n" for line in lines if line.startswith(">"))
    cli = ["redis-cli", "--no-raw", "-p", str(node.port)]
    output = subprocess.run(cli, input=commands, capture_output=True, text=True, check=True).stdout
    replies = [line for line in output.splitlines() if not re.fullmatch(r"\([\d.]+s\)", line)]  # A slow one is timed.
    assert replies == [line for line in lines if not line.startswith(">")]
