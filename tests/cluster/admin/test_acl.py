"""Parsing ACL files, applying them and comparing nodes."""

import pytest
from pyredis_cluster.admin.acl import describe_differences, plan_changes, read_users, user_lines
from pyredis_cluster.errors import OperatorError


def test_unlisted_users_are_deleted_and_the_current_user_is_changed_last() -> None:
    wanted = read_users(b"user ops on >x +@all\n\nuser zoe on\n")
    present = user_lines([b"user default on nopass", b"user ops on +@all", b"user old off"])
    assert plan_changes(wanted, present, "ops") == [
        ("ACL", "DELUSER", "old"),
        ("ACL", "SETUSER", "zoe", "reset", b"on"),
        ("ACL", "SETUSER", "ops", "reset", b"on", b">x", b"+@all"),
    ]
    with pytest.raises(OperatorError, match="the file must include admin, the user that you are logged in as"):
        plan_changes(wanted, present, "admin")


@pytest.mark.parametrize("content", [b"user a on\nalice on >hunter2\n", b"user a on\nuser a >hunter2\n"])
def test_file_errors_name_their_line(content: bytes) -> None:
    with pytest.raises(OperatorError, match="line 2") as caught:
        read_users(content)
    assert "hunter2" not in str(caught.value)


def test_differences_are_reported_per_user() -> None:
    nodes = {"a:1": {"x": b"1", "y": b"1"}, "b:1": {"x": b"1", "y": b"2"}, "c:1": {"y": b"1"}}
    assert describe_differences(nodes) == [
        "x: variant 1 on a:1, b:1; missing on c:1",
        "y: variant 1 on a:1, c:1; variant 2 on b:1",
    ]
