"""List commands: replies, errors, propagation and the order in which blocked clients are served."""

from typing import TYPE_CHECKING

import pytest

from tests.support.node import served, wait

if TYPE_CHECKING:
    from tests.support.node import Node


WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"
NOT_INTEGER = "ERR value is not an integer or out of range"


def elements(node: Node, key: str = "l") -> list[bytes]:
    """Return all elements of a list."""
    return node.ask("LRANGE", key, 0, -1)  # type: ignore[no-any-return]


def test_pushes_return_the_length_and_keep_the_order(node: Node) -> None:
    assert node.ask("RPUSH", "l", "a") == 1
    assert node.ask("RPUSH", "l", "b", "c") == 3
    assert node.ask("LPUSH", "l", "x") == 4
    assert node.ask("LPUSH", "l", "y", "z") == 6
    assert elements(node) == [b"z", b"y", b"x", b"a", b"b", b"c"]


def test_each_pushed_element_counts_as_a_change(node: Node) -> None:
    before = node.server.keyspace.dirty
    node.ask("RPUSH", "l", "a", "b", "c")
    node.ask("LPUSH", "l", "a", "b")
    assert node.server.keyspace.dirty == before + 5


def test_pushx_needs_the_list(node: Node) -> None:
    assert node.ask("LPUSHX", "l", "a") == 0
    assert node.ask("RPUSHX", "l", "a") == 0
    assert node.propagated() == []
    node.ask("RPUSH", "l", "b")
    assert node.ask("LPUSHX", "l", "a") == 2
    assert node.ask("RPUSHX", "l", "c", "d") == 4
    assert elements(node) == [b"a", b"b", b"c", b"d"]


def test_pops_return_the_element_and_delete_an_emptied_list(node: Node) -> None:
    node.ask("RPUSH", "l", "a", "b")
    assert node.ask("LPOP", "l") == b"a"
    assert node.ask("RPOP", "l") == b"b"
    assert node.client.db.lookup_write(b"l") is None
    assert node.ask("LPOP", "l") is None
    assert node.ask("RPOP", "l") is None


def test_pops_with_a_count_return_an_array(node: Node) -> None:
    node.ask("RPUSH", "l", *"abcdefg")
    assert node.ask("LPOP", "l", 2) == [b"a", b"b"]
    assert node.ask("RPOP", "l", 2) == [b"g", b"f"]
    assert node.ask("LPOP", "l", 0) == []
    assert node.ask("LPOP", "l", 99) == [b"c", b"d", b"e"]
    assert node.run(b"LPOP", b"l", b"1") == b"*-1\r\n"
    assert node.run(b"LPOP", b"l") == b"$-1\r\n"


def test_pops_reject_bad_counts(node: Node) -> None:
    assert node.error("LPOP", "l", -1) == "ERR value is out of range, must be positive"
    assert node.error("LPOP", "l", "x") == "ERR value is out of range, must be positive"
    assert node.error("RPOP", "l", 1, 2) == "ERR wrong number of arguments for 'rpop' command"


def test_index_and_length(node: Node) -> None:
    assert node.ask("LLEN", "l") == 0
    assert node.ask("LINDEX", "l", "x") is None
    node.ask("RPUSH", "l", "a", "b", "c")
    assert node.ask("LLEN", "l") == 3
    assert [node.ask("LINDEX", "l", index) for index in (0, 2, 3, -1, -3, -4)] == [b"a", b"c", None, b"c", b"a", None]
    assert node.error("LINDEX", "l", "x") == NOT_INTEGER
    assert node.ask("LINDEX", "l", 2**63 - 1) is None


