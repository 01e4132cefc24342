"""The examples in README.md and docs/client.md run against one cluster and print the documented output."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.cli.test_cli import free_ports

ROOT = Path(__file__).resolve().parents[2]
README = ROOT / "README.md"
CLIENT = ROOT / "docs" / "client.md"
NODES = 6
README_PORT = 7000
TIMEOUT_S = 60.0


def blocks(language: str, page: Path = README) -> list[str]:
    """Return the page's code blocks in the given language."""
    return re.findall(rf"^```{language}\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL)


PROGRAMS = [code for code in blocks("python") + blocks("python", CLIENT) if "def test_" not in code]
"""Examples that are not tests. test_testing_page.py runs the others."""


class Folder:
    """The working directory in which the examples run and `create` starts the cluster."""

    def __init__(self, path: Path, first_port: int) -> None:
        self.path = path
        self._first_port = first_port
        programs = Path(sys.executable).parent
        self._environment = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}", "TERM": "dumb"}

    def with_ports(self, text: str) -> str:
        """Replace the README's ports with those of this cluster."""
        return re.sub(r"\b7[05]0[0-5]\b", lambda port: str(int(port[0]) - README_PORT + self._first_port), text)

    def run(self, *command: str) -> str:
        """Run a command on a pseudo-terminal, assert that it succeeds and return its output."""
        terminal, screen = pty.openpty()
        try:
            program = subprocess.Popen(
                command, cwd=self.path, env=self._environment, stdin=subprocess.DEVNULL, stdout=screen, stderr=screen
            )
        finally:
            os.close(screen)
        shown = b""
        with open(terminal, "rb", buffering=0) as reader:
            try:
                while chunk := reader.read(4096):
                    shown += chunk
            except OSError:
                pass  # Reading a pseudo-terminal fails with EIO once the other end is closed.
        text = shown.decode().replace("\r\n", "\n")
        assert program.wait(TIMEOUT_S) == 0, text
        return text


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Folder]:
    port = free_ports(NODES)
    made = Folder(tmp_path_factory.mktemp("readme"), port)
    made.run("pyredis-cluster", "create", "--port", str(port))
    yield made
    made.run("pyredis-cluster", "destroy", "--yes")


@pytest.mark.parametrize("number", range(len(PROGRAMS)))
def test_python_examples_print_documented_output(folder: Folder, number: int) -> None:
    code = folder.with_ports(PROGRAMS[number])
    expected = re.findall(r"print\(.*\)  # (.*)", code)
    assert expected, "an example that shows nothing"
    assert folder.run(sys.executable, "-W", "error", "-c", code).splitlines() == expected


def test_console_examples_print_documented_output(folder: Folder) -> None:
    (example,) = blocks("console")
    for step in folder.with_ports(example).split("$ ")[1:]:
        command, _, expected = step.partition("\n")
        shown = folder.run("sh", "-c", command)
        assert shown == expected or not expected, command


def test_readme_has_an_example_for_each_client() -> None:
    imports = "\n".join(blocks("python"))
    for client in ("from redis.cluster import", "from redis.asyncio.cluster import", "from pyredis_cluster import"):
        assert client in imports
