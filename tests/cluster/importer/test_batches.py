"""CLUSTER IMPORTBATCH applies a batch at most once, and only together with its checkpoint."""

from contextlib import closing

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.importer.libraries import Marker
from pyredis_cluster.testing import LocalCluster
from pyredis_cluster.testing.node import Node

from tests.support.batches import batch_of

from .support import LIBRARY


@pytest.fixture
def node(target: LocalCluster) -> Node:
    """Return the owner of the keys `a` and `d`, but not `b`, marked as importing."""
    node = target.primary_for("a", 0)
    node.call("FUNCTION", "LOAD", Marker(1, "").code)
    return node


def apply(node: Node | AdminConnection, expected: str, new: str, *lines: str) -> None:
    batch = encode_commands(line.encode().split() for line in lines)
    node.call("CLUSTER", "IMPORTBATCH", "{a}checkpoint", expected, new, batch)


def test_batch_is_applied_only_after_the_expected_one(node: Node) -> None:
    apply(node, "", "1", "INCR a", "INCR d", "SELECT 1", "INCR a")
    for expected in ("", "2"):
        with pytest.raises(NodeRefused, match="does not have the expected value"):
            apply(node, expected, "3", "INCR a")
    assert node.call("MGET", "a", "{a}checkpoint") == [b"1", b"1"]


@pytest.mark.parametrize("line", ["INCR b", "MSET a 1 d 2", "GET a", "FLUSHALL", "SELECT 99", "SET a", "EVAL x 1 a"])
def test_invalid_batch_changes_nothing(node: Node, line: str) -> None:
    with pytest.raises(NodeRefused):
        apply(node, "", "1", "INCR a", line)
    assert node.call("DBSIZE") == 0


def test_restored_key_of_another_shard_is_a_retryable_error(node: Node) -> None:
    batch = encode_commands([batch_of((b"a", b"1", None), (b"b", b"1", None))])
    with pytest.raises(NodeRefused) as refused:
        node.call("CLUSTER", "IMPORTBATCH", "{a}checkpoint", "", "1", batch)
    assert refused.value.message.startswith("TRYAGAIN")
    assert node.call("DBSIZE") == 0


def test_failed_command_deletes_the_checkpoint(node: Node) -> None:
    apply(node, "", "1")
    with pytest.raises(NodeRefused, match="LPUSH a failed: WRONGTYPE"):
        apply(node, "1", "2", "INCR a", "LPUSH a x", "INCR d")
    assert node.call("KEYS", "*") == [b"a"]


def test_keys_expire_and_batches_fail_once_the_marker_is_deleted(node: Node) -> None:
    apply(node, "", "1", "SET a 1 PXAT 1")
    assert node.call("GET", "a") == b"1"
    node.call("FUNCTION", "DELETE", "pyredis_import")
    assert node.call("GET", "a") is None
    with pytest.raises(NodeRefused, match="No import is in progress"):
        apply(node, "1", "2")


def test_batch_needs_permission_for_each_command(node: Node) -> None:
    node.call("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "~{a}*")
    link = AdminConnection(Address("127.0.0.1", node.port), Access("limited", "secret"))
    with closing(link), pytest.raises(NodeRefused, match="NOPERM"):
        apply(link, "", "1", "INCR d")


def test_only_a_user_who_may_import_can_change_the_marker(node: Node) -> None:
    node.call("ACL", "SETUSER", "application", "on", ">secret", "+@all", "-@admin", "~*")
    with_marker = node.call("FUNCTION", "DUMP")
    with closing(AdminConnection(Address("127.0.0.1", node.port), Access("application", "secret"))) as link:

        def assert_denied(*args: str | bytes) -> None:
            with pytest.raises(NodeRefused, match="NOPERM Only a user who may run CLUSTER IMPORTBATCH"):
                link.call("FUNCTION", *args)

        link.call("FUNCTION", "LOAD", LIBRARY)
        assert_denied("DELETE", "pyredis_import")
        assert_denied("FLUSH")
        node.call("FUNCTION", "DELETE", "pyredis_import")
        without_marker = link.call("FUNCTION", "DUMP")
        assert_denied("LOAD", Marker(1, "").code)
        assert_denied("RESTORE", with_marker)
        assert b"import_in_progress:0" in node.call("INFO", "cluster")
        node.call("FUNCTION", "RESTORE", with_marker)
        assert_denied("RESTORE", without_marker, "FLUSH")
        assert b"import_in_progress:1" in node.call("INFO", "cluster")
