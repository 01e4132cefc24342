"""ACL files as people save them, and as other servers write them."""

from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.admin.acl import read_users
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.execution.acl.absent_commands import ABSENT_NAMES
from pyredis_cluster.node.execution.acl.categories import all_categories
from pyredis_cluster.node.main import create_server

ABSENT_RULES = b"-trimslots +client|capa -cluster|flushslot -backup|start -@pathhash -ft.config|set"


@pytest.mark.parametrize("start", [b"", b"\xef\xbb\xbf", b"\xef\xbb\xbf# Caf\xe9\n", b"  #user old on nopass\n\n"])
@pytest.mark.parametrize("line_end", [b"\n", b"\r\n", b"\r"])
def test_comments_and_a_byte_order_mark_are_ignored(make_node: Any, start: bytes, line_end: bytes) -> None:
    content = (start + b"user app on >p#\xff +@all\n# The rest\nuser default off\n").replace(b"\n", line_end)
    Path("users.acl").write_bytes(content)
    node = make_node(aclfile="users.acl")
    assert [(user.name, user.enabled) for user in node.server.users] == [(b"app", True), (b"default", False)]
    assert node.ask("AUTH", "app", b"p#\xff") == b"OK"
    assert read_users(content) == {"app": [b"on", b">p#\xff", b"+@all"], "default": [b"off"]}


def test_rules_for_absent_commands_survive_saving_and_loading(make_node: Any) -> None:
    Path("users.acl").write_bytes(b"user app on +@all %b (+TRIMSLOTS)" % ABSENT_RULES)
    node = make_node(aclfile="users.acl")
    line = node.ask("ACL", "LIST")[0]
    assert line.endswith(b"+@all %b (resetchannels -@all +trimslots)" % ABSENT_RULES)
    assert node.ask("ACL", "SAVE") == b"OK"
    assert make_node(aclfile="users.acl").ask("ACL", "LIST")[0] == line


def test_user_line_may_name_absent_commands() -> None:
    Path("node.conf").write_bytes(b"user app on %b" % ABSENT_RULES)
    config = Config()
    config.load_args(["node.conf"])
    user = create_server(config).users.get(b"app")
    assert user.line.endswith(ABSENT_RULES)
    assert not user.selectors[0].allowed and not user.selectors[0].first_arguments


@pytest.mark.parametrize("rule", ["-flushal", "-config|sett", "-@dangerus", "-ft.serch", "-get|x", "(+@all -flushal)"])
def test_mistyped_rule_is_rejected(make_node: Any, node: Any, rule: str) -> None:
    Path("users.acl").write_text(f"# Users\nuser app on +@all {rule}")
    with pytest.raises(ConfigFileError, match=r"users\.acl:2: .*Unknown command"):
        make_node(aclfile="users.acl")
    assert "Unknown command" in node.error("ACL", "SETUSER", "app", rule)


def test_absent_names_are_not_ours(node: Any) -> None:
    assert ABSENT_NAMES.isdisjoint([*node.server.table.original, *(f"@{each}".encode() for each in all_categories())])
