"""Fixtures for tests of an in-process node."""

from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.node.native.pure_python import python_methods
from tests.support.node import Node


@pytest.fixture(autouse=True)
def own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run each test in a temporary directory, because a node writes files to its working directory."""
    monkeypatch.chdir(tmp_path)


@pytest.fixture(autouse=True)
def closed_pollers() -> Iterator[None]:
    """Close the nodes' pollers after each test.

    They would otherwise stay open until garbage collection and push descriptor numbers past the limit of select().
    """
    yield
    while Node.pollers:
        Node.pollers.pop().close()


@pytest.fixture(params=["python", pytest.param("c", marks=pytest.mark.c_extension)])
def plane(request: pytest.FixtureRequest) -> Iterator[str]:
    """Run the test once in pure Python ("python") and once with the C extension ("c")."""
    with python_methods() if request.param == "python" else nullcontext():
        yield request.param


@pytest.fixture
def node() -> Iterator[Node]:
    """Create an in-process node with one client, and check its databases' invariants after the test."""
    made = Node()
    yield made
    for database in made.server.keyspace.databases:
        database._check()


@pytest.fixture
def run(node: Node) -> Callable[..., bytes]:
    """Provide a function that runs a command on `node` and returns the encoded reply."""
    return node.run


@pytest.fixture(scope="session")
def make_node() -> type[Node]:
    """Provide the node factory, for tests that need a new node for each Hypothesis example."""
    return Node
