"""SORT: ordering, patterns, LIMIT, STORE, cluster restrictions and key positions."""

import locale
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

if TYPE_CHECKING:
    from tests.support.node import Node

NOT_A_NUMBER = "ERR One or more scores can't be converted into double"
CROSS_SLOT = "ERR {} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."


def test_sorts_numerically_or_alphabetically(node: Node) -> None:
    node.ask("RPUSH", "l", 10, 9, 1.5, -3, 10)
    assert node.ask("SORT", "l") == [b"-3", b"1.5", b"9", b"10", b"10"]
    assert node.ask("SORT", "l", "DESC") == [b"10", b"10", b"9", b"1.5", b"-3"]
    assert node.ask("SORT", "l", "ALPHA") == [b"-3", b"1.5", b"10", b"10", b"9"]
    assert node.ask("SORT_RO", "l", "alpha", "desc", "asc") == [b"-3", b"1.5", b"10", b"10", b"9"]
    assert node.propagated() == [[b"RPUSH", b"l", b"10", b"9", b"1.5", b"-3", b"10"]]


def test_equal_numbers_are_ordered_by_bytes(node: Node) -> None:
    node.ask("RPUSH", "l", "1.0", "01", "1", "0")
    assert node.ask("SORT", "l") == [b"0", b"01", b"1", b"1.0"]
    assert node.ask("SORT", "l", "DESC") == [b"1.0", b"1", b"01", b"0"]
    assert node.ask("SORT", "l", "BY", "none_*") == [b"0", b"01", b"1", b"1.0"]


@pytest.mark.parametrize("element", [b"x", b"1x", b"", b" 1", b"1\0x", b" ", b"1 ", b"nan", b"1_0", b"1e999"])
def test_non_numeric_elements_are_rejected(node: Node, element: bytes) -> None:
    node.ask("RPUSH", "l", "1", element)
    assert node.error("SORT", "l") == NOT_A_NUMBER
    assert node.error("SORT", "l", "STORE", "other") == NOT_A_NUMBER
    assert node.ask("EXISTS", "other") == 0


def test_hexadecimal_and_infinite_weights_are_accepted(node: Node) -> None:
    node.ask("RPUSH", "l", "inf", "17", "0x10", "+15")
    assert node.ask("SORT", "l") == [b"+15", b"0x10", b"17", b"inf"]


def test_by_and_get_read_other_keys(node: Node) -> None:
    node.ask("SADD", "e", 1, 2, 3)
    node.ask("MSET", "w_1", 30, "w_2", 20, "w_3", 10, "name_1", "one", "name_2", "two")
    node.ask("HSET", "o_1", "w", 5, "n", "x")
    assert node.ask("SORT", "e", "BY", "w_*") == [b"3", b"2", b"1"]
    assert node.ask("SORT", "e", "BY", "o_*->w") == [b"2", b"3", b"1"]
    assert node.ask("SORT", "e", "BY", "name_*", "ALPHA") == [b"3", b"1", b"2"]
    assert node.ask("SORT", "e", "GET", "#", "GET", "name_*", "GET", "o_*->n", "GET", "w_1") == [
        *[b"1", b"one", b"x", None],
        *[b"2", b"two", None, None],
        *[b"3", None, None, None],
    ]


def test_arrow_without_a_field_belongs_to_the_key(node: Node) -> None:
    node.ask("RPUSH", "l", 1)
    node.ask("SET", "k_1->", "v")
    assert node.ask("SORT", "l", "GET", "k_*->") == [b"v"]


def test_constant_by_pattern_disables_sorting(node: Node) -> None:
    node.ask("RPUSH", "l", "c", "a", "b")
    node.ask("ZADD", "z", 1, "c", 2, "a", 3, "b")
    for key in ("l", "z"):
        assert node.ask("SORT", key, "BY", "nosort") == [b"c", b"a", b"b"]
        assert node.ask("SORT", key, "BY", "nosort", "DESC", "LIMIT", 0, 2) == [b"b", b"a"]
        assert node.ask("SORT", key, "BY", "nosort", "LIMIT", 1, 5) == [b"a", b"b"]


def test_set_is_stored_sorted_even_with_constant_pattern(node: Node) -> None:
    node.ask("SADD", "e", "c", "a", "b")
    assert node.ask("SORT", "e", "BY", "nosort", "STORE", "other") == 3
    assert node.ask("LRANGE", "other", 0, -1) == [b"a", b"b", b"c"]
    assert node.ask("EVAL", "return redis.call('sort', 'e', 'by', 'nosort')", 0) == [b"a", b"b", b"c"]


def test_constant_by_pattern_overrides_a_later_one(node: Node) -> None:
    node.ask("RPUSH", "l", "c", "a", "b")
    assert node.ask("SORT", "l", "BY", "nosort", "BY", "w*") == [b"c", b"a", b"b"]


