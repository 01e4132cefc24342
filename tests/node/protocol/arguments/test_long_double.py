"""Long double arithmetic. The expected values come from C's strtold and %.17Lf on x86."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.protocol.arguments.long_double import add, format_long_double, overflows, parse_long_double
from pyredis_cluster.node.protocol.errors import CommandError


def total(first: bytes, second: bytes) -> bytes:
    left, right = parse_long_double(first), parse_long_double(second)
    assert left is not None and right is not None
    return format_long_double(add(left, right))


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (b"3", b"1.1", b"4.1"),
        (b"3.0e3", b"200", b"3200"),
        (b"0.1", b"0.2", b"0.3"),
        (b"17179869184", b"1.5", b"17179869185.5"),
        (b"1", b"-1.1", b"-0.1"),
        (b"-1.1", b"1.1", b"0"),
        (b"1e-5", b"1e-18", b"0.00001"),
        (b"0", b"-0.0000000000000000001", b"0"),
        (b"18446744073709551615", b"1", b"18446744073709551616"),
        (b"18446744073709551615", b"2", b"18446744073709551616"),
        (b"-0x1.8p1", b".5", b"-2.5"),
        (b"0x1111111111111111", b"0", b"1229782938247303441"),
        (b"-0x1.1p-16446", b"2e-4951", b"0"),
        (b"1e0000000001", b"0x1p-2000", b"10"),
    ],
)
def test_sums(first: bytes, second: bytes, expected: bytes) -> None:
    assert total(first, second) == expected


@given(st.integers(-(2**62), 2**62), st.integers(-(2**62), 2**62))
def test_64_bit_integers_are_exact(first: int, second: int) -> None:
    assert total(b"%d" % first, b"%d" % second) == b"%d" % (first + second)


@given(st.floats(allow_nan=False, allow_infinity=False))
def test_doubles_survive_unchanged(value: float) -> None:
    parsed = parse_long_double(repr(value).encode())
    assert parsed is not None
    assert abs(float(format_long_double(parsed)) - value) <= max(abs(value) * 2**-52, 1e-17)


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b".",
        b"nan",
        b"1 ",
        b" 1",
        b"1e5000",
        b"0x1p-16446",
        b"1e-5000",
        b"1e99999999999",
        b"9" * 5000,
        b"1.19e4932",
    ],
)
def test_invalid_numbers_are_rejected(text: bytes) -> None:
    with pytest.raises(CommandError, match=r"^ERR value is not a valid float$"):
        parse_long_double(text)


def test_numbers_may_have_more_digits_than_python_converts() -> None:
    largest = total(b"1.18e4932", b"0")
    assert len(largest) == 4933
    assert total(largest, b"1") == largest


def test_subnormals_round_to_a_multiple_of_the_smallest() -> None:
    assert parse_long_double(b"0x1.1p-16446") == (1, -16445)
    assert parse_long_double(b"0x1.8p-16445") == parse_long_double(b"0x2.8p-16445") == (2, -16445)


def test_infinities_and_overflows_are_detected() -> None:
    assert parse_long_double(b"-inf") is None
    large = parse_long_double(b"4e4931")
    assert large is not None and not overflows(large)
    assert overflows(add(large, parse_long_double(b"9e4931") or (0, 0)))


@pytest.mark.parametrize("prefix", [b"", b"0x"])
def test_long_invalid_number_is_rejected_without_backtracking(prefix: bytes) -> None:
    with pytest.raises(CommandError):
        parse_long_double(prefix + b"1" * 1_000_000 + b"x")
