"""Fixtures for the tests of the module API."""

from pathlib import Path

import pytest

from tests.support.node import Node

SAMPLE = str(Path(__file__).with_name("sample.py"))


@pytest.fixture
def node() -> Node:
    """A node with the sample module."""
    return Node(SAMPLE, enable_debug_command="yes", enable_module_command="yes")
