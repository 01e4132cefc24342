"""Fixtures for the tests with other projects' servers, tools and libraries."""

from tests.e2e.conftest import cluster, start_nodes

__all__ = ["cluster", "start_nodes"]
