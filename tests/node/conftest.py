"""Fixtures for tests of an in-process node."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.node.native.pure_python import python_methods
from tests.support.node import Node
from tests.support.requirements import require


@pytest.fixture(autouse=True)
def own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node writes its files where it runs: not into the checkout."""
    monkeypatch.chdir(tmp_path)


@pytest.fixture(autouse=True)
def closed_epolls() -> Iterator[None]:
    """A node's descriptor would be open until its cycles are collected: a thousand are more than select() takes."""
    yield
    while Node.epolls:
        Node.epolls.pop().close()


@pytest.fixture(params=["python", "c"])
def plane(request: pytest.FixtureRequest) -> Iterator[str]:
    """plane -> "python" or "c": what runs the commands in this test."""
    if request.param == "c":
        require("c-extension")
    with python_methods() if request.param == "python" else nullcontext():
        yield request.param


@pytest.fixture
def node() -> Iterator[Node]:
    """A fresh in-process node with one client; at the end of the test its databases keep their laws."""
    made = Node()
    yield made
    for database in made.server.keyspace.databases:
        database._check()


@pytest.fixture
def run(node: Node) -> Callable[..., bytes]:
    """run(b"SET", b"k", b"v") -> the encoded reply of a fresh node."""
    return node.run


@pytest.fixture(scope="session")
def make_node() -> type[Node]:
    """make_node() -> a fresh in-process node, for tests that need one for each Hypothesis example."""
    return Node