@pytest.mark.parametrize(
    ("start", "stop", "expected"),
    [
        (0, -1, b"abcde"),
        (1, 2, b"bc"),
        (-2, -1, b"de"),
        (-100, 1, b"ab"),
        (3, 100, b"de"),
        (3, 2, b""),
        (5, 9, b""),
        (-9, -8, b""),
        (0, -6, b""),
    ],
)
def test_range_and_trim_take_the_same_bounds(node: Node, start: int, stop: int, expected: bytes) -> None:
    node.ask("RPUSH", "l", *"abcde")
    assert b"".join(node.ask("LRANGE", "l", start, stop)) == expected
    assert node.run(b"LTRIM", b"l", b"%d" % start, b"%d" % stop) == b"+OK\r\n"
    assert b"".join(elements(node)) == expected
    assert (node.client.db.lookup_write(b"l") is None) is (expected == b"")


def test_range_of_elements_of_different_lengths(node: Node) -> None:
    pushed = ["x" * (number % 3) for number in range(20)]
    node.ask("RPUSH", "l", *pushed)
    assert elements(node) == [text.encode() for text in pushed]


def test_trim_that_removes_nothing_is_not_propagated(node: Node) -> None:
    node.ask("RPUSH", "l", "a")
    node.propagated()
    node.ask("LTRIM", "l", 0, -1)
    assert node.propagated() == []


def test_set_replaces_within_the_list_only(node: Node) -> None:
    assert node.error("LSET", "l", 0, "x") == "ERR no such key"
    node.ask("RPUSH", "l", "a", "b")
    assert node.ask("LSET", "l", -1, "z") == b"OK"
    assert elements(node) == [b"a", b"z"]
    assert node.error("LSET", "l", 2, "x") == "ERR index out of range"
    assert node.error("LSET", "l", "x", "x") == NOT_INTEGER


def test_insert_beside_the_pivot(node: Node) -> None:
    assert node.ask("LINSERT", "l", "before", "a", "x") == 0
    node.ask("RPUSH", "l", "a", "b", "a")
    assert node.ask("LINSERT", "l", "BEFORE", "b", "x") == 4
    assert node.ask("LINSERT", "l", "after", "a", "y") == 5
    assert node.ask("LINSERT", "l", "after", "none", "y") == -1
    assert elements(node) == [b"a", b"y", b"x", b"b", b"a"]
    assert node.error("LINSERT", "l", "beside", "a", "x") == "ERR syntax error"


def test_lrem_direction_follows_sign_of_count(node: Node) -> None:
    node.ask("RPUSH", "l", *"abacada")
    assert node.ask("LREM", "l", 1, "a") == 1
    assert node.ask("LREM", "l", -1, "a") == 1
    assert b"".join(elements(node)) == b"bacad"
    assert node.ask("LREM", "l", 0, "a") == 2
    assert node.ask("LREM", "l", 0, "a") == 0
    assert b"".join(elements(node)) == b"bcd"
    for element in "bcd":
        assert node.ask("LREM", "l", 5, element) == 1
    assert node.client.db.lookup_write(b"l") is None
    assert node.error("LREM", "l", "x", "a") == NOT_INTEGER


def test_positions_by_rank_count_and_maximum(node: Node) -> None:
    node.ask("RPUSH", "l", *"abc123cc")
    assert node.ask("LPOS", "l", "c") == 2
    assert node.ask("LPOS", "l", "c", "RANK", 2) == 6
    assert node.ask("LPOS", "l", "c", "RANK", -1) == 7
    assert node.ask("LPOS", "l", "c", "COUNT", 2) == [2, 6]
    assert node.ask("LPOS", "l", "c", "count", 0, "rank", -2) == [6, 2]
    assert node.ask("LPOS", "l", "c", "COUNT", 0, "MAXLEN", 7) == [2, 6]
    assert node.ask("LPOS", "l", "a", "RANK", -1, "MAXLEN", 2) is None
    assert node.ask("LPOS", "l", "z") is None
    assert node.ask("LPOS", "l", "z", "COUNT", 1) == []
    assert node.ask("LPOS", "none", "z", "COUNT", 1) == []
    assert node.ask("LPOS", "none", "z") is None