def test_stored_ties_keep_their_order_on_every_copy(node: Node, make_node: type[Node]) -> None:
    replica = make_node()
    replica.ask("SADD", "s", "b", "c", "a")
    replica.ask("SET", "o", "old")
    node.ask("SADD", "s", "c", "a", "b")
    node.ask("MSET", "wa", 1, "wb", 1, "wc", 1)
    node.ask("SORT", "s", "BY", "w*", "ALPHA", "STORE", "o")
    for args in node.propagated():
        replica.ask(*args)
    assert node.ask("LRANGE", "o", 0, -1) == replica.ask("LRANGE", "o", 0, -1) == [b"c", b"a", b"b"]


@settings(max_examples=30)
@given(offset=st.integers(-3, 8), count=st.integers(-3, 8), size=st.integers(0, 5))
def test_limit_selects_a_range(make_node: type[Node], offset: int, count: int, size: int) -> None:
    node = make_node()
    elements = [b"%d" % number for number in range(size)]
    if elements:
        node.ask("RPUSH", "l", *elements)
    start = max(0, offset)
    expected = elements[start:] if count < 0 else elements[start : start + count]
    assert node.ask("SORT", "l", "LIMIT", offset, count) == expected
    assert node.ask("SORT", "l", "BY", "nosort", "LIMIT", offset, count) == expected


def test_limit_accepts_64_bit_extremes(node: Node) -> None:
    node.ask("RPUSH", "l", 2, 1)
    most, least = 2**63 - 1, -(2**63)
    assert node.ask("SORT", "l", "LIMIT", 0, most) == [b"1", b"2"]
    assert node.ask("SORT", "l", "LIMIT", most, most) == []
    assert node.ask("SORT", "l", "LIMIT", least, least) == [b"1", b"2"]
    assert node.error("SORT", "l", "LIMIT", 0, 2**63) == "ERR value is not an integer or out of range"
    assert node.error("SORT", "l", "LIMIT", 0) == "ERR syntax error"


def test_store_makes_a_list_or_deletes_the_key(node: Node) -> None:
    node.ask("RPUSH", "l", 2, 1)
    node.ask("SET", "other", "v", "EX", 100)
    node.propagated()
    assert node.ask("SORT", "l", "GET", "#", "GET", "none_*", "STORE", "other") == 4
    assert node.ask("LRANGE", "other", 0, -1) == [b"1", b"", b"2", b""]
    assert node.ask("TTL", "other") == -1
    assert node.ask("SORT", "none", "STORE", "other") == 0
    assert node.ask("EXISTS", "other") == 0
    assert len(node.propagated()) == 2
    assert node.error("SORT_RO", "l", "STORE", "other") == "ERR syntax error"


def test_wrong_type_is_rejected(node: Node) -> None:
    node.ask("SET", "s", "v")
    assert node.error("SORT", "s").startswith("WRONGTYPE")


def test_in_a_cluster_patterns_must_stay_in_the_slot_of_the_key(node: Node) -> None:
    node.server.config.cluster_enabled = True
    node.ask("RPUSH", "{a}l", 1, 2)
    node.ask("SET", "{a}w_1", 5)
    assert node.ask("SORT", "{a}l", "BY", "{a}w_*", "GET", "{a}w_*", "GET", "#") == [None, b"2", b"5", b"1"]
    assert node.ask("SORT", "{a}l", "BY", "nosort") == [b"1", b"2"]
    for pattern in ("w_*", "*{a}", "{*a}", "{b}*", "w_{}*"):
        assert node.error("SORT", "{a}l", "BY", pattern) == CROSS_SLOT.format("BY")
        assert node.error("SORT_RO", "{a}l", "GET", pattern) == CROSS_SLOT.format("GET")
    assert node.error("SORT", "{a}l", "GET", "b") == CROSS_SLOT.format("GET")


def test_getkeys_finds_the_last_store(node: Node) -> None:
    assert node.ask("COMMAND", "GETKEYS", "SORT", "a", "STORE", "b") == [b"a", b"b"]
    assert node.ask("COMMAND", "GETKEYS", "SORT", "a", "GET", "store", "STORE", "b", "STORE", "c") == [b"a", b"c"]
    assert node.ask("COMMAND", "GETKEYS", "SORT", "a", "STORE", "by", "STORE", "c") == [b"a", b"c"]
    assert node.ask("COMMAND", "GETKEYS", "SORT", "a", "STORE", "store", "ALPHA") == [b"a", b"store"]
    assert node.ask("COMMAND", "GETKEYS", "SORT_RO", "a", "STORE", "b") == [b"a"]
    assert node.ask("COMMAND", "GETKEYSANDFLAGS", "SORT", "a", "STORE", "b") == [
        [b"a", [b"RO", b"access"]],
        [b"b", [b"OW", b"update"]],
    ]


def test_text_is_ordered_by_the_locale_unless_it_is_stored(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locale, "setlocale", lambda category: "xx_XX")
    monkeypatch.setattr(locale, "strxfrm", lambda text: text.lower())
    node.ask("RPUSH", "l", "b", "C", "a")
    assert node.ask("SORT", "l", "ALPHA") == [b"a", b"b", b"C"]
    node.ask("SORT", "l", "ALPHA", "STORE", "other")
    assert node.ask("LRANGE", "other", 0, -1) == [b"C", b"a", b"b"]
