"""ACL rules without a server: parsing, permission checks and round trips through their description."""

import pytest
from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.execution.acl.rules import RuleError, merge_selector_args
from pyredis_cluster.node.execution.acl.user import User
from pyredis_cluster.node.execution.command import CommandTable
from pyredis_cluster.node.execution.interfaces import Reason


@pytest.fixture(scope="module")
def table() -> CommandTable:
    return discover()


def made(table: CommandTable, rules: str) -> User:
    user = User(b"alice", table)
    for rule in merge_selector_args(rules.encode().split()):
        user.apply(rule, all_channels=False)
    user.update()
    return user


HASH = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b"


@pytest.mark.parametrize(
    ("rules", "description"),
    [
        ("", "off sanitize-payload resetchannels -@all"),
        ("on nopass allkeys allchannels allcommands", "on nopass sanitize-payload ~* &* +@all"),
        ("on >secret >secret", f"on sanitize-payload #{HASH} resetchannels -@all"),
        ("nopass >secret <secret", "off sanitize-payload resetchannels -@all"),
        ("%R~a* %W~a* %r~b %w~c", "off sanitize-payload ~a* %R~b %W~c resetchannels -@all"),
        ("&b &a &b", "off sanitize-payload resetchannels &b &a -@all"),
        ("+GET -@Dangerous +select|0", "off sanitize-payload resetchannels -@all +get -@dangerous +select|0"),
        ("+client|id +client|kill -client", "off sanitize-payload resetchannels -@all -client"),
        ("+@all -client +client|id +client|id", "off sanitize-payload resetchannels +@all -client +client|id"),
        ("+get (+set ~a*) ( +del )", "off sanitize-payload resetchannels -@all +get (~a* resetchannels -@all +set)"
         " (resetchannels -@all +del)"),
        ("db=2,0,2 +get", "off sanitize-payload resetchannels db=0,2 -@all +get"),
        ("db=1 resetdbs", "off sanitize-payload resetchannels resetdbs -@all"),
        ("on nopass ~a &b db=1 +get (+set) reset", "off sanitize-payload resetchannels -@all"),
    ],
)  # fmt: skip
def test_description_matches_redis_and_round_trips(table: CommandTable, rules: str, description: str) -> None:
    user = made(table, rules)
    assert user.describe().decode() == description
    assert made(table, description).describe().decode() == description


@pytest.mark.parametrize(
    ("rules", "text"),
    [
        ("junk", "Syntax error"),
        ("+nope", "Unknown command or category name in ACL"),
        ("+@nope", "Unknown command or category name in ACL"),
        ("+config|nope", "Unknown command or category name in ACL"),
        ("-select|0", "Unknown command or category name in ACL"),
        ("+config|get|port", "Allowing first-arg of a subcommand is not supported"),
        ("+debug|", "Syntax error"),
        ("%X~a", "Syntax error"),
        ("~* ~a", "Adding a pattern after the * pattern (or the 'allkeys' flag)"),
        ("&* &a", "Adding a pattern after the * pattern (or the 'allchannels' flag)"),
        ("<secret", "The password you are trying to remove from the user does not exist"),
        ("#secret", "The password hash must be exactly 64 characters"),
        ("(+get (+set)", "Syntax error"),
        ("(+get", "Unmatched parenthesis in acl selector starting at '(+get'."),
        ("db=", "Syntax error"),
        ("db=-1", "The provided database ID is out of range"),
    ],
)
def test_invalid_rules_are_rejected(table: CommandTable, rules: str, text: str) -> None:
    with pytest.raises(RuleError) as caught:
        made(table, rules)
    assert str(caught.value).startswith(text)


@pytest.mark.parametrize(
    ("rules", "call", "reason"),
    [
        ("+get ~a*", "get a", None),
        ("+get ~a*", "get b", Reason.KEY),
        ("+get ~a*", "set a 1", Reason.COMMAND),
        ("+get ~a*", "auth x", None),
        ("+@all %R~a* ~b", "copy a b", None),
        ("+@all %R~a* ~b", "copy b a", Reason.KEY),
        ("+@all %W~a", "set a 1", None),
        ("+@all %W~a", "set a 1 get", Reason.KEY),
        ("+@all %W~a", "strlen a", None),
        ("+@all ~a", "migrate h 1  0 1 keys a b", Reason.KEY),
        ("+@all ~a", "eval x 2 a b", Reason.KEY),
        ("+@all -select +select|0 ~*", "select 0", None),
        ("+@all -select +select|0 ~*", "select 1", Reason.COMMAND),
        ("+@all ~* &news.*", "publish news.a x", None),
        ("+@all ~* &news.*", "subscribe news.a sport", Reason.CHANNEL),
        ("+@all ~* &news.*", "psubscribe news.*", None),
        ("+@all ~* &news.*", "psubscribe news.a*", Reason.CHANNEL),
        ("+@all ~* &news.*", "unsubscribe sport", None),
        ("+get ~a (+set ~b)", "set b 1", None),
        ("+get ~a (+set ~b)", "set a 1", Reason.KEY),
        ("+@all ~* db=1", "get a", Reason.DATABASE),
        ("+@all ~* db=1", "select 1", None),
        ("+@all ~* db=1", "cluster getkeysinslot 0 1", Reason.DATABASE),
        ("+@all ~* db=1", "cluster countkeysinslot 0", Reason.DATABASE),
        ("+@all ~* db=0", "copy a b db 1", Reason.DATABASE),
        ("+@all ~* db=0", "flushall", Reason.DATABASE),
        ("+@all ~* db=1", "ping", None),
    ],
)
def test_a_call_is_allowed_if_one_selector_allows_all_of_it(
    table: CommandTable, rules: str, call: str, reason: Reason | None
) -> None:
    args = call.encode().split(b" ")
    denial = made(table, rules).denial(table.resolve(args), args, database=0)
    assert denial == reason if denial is None else denial[0] is reason


def test_only_a_user_with_every_permission_is_unrestricted(table: CommandTable) -> None:
    assert made(table, "+@all ~* &*").is_unrestricted
    assert made(table, "+@all ~* &* -get +get").is_unrestricted
    for rules in ("+@all ~*", "+@all &*", "+@all ~* &* db=0", "+@all ~* &* -get"):
        assert not made(table, rules).is_unrestricted