def test_position_options_are_rejected_with_redis_errors(node: Node) -> None:
    zero = (
        "use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list"
    )
    assert node.error("LPOS", "l", "c", "RANK", 0) == f"ERR RANK can't be zero: {zero}"
    low = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807"
    assert node.error("LPOS", "l", "c", "RANK", -(2**63)) == low
    assert node.error("LPOS", "l", "c", "COUNT", -1) == "ERR COUNT can't be negative"
    assert node.error("LPOS", "l", "c", "MAXLEN", -1) == "ERR MAXLEN can't be negative"
    assert node.error("LPOS", "l", "c", "COUNT") == "ERR syntax error"
    assert node.error("LPOS", "l", "c", "FOO", 1) == "ERR syntax error"
    assert node.error("LPOS", "l", "c", "COUNT", "x", "MAXLEN") == "ERR COUNT can't be negative"


@pytest.mark.parametrize(
    "request_line",
    [
        "LPUSH s a", "RPUSH s a b", "LPUSHX s a", "RPUSHX s a", "LPOP s", "RPOP s", "LPOP s 1", "LLEN s", "LINDEX s 0",
        "LRANGE s 0 1", "LTRIM s 0 1", "LREM s 0 a", "LSET s 0 a", "LINSERT s after a b", "LPOS s a",
        "LMPOP 1 s LEFT", "LMOVE s d LEFT LEFT", "RPOPLPUSH s d", "BLPOP s 0", "BLMOVE s d LEFT LEFT 0",
        "BLMPOP 0 1 s LEFT", "BRPOPLPUSH s d 0",
    ],
)  # fmt: skip
def test_wrong_type_is_rejected_and_unchanged(node: Node, request_line: str) -> None:
    node.client.db.set(b"s", b"text")
    assert node.error(*request_line.split()) == WRONG_TYPE
    assert node.client.db.lookup_write(b"s") == b"text"
    assert node.propagated() == []


def test_configured_size_decides_the_encoding(node: Node) -> None:
    node.server.config.list_max_listpack_size = 2
    node.ask("RPUSH", "l", "a", "b")
    assert node.client.db.lookup_write(b"l").encoding == b"listpack"
    node.ask("LPUSH", "l", "c")
    assert node.client.db.lookup_write(b"l").encoding == b"quicklist"
    node.ask("RPOP", "l", 2)
    assert node.client.db.lookup_write(b"l").encoding == b"listpack"


def test_lrem_rejects_minimum_integer_count(node: Node) -> None:
    node.ask("RPUSH", "l", "a")
    text = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807"
    assert node.error("LREM", "l", -(1 << 63), "a") == text
    assert node.ask("LREM", "l", 1 - (1 << 63), "a") == 1


@pytest.mark.parametrize(
    ("sides", "moved", "source", "destination"),
    [
        ("LEFT LEFT", b"a", b"bc", b"axy"),
        ("left right", b"a", b"bc", b"xya"),
        ("RIGHT LEFT", b"c", b"ab", b"cxy"),
        ("RIGHT RIGHT", b"c", b"ab", b"xyc"),
    ],
)
def test_move_takes_from_one_side_and_adds_at_the_other(
    node: Node, sides: str, moved: bytes, source: bytes, destination: bytes
) -> None:
    node.ask("RPUSH", "s", *"abc")
    node.ask("RPUSH", "d", *"xy")
    node.propagated()
    assert node.ask("LMOVE", "s", "d", *sides.split()) == moved
    assert b"".join(node.ask("LRANGE", "s", 0, -1)) == source
    assert b"".join(node.ask("LRANGE", "d", 0, -1)) == destination
    assert node.propagated() == [[b"LMOVE", b"s", b"d", *sides.encode().split()]]


def test_move_within_one_list_rotates_it(node: Node) -> None:
    node.ask("RPUSH", "l", *"abc")
    assert node.ask("RPOPLPUSH", "l", "l") == b"c"
    assert b"".join(node.ask("LRANGE", "l", 0, -1)) == b"cab"
    node.ask("RPUSH", "one", "a")
    assert node.ask("LMOVE", "one", "one", "LEFT", "RIGHT") == b"a"
    assert node.ask("LRANGE", "one", 0, -1) == [b"a"]


