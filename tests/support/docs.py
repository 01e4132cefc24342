"""The code blocks of README.md and docs/, and which test runs each of them.

A block that cannot run locally has a line `<!-- not run: REASON -->` directly above it. Output and diagrams are `text`.
"""

import re
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")))
FENCED_BLOCK = re.compile(
    r"^(?:<!-- not run: (?P<excuse>.+) -->\n)?```(?P<language>.*)\n(?P<code>(?s:.*?))^```$", re.MULTILINE
)


class Runner(Enum):
    """How a block is tested."""

    PROGRAM = auto()
    """tests/e2e/test_docs_examples.py runs it against a cluster, and compares its output with its comments."""
    SHELL = auto()
    """The same module runs each of its commands."""
    SLOW_SHELL = auto()
    """The same, but only in `make test-long`."""
    CONFIG = auto()
    """The same module loads it as a redis.conf."""
    PYTEST = auto()
    """tests/interop/test_testing_page.py runs it as a file of an otherwise empty project."""
    RECIPES = auto()
    """tests/client/recipes/test_docs.py runs all such blocks as one program."""
    IMPORT = auto()
    """tests/cluster/importer/test_docs.py runs it against Redis."""
    MODULE = auto()
    """tests/node/modules/test_tutorial.py loads a page's module, if any, into a node, and replays the sessions."""
    RUNBOOK = auto()
    """tests/e2e/test_runbooks.py runs it on a cluster that has the fault of its section."""
    NONE = auto()
    """It is not an example, or has a reason not to run."""


@dataclass(frozen=True)
class Block:
    """A fenced code block. `page` is relative to the repository, and `excuse` is why the block does not run."""

    page: str
    line: int
    language: str
    code: str
    excuse: str | None

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"

    @property
    def runner(self) -> Runner | None:
        """How the block is tested, or None if no test knows how to run it."""
        if self.excuse or self.language == "text":
            return Runner.NONE
        match self.language, self.page:
            case "python", "docs/guides/recipes.md":
                return Runner.RECIPES
            case "python" | "redis", "docs/guides/modules.md" | "docs/guides/cluster-wide-modules.md":
                return Runner.MODULE
            case "redis", page if page != "docs/guides/importing.md":
                return Runner.MODULE
            case "python", _:
                return Runner.PYTEST if "def test_" in self.code else Runner.PROGRAM
            case "ini", "docs/guides/testing.md":
                return Runner.PYTEST
            case "sh" | "redis", "docs/guides/importing.md":
                return Runner.IMPORT
            case "console", page if page.startswith("docs/runbooks/"):
                return Runner.RUNBOOK
            case "sh" | "console", page:
                return Runner.SLOW_SHELL if page == "docs/guides/verify.md" else Runner.SHELL
            case "conf", _:
                return Runner.CONFIG
        return None


def parse_blocks(page: str, text: str) -> list[Block]:
    return [
        Block(page, text.count("\n", 0, found.start("code")), found["language"], found["code"], found["excuse"])
        for found in FENCED_BLOCK.finditer(text)
    ]


BLOCKS = [block for page in PAGES for block in parse_blocks(page.relative_to(ROOT).as_posix(), page.read_text())]


def blocks_for(*runners: Runner | None) -> list[Block]:
    """Return the blocks that these runners test, in the order of the pages."""
    return [block for block in BLOCKS if block.runner in runners]


def documented_output(code: str) -> list[str]:
    """Return the lines that a Python example prints, according to the comments on its `print` calls."""
    return re.findall(r"print\(.*\)  # (.*)", code)
