"""The declarative options parser."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.protocol.arguments import options as options_module
from pyredis_cluster.node.protocol.arguments.numbers import parse_integer
from pyredis_cluster.node.protocol.arguments.options import (
    Options,
    any_of,
    as_given,
    choice,
    everything,
    flag,
    one_of,
    option,
    repeated,
)
from pyredis_cluster.node.protocol.errors import CommandError, NotIntegerError, SyntaxError_

from tests.node.native.pure_python import in_python


class Base(Options):
    count: int = option("COUNT", parse_integer, 10)
    limit: Sequence[bytes] = option("LIMIT", as_given, (), takes=2)


class Example(Base):
    nx: bool = flag("NX", group="condition")
    xx: bool = flag("XX", group="condition")
    single: bool = flag("SINGLE", once=True)
    time: tuple[int, bytes] | None = one_of({"EX": 1000, "PX": 1}, group="time")
    descending: bool = choice({"ASC": False, "DESC": True}, default=False)
    patterns: Sequence[bytes] = repeated("GET", bytes)
    keys: Sequence[bytes] | None = option("KEYS", as_given, None, takes=everything)


def parse(text: str) -> Example:
    return Example.parse([b"COMMAND", *text.encode().split()], 1)


def test_missing_options_have_defaults() -> None:
    options = Example()
    assert (options.count, options.limit, options.nx, options.patterns, options.keys) == (10, (), False, (), None)


def test_options_come_in_any_order_and_case() -> None:
    options = parse("desc LiMiT 1 2 Count 5 nx GET a get b")
    assert (options.count, options.limit, options.nx, options.xx) == (5, (b"1", b"2"), True, False)
    assert (options.descending, options.patterns) == (True, [b"a", b"b"])


def test_last_repeated_option_wins() -> None:
    assert parse("COUNT 1 COUNT 2").count == 2
    assert parse("DESC ASC").descending is False
    assert parse("NX NX").nx
    assert parse("EX 1 EX 2").time == (1000, b"2")


def test_option_may_take_everything_that_follows() -> None:
    assert parse("NX KEYS a NX b").keys == (b"a", b"NX", b"b")
    assert parse("KEYS").keys == ()


@pytest.mark.parametrize(
    "text", ["NX XX", "XX COUNT 1 NX", "SINGLE SINGLE", "COUNT", "LIMIT 1", "EX 1 PX 1", "OTHER", "NX ''"]
)
def test_invalid_options_are_a_syntax_error(text: str) -> None:
    with pytest.raises(SyntaxError_):
        parse(text)


def test_first_invalid_argument_determines_the_error() -> None:
    with pytest.raises(NotIntegerError):
        parse("COUNT x OTHER")
    with pytest.raises(SyntaxError_):
        parse("OTHER COUNT x")


def test_leading_stops_at_first_non_option() -> None:
    args = [b"NX", b"COUNT", b"3", b"1.5", b"XX"]
    options, first = Example.leading(args, 0)
    assert (options.nx, options.xx, options.count, first) == (True, False, 3, 3)


def test_subclass_can_override_the_rejection_error() -> None:
    class CustomError(Base):
        @classmethod
        def rejection(cls, word: bytes) -> CommandError:
            return CommandError(f"Unsupported option {word.decode()}")

    with pytest.raises(CommandError, match="Unsupported option FOO"):
        CustomError.parse([b"COUNT", b"1", b"FOO"], 0)


PYTHON_OPTIONS = in_python(options_module)


@pytest.mark.c_extension
@given(st.lists(st.sampled_from([*Example._words, b"cOUNT", b"1", b"2", b"", b"x" * 40]), max_size=8))
def test_c_and_python_parse_alike(args: list[bytes]) -> None:
    results: list[object] = []
    for leading in (Options.leading, PYTHON_OPTIONS.Options.leading):
        try:
            found, stopped = leading.__func__(Example, args, 0)
            results.append((stopped, vars(found)))
        except CommandError as error:
            results.append(str(error))
    assert results[0] == results[1]


def test_alternatives_share_an_attribute() -> None:
    class Shared(Options):
        last = any_of(option("A", bytes, b"", once=True), choice({"B": b"b"}, b"", once=True))
        collected = any_of(repeated("C", as_given), repeated("D", as_given, takes=2))

    options, stopped = Shared.leading(b"A a D 1 2 B C 3 D 4 5 B".split(), 0)
    assert (options.last, options.collected, stopped) == (b"b", [(b"1", b"2"), (b"3",), (b"4", b"5")], 11)
