"""Running FT.* commands on an in-process node."""

import importlib
from typing import Any

from tests.support.node import Node

# Otherwise the first FT.CREATE would wait for the event loop.
importlib.import_module("pyredis_cluster.node.modules.builtin.search.index.observer")


def ask(node: Node, *args: Any) -> Any:
    """Run a command in a transaction, where a query updates its index instead of waiting for the event loop."""
    node.ask("MULTI")
    assert node.ask(*args) == b"QUEUED"
    return node.ask("EXEC")[0]


def find(node: Node, query: str | bytes, *options: Any) -> str:
    """Return the keys that match a query in the index `idx`, sorted and joined by spaces."""
    reply = ask(node, "FT.SEARCH", "idx", query, "NOCONTENT", "DIALECT", 2, *options)
    assert isinstance(reply, list), reply
    return b" ".join(sorted(reply[1:])).decode()
