"""The request parser: agreement between parsers, independence of fragmentation, and limits."""

import tracemalloc
from collections.abc import Iterator
from itertools import pairwise
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.protocol import parser as parsing
from pyredis_cluster.node.protocol.parser import RequestParser

from tests.node.native.pure_python import in_python

BULK_MAX_BYTES = 1 << 20


@pytest.fixture(autouse=True, params=[pytest.param("c", marks=pytest.mark.c_extension), "python"], scope="module")
def plane(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run every test with the C and the Python code that selects the input for hiredis."""
    module = parsing if request.param == "c" else in_python(parsing)
    with patch.multiple(parsing, _parse_commands=module._parse_commands, _parse_arguments=module._parse_arguments):
        yield


arguments = st.lists(st.binary(max_size=40), min_size=1, max_size=5)
pipelines = st.lists(arguments, min_size=1, max_size=6)


def feed_all(parser: RequestParser, data: bytes, cuts: list[int]) -> list[list[bytes]]:
    found: list[list[bytes]] = []
    points = [0, *sorted({cut % (len(data) + 1) for cut in cuts}), len(data)]
    for start, stop in pairwise(points):
        if start != stop:
            found += parser.feed(data[start:stop])
    return found


@given(pipelines, st.lists(st.integers(0, 1000), max_size=6))
def test_any_fragmentation_gives_the_same_commands(commands: list[list[bytes]], cuts: list[int]) -> None:
    parser = RequestParser(BULK_MAX_BYTES)
    assert feed_all(parser, b"".join(map(encode_command, commands)), cuts) == commands
    assert parser.error is None
    assert parser.pending_bytes == 0


@given(st.binary(min_size=1, max_size=200), st.lists(st.integers(0, 1000), max_size=4))
def test_garbage_gives_commands_or_an_error_the_same_in_any_fragmentation(data: bytes, cuts: list[int]) -> None:
    whole, parts = RequestParser(BULK_MAX_BYTES), RequestParser(BULK_MAX_BYTES)
    assert feed_all(whole, data, []) == feed_all(parts, data, cuts)
    assert str(whole.error) == str(parts.error)


resp_tokens = st.sampled_from(
    [b"*1\r\n", b"*2\r\n", b"$3\r\nGET\r\n", b"+OK\r\n", b":5\r\n", b"$-1\r\n", b"*-1\r\n", b"*0\r\n", b"#f\r\n",
     b"_\r\n",
     b"(123\r\n", b"=5\r\ntxt:a\r\n", b">1\r\n",
     b"$1\r\nx\r\n", b"-ERR\r\n", b"PING\r\n", b"*1\r\n$4\r\nPING\r\n", b",1.5\r\n", b"%1\r\n", b"\r\n"]
)  # fmt: skip


@example([b"*1\r\n", b"+OK\r\n"], [])
@example([b"*1\r\n$4\r\nPING\r\n", b"%1\r\n", b"*1\r\n$4\r\nPING\r\n", b"$1\r\nx\r\n"], [])
@given(st.lists(resp_tokens, min_size=1, max_size=8), st.lists(st.integers(0, 100), max_size=3))
def test_only_bulk_strings_become_arguments(tokens: list[bytes], cuts: list[int]) -> None:
    data = b"".join(tokens)
    whole, strict = RequestParser(BULK_MAX_BYTES), RequestParser(BULK_MAX_BYTES)
    commands = feed_all(whole, data, cuts)
    assert all(type(argument) is bytes for command in commands for argument in command)
    assert [c for byte in data for c in strict.feed(bytes([byte]))] == commands
    assert str(whole.error) == str(strict.error)


class StrictParser(RequestParser):
    def _parse_with_hiredis(self, position: int, commands: list[list[bytes]]) -> None:
        return None


def damaged_pipeline(rng: Random) -> bytes:
    sizes = [0, 1, 3, 10, 61] * 20 + [16_380, 16_385]
    commands = [[b"$" * rng.choice(sizes) for _ in range(rng.choice([0, 1, 2, 3, 11]))] for _ in range(4)]
    data = bytearray(b"".join(map(encode_command, commands)))
    for _ in range(rng.randrange(3)):
        at = rng.choice([rng.randrange(len(data)), data.find(b"\n", rng.randrange(len(data))) + 1])
        data[at : at + rng.randrange(2)] = [rng.choice(b"*$~>%|+-=#019 \r\n")]
    return bytes(data)


def test_hiredis_changes_no_command_error_or_offset() -> None:
    for seed in range(1500):
        rng = Random(seed)
        data = damaged_pipeline(rng)
        settings = rng.choice([60, BULK_MAX_BYTES]), rng.random() < 0.8, rng.random() < 0.8
        cuts = sorted({0, len(data), *rng.choices(range(len(data)), k=rng.randrange(5))})
        histories = []
        for parser in (RequestParser(0), StrictParser(0)):
            parser.bulk_max_bytes, parser.authenticated, parser.allows_inline = settings
            history = [
                (parser.feed(data[start:stop]), str(parser.error), parser.tail_bytes, parser.pending_bytes)
                for start, stop in pairwise(cuts)
            ]
            histories.append((history, parser.annotations))
        assert histories[0] == histories[1], seed


@pytest.mark.parametrize("data", [b"*9999\r\n" * 1000, *(b"*1\r\n%c9999999\r\n" % mark for mark in b"*~>%|$")], ids=len)
def test_announced_lengths_allocate_nothing(data: bytes) -> None:
    tracemalloc.start()
    try:
        assert RequestParser(1 << 30).feed(data) == []
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"*100000000000\r\n", "invalid multibulk length"),
        (b"*blabla\r\n", "invalid multibulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n", "expected '$', got 'f'"),
        (b"*1\r\n$-10\r\n", "invalid bulk length"),
        (b"*1\r\n$2000000000\r\n", "invalid bulk length"),
        (b"*1\r\n:5\r\n", "expected '$', got ':'"),
        (b'set foo "bar\r\n', "unbalanced quotes in request"),
        (b"x" * 70000, "too big inline request"),
        (b"*" + b"1" * 70000, "too big mbulk count string"),
        (b"*1\r\n$" + b"1" * 70000, "too big bulk count string"),
    ],
)
def test_protocol_errors_have_redis_messages(data: bytes, text: str) -> None:
    parser = RequestParser(BULK_MAX_BYTES)
    assert parser.feed(data) == []
    assert str(parser.error) == text


def test_commands_before_a_protocol_error_are_returned() -> None:
    parser = RequestParser(BULK_MAX_BYTES)
    assert parser.feed(b"*1\r\n$4\r\nPING\r\n*x\r\n*1\r\n$4\r\nPING\r\n") == [[b"PING"]]
    assert parser.feed(b"PING\r\n") == []


def test_huge_announced_count_reserves_nothing() -> None:
    parser = RequestParser(BULK_MAX_BYTES)
    assert parser.feed(b"*100000000\r\n$1\r\na\r\n") == []
    assert parser.error is None
    assert parser.pending_bytes == 1


def test_unauthenticated_clients_have_narrow_limits() -> None:
    parser = RequestParser(BULK_MAX_BYTES)
    parser.authenticated = False
    parser.feed(b"*11\r\n")
    assert str(parser.error) == "unauthenticated multibulk length"
    parser = RequestParser(BULK_MAX_BYTES)
    parser.authenticated = False
    parser.feed(b"*1\r\n$16385\r\n")
    assert str(parser.error) == "unauthenticated bulk length"


def test_large_argument_arrives_in_chunks() -> None:
    parser = RequestParser(BULK_MAX_BYTES)
    value = bytes(range(256)) * 1000
    data = encode_command([b"SET", b"k", value]) + b"PING\r\n"
    found = [command for at in range(0, len(data), 1000) for command in parser.feed(data[at : at + 1000])]
    assert found == [[b"SET", b"k", value], [b"PING"]]


def test_pipeline_may_be_cut_anywhere_and_the_tail_is_known() -> None:
    commands = [[b"SET", b"k", b"x" * 30], [b"PING"], [b"MSET", *[b"\r\n*1\r\n$1\r\n"] * 6], [b"GET", b"k"]]
    encoded = [*map(encode_command, commands)]
    data = b"".join(encoded)
    ends = [sum(map(len, encoded[: count + 1])) for count in range(len(encoded))]
    for cut in range(1, len(data)):
        parser = RequestParser(BULK_MAX_BYTES)
        whole = [end for end in ends if end <= cut]
        assert parser.feed(data[:cut]) == commands[: len(whole)]
        assert parser.tail_bytes == cut - max(whole, default=0)
        assert parser.feed(data[cut:] + data) == commands[len(whole) :] + commands
        assert parser.tail_bytes == parser.pending_bytes == 0


def test_simple_inline_commands_in_a_row_are_each_one_command() -> None:
    parser = RequestParser(BULK_MAX_BYTES)
    assert parser.feed(b"PING\r\n\r\n  SET\ta 1 \nGET a\r\n") == [[b"PING"], [b"SET", b"a", b"1"], [b"GET", b"a"]]
    assert parser.feed(b"PING\nPI") == [[b"PING"]]
    assert parser.feed(b"NG\n*1\r\n$4\r\nPING\r\n") == [[b"PING"], [b"PING"]]
