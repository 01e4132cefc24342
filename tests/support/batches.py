"""Helpers for CLUSTER RESTOREBATCH on in-process nodes."""

from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.persistence.rdb.batch import encode_batches
from pyredis_cluster.node.storage.keyspace.digest import value_digest

from .node import Node


def serving_node() -> Node:
    """Return a node that takes batches for all slots."""
    node = Node()
    node.server._cluster = Mock()
    node.server._create_migrations(Mock())
    node.client.db.served = bytearray(b"\x01" * SLOT_COUNT)
    return node


def batch_of(*keys: tuple[bytes, Any, int | None]) -> list[bytes]:
    """Return the command for some names with their values and expiry times."""
    ((command, _),) = encode_batches([(0, *each) for each in keys], lambda entry: pytest.fail(f"not batched: {entry}"))
    return command


def assert_replica_follows(node: Node, replica: Node) -> None:
    """Replay the node's new journal entries on the replica, and compare their keys."""
    replica.client.flags = CLIENT_PRIMARY
    Replayer(replica.client, lambda reply, name: pytest.fail(repr(reply))).apply(node.propagated())
    ours, theirs = (
        {key: (value_digest(database, key), database.expiry_ms(key)) for keys in database.slots if keys for key in keys}
        for database in (node.client.db, replica.client.db)
    )
    assert ours == theirs
