"""The programs and commands in README.md and docs/ run against one cluster and print the documented output.

The commands run in the order of their page, because some depend on the ones before.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, chdir, contextmanager
from itertools import groupby
from pathlib import Path

import pytest
from pyredis_cluster import ClusterClient
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.local.directory import DEFAULT_DIRECTORY, SECRET_NAME
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.cluster.cli.test_cli import run
from tests.support.clusters import start_nodes_in
from tests.support.docs import (
    BLOCKS,
    FENCED_BLOCK,
    PAGES,
    ROOT,
    Block,
    Runner,
    blocks_for,
    documented_output,
    parse_blocks,
)
from tests.support.processes import Processes, free_port, free_ports, wait_until
from tests.support.requirements import REQUIREMENTS, require

pytestmark = pytest.mark.system

DOCUMENTED_PORT = 7000
PORTS = 7
"""The six nodes of `create`, and one for `add-node`."""
TIMEOUT_S = 400.0
CREATE = "pyredis-cluster create"
SIX_HOSTS = "10.0.0.{1..6}:7000"
SERVERS = {
    r"^pyredis-node ": "Ready to accept connections",
    r"^pyredis-gateway ": "Ready to accept connections",
    r"^pyredis-cluster dashboard": "The dashboard is at",
    r" --every ": "backups/",
    r"shop\.py &$": "Serving on",
}
"""The commands that keep running, and what each prints once it works. They are stopped at the end of their block."""


class Folder:
    """The working directory of the examples, with the cluster that `pyredis-cluster create` starts."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.port = free_ports(PORTS)
        (path / "redis.conf").write_text('save ""\n')
        (path / "tests/scenarios").mkdir(parents=True)
        (path / "tests/simulator").symlink_to(ROOT / "tests/simulator")
        shutil.copy(ROOT / "tests/scenarios/kill.txt", path / "tests/scenarios")

    def with_ports(self, text: str) -> str:
        """Replace the documented ports with those of this cluster."""
        return re.sub(r"\b7[05]0[0-6]\b", lambda port: str(int(port[0]) - DOCUMENTED_PORT + self.port), text)

    def reset(self) -> None:
        """Wait until the cluster is healthy, and delete its keys."""
        LaunchedCluster.load(self.path / DEFAULT_DIRECTORY).wait_until_ready(Access())
        with ClusterClient("127.0.0.1", self.port, socket_timeout=TIMEOUT_S) as client:
            client.flushall()

    def run(self, *command: str, status: int = 0) -> str:
        """Run a program, confirm if it asks, check its exit status and return its output."""
        with self._start(command, subprocess.PIPE) as program:
            output = program.communicate("y\n", timeout=TIMEOUT_S)[0]
        assert program.returncode == status, f"{command[-1]}\n{output}"
        return output

    def run_line(self, line: str, status: int) -> str:
        """Like `run`, for a line of shell. The CLI runs in this process, to save its start-up time."""
        if not re.fullmatch(r"pyredis-cluster (?!verify|chaos)[\w ./:=-]+", line):
            return self.run("bash", "-c", line, status=status)
        with chdir(self.path):
            result = run(*line.split()[1:], answer="y\n")
        assert result.exit_code == status, f"{line}\n{result.output}"
        return result.output

    @contextmanager
    def serve(self, command: str, ready_text: str) -> Iterator[None]:
        """Run a shell command in the background, from the time that it prints `ready_text`."""
        log = self.path / "server.log"
        with log.open("w") as output, self._start(["bash", "-c", f"exec {command}"], output.fileno()) as server:
            wait_until(lambda: server.poll() is not None or ready_text in log.read_text(), f"{command} is ready")
            yield
            assert server.poll() is None, f"{command}\n{log.read_text()}"

    @contextmanager
    def _start(self, command: Sequence[str], output: int) -> Iterator[subprocess.Popen[str]]:
        streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, cwd=self.path, text=True, **streams) as program:
            try:
                yield program
            finally:
                program.terminate()


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Folder]:
    made = Folder(tmp_path_factory.mktemp("docs"))
    made.run(*CREATE.split(), "--port", str(made.port))
    yield made
    made.run("pyredis-cluster", "destroy", "--yes")


def split_commands(block: Block) -> Iterator[tuple[str, str]]:
    """Yield each command with its documented output, which only a console block has."""
    steps = re.split(r"^\$ ", block.code, flags=re.MULTILINE)[1:] if block.language == "console" else None
    for step in steps or block.code.splitlines():
        command, _, output = step.partition("\n")
        yield command, output