def test_move_of_the_last_element_deletes_the_source_and_creates_the_destination(node: Node) -> None:
    node.ask("RPUSH", "s", "a")
    assert node.ask("RPOPLPUSH", "s", "d") == b"a"
    assert node.client.db.lookup_write(b"s") is None
    assert node.ask("LRANGE", "d", 0, -1) == [b"a"]


def test_move_without_source_returns_null_and_with_another_type_fails_unchanged(node: Node) -> None:
    assert node.ask("LMOVE", "s", "d", "LEFT", "LEFT") is None
    node.ask("RPUSH", "s", "a")
    node.client.db.set(b"d", b"text")
    assert node.error("RPOPLPUSH", "s", "d").startswith("WRONGTYPE")
    assert node.ask("LRANGE", "s", 0, -1) == [b"a"]
    assert node.error("LMOVE", "s", "d", "LEFT", "UP") == "ERR syntax error"


def test_multi_pop_takes_from_the_first_list_that_exists(node: Node) -> None:
    node.ask("RPUSH", "b", *"xyz")
    node.ask("RPUSH", "c", *"123")
    node.propagated()
    assert node.ask("LMPOP", 3, "a", "b", "c", "RIGHT", "COUNT", 2) == [b"b", [b"z", b"y"]]
    assert node.ask("LMPOP", 3, "a", "b", "c", "left", "count", 10) == [b"b", [b"x"]]
    assert node.ask("LMPOP", 2, "a", "c", "left") == [b"c", [b"1"]]
    assert node.propagated() == [[b"RPOP", b"b", b"2"], [b"LPOP", b"b", b"1"], [b"LPOP", b"c", b"1"]]
    assert node.run(b"LMPOP", b"1", b"a", b"LEFT") == b"*-1\r\n"


@pytest.mark.parametrize(
    ("request_line", "error"),
    [
        ("LMPOP 0 a LEFT", "ERR numkeys should be greater than 0"),
        ("LMPOP x a LEFT", "ERR numkeys should be greater than 0"),
        ("LMPOP 9223372036854775807 a LEFT", "ERR syntax error"),
        ("LMPOP 2 a LEFT", "ERR syntax error"),
        ("LMPOP 1 a UP", "ERR syntax error"),
        ("LMPOP 1 a LEFT COUNT", "ERR syntax error"),
        ("LMPOP 1 a LEFT COUNT 0", "ERR count should be greater than 0"),
        ("LMPOP 1 a LEFT COUNT x", "ERR count should be greater than 0"),
        ("LMPOP 1 a LEFT COUNT 1 COUNT 2", "ERR syntax error"),
        ("LMPOP 1 a LEFT FOO 2", "ERR syntax error"),
        ("BLMPOP 0 0 a LEFT", "ERR numkeys should be greater than 0"),
        ("BLMPOP -1 1 a LEFT", "ERR timeout is negative"),
    ],
)
def test_multi_pop_rejects_invalid_arguments(node: Node, request_line: str, error: str) -> None:
    assert node.error(*request_line.split()) == error


NULL_ARRAY = b"*-1\r\n"


def test_available_element_is_popped_without_blocking(node: Node) -> None:
    node.ask("RPUSH", "b", *"123")
    node.propagated()
    assert node.ask("BLPOP", "a", "b", 0) == [b"b", b"1"]
    assert node.ask("BRPOP", "a", "b", 0) == [b"b", b"3"]
    assert node.ask("BLMPOP", 0, 2, "a", "b", "LEFT") == [b"b", [b"2"]]
    assert node.propagated() == [[b"LPOP", b"b"], [b"RPOP", b"b"], [b"LPOP", b"b", b"1"]]


