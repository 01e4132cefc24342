"""Structural rules that import-linter cannot express."""

import ast
import re
import sys
import tomllib
from functools import cache
from graphlib import TopologicalSorter
from importlib.metadata import packages_distributions
from importlib.util import resolve_name
from itertools import chain
from pathlib import Path

import pytest

pytestmark = pytest.mark.exhaustive

ROOT = Path(__file__).resolve().parents[2]
MODULES = [path for top in ("gossip", "client", "node", "cluster") for path in sorted((ROOT / top).rglob("*.py"))]


@cache
def imported_packages(path: Path) -> set[str]:
    names: list[str] = []
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names += (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            names.append(node.module or "")
    return {name.partition(".")[0] for name in names}


def test_gossip_core_is_sans_io() -> None:
    forbidden = {"trio", "socket", "select", "threading", "asyncio", "random", "time", "os"}
    for path in chain((ROOT / "gossip").rglob("*.py"), (ROOT / "tests/simulator").rglob("*.py")):
        if not {"__main__.py", "soak.py", "nodes"} & {*path.relative_to(ROOT).parts}:  # These are not the core's.
            assert not imported_packages(path) & forbidden, path


def test_sentinel_core_is_sans_io() -> None:
    for path in (ROOT / "node/sentinel/core").glob("*.py"):
        assert not imported_packages(path) & {"trio", "socket", "threading", "subprocess", "time", "os"}, path


def read_imports(*patterns: str) -> dict[str, set[str]]:
    """Return what each of the matching modules imports, even if only for types."""
    imports: dict[str, set[str]] = {}
    for path in chain.from_iterable(map(ROOT.glob, patterns)):
        parts = ("pyredis_cluster", *path.relative_to(ROOT).with_suffix("").parts)
        imported = imports[".".join(parts)] = set()
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom):
                module = resolve_name("." * node.level + (node.module or ""), ".".join(parts[:-1]))
                imported |= {module, *(f"{module}.{alias.name}" for alias in node.names)}
    return imports


def test_cluster_core_and_the_code_around_it_have_no_import_cycle() -> None:
    """Unlike the layers, this also covers the modules within a package."""
    TopologicalSorter(read_imports("gossip/**/*.py", "node/cluster/*.py", "node/cluster/catalog/*.py")).prepare()


def test_no_component_of_the_gossip_core_imports_the_core() -> None:
    imports = read_imports("gossip/**/*.py")
    importers = [name for name, imported in imports.items() if "pyredis_cluster.gossip.core" in imported]
    assert importers == ["pyredis_cluster.gossip.admin"]


def test_only_two_modules_connect_to_other_nodes() -> None:
    connecting = {"connect_ex", "create_connection", "open_connection", "open_tcp_stream", "open_stream"}
    found = {
        path.relative_to(ROOT).as_posix()
        for path in (ROOT / "node").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute) and node.attr in connecting
    }
    assert found <= {"node/networking/outgoing.py", "node/cluster/streams.py", "node/host/system.py"}


LINUX_ONLY = re.compile(
    r"""(?x)
    \b(epoll|EPOLL\w+|eventfd\w*|timerfd\w*|pidfd\w*|memfd\w*|pipe2|fdatasync|posix_f\w+|splice|prctl|prlimit|unshare
    |sched_[gs]et\w+|cpu_affinity|io_counters|memory_maps|sigtimedwait|sigwaitinfo|mallinfo2?|RUSAGE_THREAD|O_DIRECT
    |O_TMPFILE|CLOCK_BOOTTIME|SOCK_(SEQPACKET|NONBLOCK|CLOEXEC)|SO_PEERCRED|MSG_(NOSIGNAL|ERRQUEUE|MORE)|POLLRDHUP
    |TCP_(KEEPIDLE|CORK|QUICKACK|USER_TIMEOUT|INFO))$
    |^/(proc|sys|dev/shm|dev/log)\b|^libc\.so
    """
)


def test_only_the_platform_layer_uses_linux_only_calls() -> None:
    """This also covers code that tests/portability does not reach."""
    found = set()
    for path in MODULES:
        name = path.relative_to(ROOT).as_posix()
        if name.startswith("node/host/platform/"):
            continue
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Attribute(attr=word) | ast.alias(name=word) if LINUX_ONLY.match(word):
                    found.add((name, word))
                case ast.Constant(value=str(word)) if word.startswith(("/", "libc")) and LINUX_ONLY.match(word):
                    found.add((name, word))
    assert not found


def test_required_libraries_are_imported() -> None:
    assert {"trio", "hiredis", "sortedcontainers", "msgpack"} <= set().union(*map(imported_packages, MODULES))


def test_every_imported_library_is_declared() -> None:
    def normalize(requirement: str) -> str:
        return re.split(r"[^\w-]", requirement)[0].lower().replace("_", "-")

    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    declared = set(map(normalize, chain(project["dependencies"], *project["optional-dependencies"].values())))
    # Some modules are loaded only by pytest or by the build.
    provided = {*sys.stdlib_module_names, "pyredis_cluster", "pytest", "_pytest", "pytest_asyncio", "setuptools"}
    distributions = packages_distributions()
    imported = set().union(*map(imported_packages, MODULES)) - provided
    assert not {name for name in imported if declared.isdisjoint(map(normalize, distributions.get(name, ())))}


def test_architecture_diagram_lists_exactly_the_packages() -> None:
    drawn, top = set(), ""
    for indent, name in re.findall(r"^( *)(\w+)/  ", (ROOT / "ARCHITECTURE.md").read_text(), re.MULTILINE):
        top = top if indent else name
        drawn.add(ROOT / top / name if indent else ROOT / top)
    packages = {path.parent for path in MODULES if ROOT in path.parents[:3]}
    assert drawn == {each for each in packages if not each.name.startswith("_")}


def test_no_component_has_a_callback_that_defaults_to_doing_nothing() -> None:
    """A forgotten assignment would go unnoticed. Take a protocol in the constructor instead."""
    default = re.compile(r"self\.\w+: Callable.* = (lambda[^:]*: (None|True|False|0)|dict|set|bool)$", re.MULTILINE)
    assert not [path for path in MODULES if path.is_relative_to(ROOT / "node") and default.search(path.read_text())]