def localize(command: str, folder: Folder, http_port: int, cleanup: ExitStack) -> str:
    """Replace a command's hosts, ports and placeholders, and give any cluster that it creates a place of its own."""
    other = folder.path / "other"
    if SIX_HOSTS in command:
        nodes = start_nodes_in(other, [], base=())
        cleanup.callback(nodes.local.destroy)
        return command.replace(SIX_HOSTS, " ".join(nodes.addresses()))
    if command.startswith(CREATE):
        cleanup.callback(lambda: other.exists() and LaunchedCluster.load(other).destroy())
        return f"{command} --dir {other} --port 0"
    shop = f"{ROOT}/docs/examples/shop.py --url redis://127.0.0.1:{folder.port} --port {http_port}"
    replacements = {
        r"--port \d+": f"--port {free_port()}",
        r"10\.0\.0\.\d": "127.0.0.1",
        r"\bPATH\b": str(folder.path / DEFAULT_DIRECTORY / SECRET_NAME),
        r"\bFILE\b": "tests/scenarios/kill.txt",
        r"docs/examples/shop\.py &": shop,
        r"(chaos .*--duration) \d+": r"\1 0.1",
        r"^curl ": "curl --silent --fail --noproxy localhost ",
        r"localhost:8000": f"localhost:{http_port}",
    }
    command = folder.with_ports(command)
    for pattern, replacement in replacements.items():
        command = re.sub(pattern, replacement, command)
    return command


def run_commands(block: Block, folder: Folder) -> None:
    http_port = free_port()
    with ExitStack() as cleanup:
        for line, expected in split_commands(block):
            documented, _, comment = (part.strip() for part in line.partition(" #"))
            if documented in (CREATE, f"{CREATE} --nodes 6 --replicas 1"):
                continue  # The fixture has run it.
            if (program := documented.split()[0]) in REQUIREMENTS:
                require(program)
            command = localize(documented, folder, http_port, cleanup)
            if ready_text := next((text for pattern, text in SERVERS.items() if re.search(pattern, documented)), None):
                cleanup.enter_context(folder.serve(command, ready_text))
                continue
            output = folder.run_line(command, status=int(comment == "exits with 1")).splitlines()
            lines = folder.with_ports(expected).splitlines()
            if "..." in map(str.strip, lines):  # An excerpt, whose other lines differ from run to run.
                output, lines = [output[0], output[-1]], [lines[0], lines[-1]]
            assert output == lines or not lines, line


@pytest.mark.parametrize("block", blocks_for(Runner.PROGRAM), ids=str)
def test_program_prints_documented_output(folder: Folder, block: Block) -> None:
    folder.reset()
    code = folder.with_ports(block.code)
    assert documented_output(code), "an example that shows nothing"
    assert folder.run(sys.executable, "-W", "error", "-c", code).splitlines() == documented_output(code)


@pytest.mark.parametrize(
    "page",
    [
        pytest.param(list(blocks), id=page, marks=marks)
        for runner, marks in ((Runner.SHELL, []), (Runner.SLOW_SHELL, [pytest.mark.long, pytest.mark.timeout(400)]))
        for page, blocks in groupby(blocks_for(runner), key=lambda block: block.page)
    ],
)
@pytest.mark.requires("bash")
def test_commands_succeed_and_print_documented_output(folder: Folder, page: list[Block]) -> None:
    for block in page:
        folder.reset()
        run_commands(block, folder)


@pytest.mark.parametrize("block", blocks_for(Runner.CONFIG), ids=str)
def test_node_starts_with_configuration(processes: Processes, tmp_path: Path, block: Block) -> None:
    if "sentinel monitor" in block.code:
        assert processes.sentinel(block.code.replace("6379", str(free_port())) + 'requirepass ""').is_responding()
        return
    path = tmp_path / "example.conf"
    path.write_text(re.sub(r"(?<=-port )\d+", lambda _: str(free_port()), block.code))
    assert processes.node(cluster_enabled="yes", include=str(path)).is_responding()


def test_every_block_runs_or_says_why_not() -> None:
    uncovered = [str(block) for block in blocks_for(None)]
    assert not uncovered, "Name a language that tests/support/docs.py runs, or add <!-- not run: REASON --> above it"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_page_has_no_block_that_the_parser_misses(page: Path) -> None:
    prose = FENCED_BLOCK.sub("block", page.read_text())
    missed = re.findall(r"(?:```|~~~|<pre|\n\n(?: {4}|\t)|<!-- not run).*", prose)
    assert not missed, "Use unindented ``` fences, with any <!-- not run: REASON --> directly above"


@pytest.mark.parametrize("text", ["```\nls\n```\n", "```bash\nls\n```\n", "<!-- not run: -->\n```yaml\na: 1\n```\n"])
def test_block_in_an_unknown_language_is_not_covered(text: str) -> None:
    assert [block.runner for block in parse_blocks("docs/new.md", text)] == [None]


def test_readme_has_an_example_for_each_client() -> None:
    imports = "\n".join(block.code for block in BLOCKS if block.page == "README.md")
    for client in ("from redis.cluster import", "from redis.asyncio.cluster import", "from pyredis_cluster import"):
        assert client in imports