def test_push_serves_the_blocked_client_and_is_propagated_before_the_pop(node: Node) -> None:
    client = wait(node, "BLPOP", "l", "0")
    assert node.ask("RPUSH", "l", "a", "b") == 2
    assert served(client) == [b"l", b"a"]
    assert node.propagated() == [[b"RPUSH", b"l", b"a", b"b"], [b"LPOP", b"l"]]
    assert node.ask("LRANGE", "l", 0, -1) == [b"b"]


def test_blocked_clients_are_served_in_arrival_order(node: Node) -> None:
    clients = [wait(node, "BRPOP", "l", "0") for _ in range(3)]
    node.ask("RPUSH", "l", "1", "2")
    assert [served(client) for client in clients] == [[b"l", b"2"], [b"l", b"1"], None]
    node.ask("RPUSH", "l", "3")
    assert served(clients[2]) == [b"l", b"3"]


def test_first_of_several_keys_in_the_command_wins_after_a_transaction(node: Node) -> None:
    client = wait(node, "BLPOP", "a", "b", "0")
    for command in (("MULTI",), ("RPUSH", "b", "1"), ("RPUSH", "a", "2"), ("EXEC",)):
        assert served(client) is None
        node.ask(*command)
    assert served(client) == [b"a", b"2"]


def test_list_created_and_deleted_in_transaction_wakes_no_client(node: Node) -> None:
    client = wait(node, "BLPOP", "l", "0")
    for command in (("MULTI",), ("RPUSH", "l", "1"), ("LPOP", "l"), ("EXEC",)):
        node.ask(*command)
    assert served(client) is None
    assert client.blocked is not None


def test_value_of_another_type_does_not_wake(node: Node) -> None:
    client = wait(node, "BLPOP", "l", "0")
    node.ask("SADD", "l", "member")
    assert client.blocked is not None
    node.client.db.remove(b"l")
    node.ask("RPUSH", "l", "a")
    assert served(client) == [b"l", b"a"]


def test_destination_of_another_type_is_an_error_when_an_element_comes(node: Node) -> None:
    client = wait(node, "BRPOPLPUSH", "s", "d", "0")
    node.client.db.set(b"d", b"text")
    node.ask("RPUSH", "s", "a")
    assert str(served(client)).startswith("WRONGTYPE")
    assert node.ask("LRANGE", "s", 0, -1) == [b"a"]


def test_moves_chain_through_blocked_clients(node: Node) -> None:
    first = wait(node, "BLMOVE", "a", "b", "LEFT", "RIGHT", "0")
    second = wait(node, "BRPOPLPUSH", "b", "c", "0")
    node.ask("RPUSH", "a", "x")
    assert [served(first), served(second)] == [b"x", b"x"]
    assert node.ask("LRANGE", "c", 0, -1) == [b"x"]
    assert node.propagated()[1:] == [[b"LMOVE", b"a", b"b", b"LEFT", b"RIGHT"], [b"RPOPLPUSH", b"b", b"c"]]


def test_client_that_rotates_its_own_list_is_served_once(node: Node) -> None:
    client = wait(node, "BLMOVE", "l", "l", "LEFT", "RIGHT", "0")
    node.ask("RPUSH", "l", "a", "b")
    assert served(client) == b"a"
    assert node.ask("LRANGE", "l", 0, -1) == [b"b", b"a"]


def test_multi_pop_takes_up_to_its_count(node: Node) -> None:
    client = wait(node, "BLMPOP", "0", "2", "a", "b", "RIGHT", "COUNT", "10")
    node.ask("RPUSH", "b", "1", "2", "3")
    assert served(client) == [b"b", [b"3", b"2", b"1"]]
    assert node.propagated()[1:] == [[b"RPOP", b"b", b"3"]]


