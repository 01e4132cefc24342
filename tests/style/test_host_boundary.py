"""The lint rule that a node reaches its machine only through `HOST`."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

MACHINE = re.compile(
    r"(_thread|asyncio|concurrent|fcntl|glob|multiprocessing|os|psutil|queue|random|resource|secrets|select|selectors"
    r"|shutil|signal|socket|subprocess|tempfile|threading|time|uuid|.*host\.platform)\..*"
    r"|(io\.)?open|pathlib\.Path.*|sys\.exit|datetime\..*(now|today)|numpy\.random.*"
    r"|trio\.(socket|to_thread|from_thread|open_(?!nursery|memory)|run|serve_|Path|Socket|lowlevel\.open_).*"
)
HARMLESS = re.compile(
    r".*\.[A-Z][A-Z0-9_]+|os\.(fsencode|fsdecode|strerror|sep|waitstatus_to_exitcode|path\.(samestat|basename))"
    r"|socket\.gaierror|time\.(gmtime|str[fp]time)|threading\.Lock|glob\.escape|.*platform\.enable_refusals"
)
EXEMPT = {
    r"host/.*": "It implements the boundary.",
    r"\w*main\w*\.py .*|server/(process/|signals).*": "It sets up the process around a node.",
    r"native/.*|modules/(sources|builtin/_extras)\.py .*|scripting/engine\.py pathlib\.Path": "It loads code.",
    r"networking/(tls|certificates)\.py (open|pathlib\.Path)": "OpenSSL reads the same files by itself.",
    r"sentinel/scripts\.py .*": "It runs the operator's programs.",
    r"modules/builtin/vectors/graph\.py concurrent\..*": "The thread only copies memory inside faiss.",
    r"server/info/sections\.py os\.path\.abspath": "It names the executable.",
    r"commands/server/debug\.py signal\.raise_signal": "DEBUG SEGFAULT tests the crash log.",
}
"""Patterns for "PATH NAME", and why the simulation does without that use."""


def find_uses(source: str) -> Iterator[str]:
    """Yield the full names of the functions by which this code reaches the machine."""
    tree, imports = ast.parse(source), {"open": "open"}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{'.' * node.level}{node.module}." if isinstance(node, ast.ImportFrom) else ""
            imports |= {alias.asname or alias.name: prefix + alias.name for alias in node.names}

    def visit(node: ast.AST) -> Iterator[str]:
        if isinstance(node, ast.Name | ast.Attribute) and re.fullmatch(r"[\w.]+", text := ast.unparse(node)):
            first, dot, rest = text.partition(".")
            yield imports[first] + dot + rest if first in imports else ""
            return
        types = [getattr(node, field, None) for field in ("annotation", "returns")]
        if isinstance(node, ast.Subscript) and ast.unparse(node.value) in ("tuple", "Callable"):
            types.append(node.slice)
        for child in ast.iter_child_nodes(node):
            if child not in types:
                yield from visit(child)

    return (name for name in visit(tree) if MACHINE.fullmatch(name) and not HARMLESS.fullmatch(name))


@pytest.mark.parametrize(
    "source",
    [
        "import time; time.time()",
        "from time import monotonic as now; clock = now",
        "import os; os.path.exists('a')",
        "open('a').read()",
        "from pathlib import Path; Path('a').unlink()",
        "from random import Random; Random()",
        "import trio; trio.to_thread.run_sync(print)",
        "from ..host.platform import sync_data; sync_data(3)",
    ],
)
def test_rule_finds_direct_use(source: str) -> None:
    assert [*find_uses(source)]


def test_node_reaches_its_machine_only_through_the_host() -> None:
    uses = {
        f"{path.relative_to(folder)} {name}"
        for folder in (ROOT / "node", ROOT / "gossip")
        for path in folder.rglob("*.py")
        for name in find_uses(path.read_text())
    }
    assert sorted(use for use in uses if not re.fullmatch("|".join(EXEMPT), use)) == []
    assert [pattern for pattern in EXEMPT if not any(re.fullmatch(pattern, use) for use in uses)] == []