@pytest.mark.parametrize(
    "command",
    ["BLPOP l 0.05", "BRPOP l m 0.05", "BLMPOP 0.05 1 l LEFT", "BLMOVE l m LEFT LEFT 0.05", "BRPOPLPUSH l m 0.05"],
)
def test_timeout_ends_the_wait_with_a_null_array(node: Node, command: str) -> None:
    client = wait(node, *command.split())
    node.advance(49)
    node.server.blocking.expire(node.server.clock.monotonic_ms)
    assert client.blocked is not None
    node.advance(1)
    node.server.blocking.expire(node.server.clock.monotonic_ms)
    assert client.blocked is None
    assert bytes(client.out) == NULL_ARRAY
    node.ask("RPUSH", "l", "a")
    assert node.ask("LRANGE", "l", 0, -1) == [b"a"]


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("BLPOP l 0", NULL_ARRAY),
        ("BRPOP l 0", NULL_ARRAY),
        ("BLMPOP 0 1 l LEFT", NULL_ARRAY),
        ("BLMOVE l m LEFT LEFT 0", b"$-1\r\n"),
        ("BRPOPLPUSH l m 0", b"$-1\r\n"),
    ],
)
def test_inside_a_transaction_nothing_waits(node: Node, command: str, reply: bytes) -> None:
    node.ask("MULTI")
    node.ask(*command.split())
    assert node.run(b"EXEC") == b"*1\r\n" + reply


@pytest.mark.parametrize(
    ("timeout", "error"),
    [
        ("x", "ERR timeout is not a float or out of range"),
        ("-1", "ERR timeout is negative"),
        ("1e400", "ERR timeout is out of range"),
        ("9223372036854775807", "ERR timeout is out of range"),
        ("0x7FFFFFFFFFFFFF", "ERR timeout is out of range"),
    ],
)
def test_bad_timeouts_are_rejected_with_redis_errors(node: Node, timeout: str, error: str) -> None:
    assert node.error("BLPOP", "l", timeout) == error
    assert node.error("BRPOPLPUSH", "l", "m", timeout) == error
    assert node.error("BLMPOP", timeout, 1, "l", "LEFT") == error


def test_unblock_ends_the_wait_as_a_timeout_or_with_an_error(node: Node) -> None:
    first, second = wait(node, "BLPOP", "l", "0"), wait(node, "BLPOP", "l", "0")
    assert node.server.blocking.unblock(first, with_error=False)
    assert node.server.blocking.unblock(second, with_error=True)
    assert bytes(first.out) == NULL_ARRAY
    assert bytes(second.out) == b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
    assert not node.server.blocking.unblock(first, with_error=False)
    assert node.client.db.blocked == {}


def test_key_named_twice_is_waited_for_once(node: Node) -> None:
    client = wait(node, "BLPOP", "l", "l", "0")
    node.ask("RPUSH", "l", "a", "b")
    assert served(client) == [b"l", b"a"]
    assert node.client.db.blocked == {}
    assert node.ask("LRANGE", "l", 0, -1) == [b"b"]


def test_blocked_command_counts_as_one_call(node: Node) -> None:
    command = node.server.table.by_name[b"blpop"]
    before = command.calls
    clients = [wait(node, "BLPOP", "l", "0") for _ in range(2)]
    assert command.calls == before
    node.ask("RPUSH", "l", "a")
    assert command.calls == before + 1
    node.server.blocking.unblock(clients[1], with_error=False)
    assert command.calls == before + 2


def test_push_and_the_move_that_it_serves_count_as_two_changes(node: Node) -> None:
    wait(node, "BLMOVE", "a", "b", "LEFT", "LEFT", "0")
    before = node.server.keyspace.dirty
    node.ask("RPUSH", "a", "x")
    assert node.server.keyspace.dirty == before + 2


def test_transaction_is_propagated_once_before_pops_it_unblocks(node: Node) -> None:
    wait(node, "BLPOP", "l", "0")
    for command in (("MULTI",), ("RPUSH", "l", "a", "b"), ("RPUSH", "m", "c"), ("EXEC",)):
        node.ask(*command)
    words = [b" ".join(entry) for entry in node.recorder.commands]
    assert words == [b"MULTI", b"RPUSH l a b", b"RPUSH m c", b"EXEC", b"LPOP l"]
