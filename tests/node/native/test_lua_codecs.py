"""The C fast paths of cjson, cmsgpack and bit give the same results and errors as the code that they override."""

import json
import math
from collections.abc import Callable, Iterator
from itertools import chain, cycle, filterfalse
from random import Random
from typing import Any
from unittest.mock import patch

import msgpack
import pytest
from pyredis_cluster.node.scripting import bits, engine

from tests.support.node import Node

pytestmark = pytest.mark.c_extension

# Each script shows the decoded value in a way that needs no codec, and then encodes it with both.
SHOW = """
local function show(value)
    if type(value) == 'number' then return string.format('%.17g', value) end
    if value == cjson.null then return 'null' end
    if type(value) ~= 'table' then return type(value) .. tostring(value) end
    local parts = {#value}
    for key, member in pairs(value) do parts[#parts + 1] = {show(key), show(member)} end
    return parts
end
local function report(...)
    return {select('#', ...), show((...)), {pcall(cjson.encode, (...))}, {pcall(cmsgpack.pack, (...))}}
end
"""
FROM_JSON = SHOW + "return report(cjson.decode(ARGV[1]))"
FROM_MSGPACK = SHOW + "return report(cmsgpack.unpack(ARGV[1]))"

DOCUMENTS = 400
CHARACTERS = 'ab"\\/\0\b\t\n\x1f\x7f\x80\u07ff\u0800\uffff\U0001f600'
DAMAGE = [*(bytes([byte]) for byte in b'",:[]{}\\u0.eEx+- \0\xc0\xc4\xca\xcf\xd3\xdd'), b"\\u", b""]


def random_scalar(random: Random) -> Any:
    sign = random.choice([1, -1])
    return random.choice([
        random.choice([None, True, False, math.inf, math.nan, -0.0, 1e300]),
        sign * (1 << random.randrange(63)) + random.randint(-1, 1),
        random.randrange(5),
        sign * random.randrange(10 ** random.randrange(17)) / 10 ** random.randrange(10),
        sign * random.randrange(1000) / 8,
        "".join(random.choices(CHARACTERS, k=random.randrange(6))),
        "x" * random.choice([1, 2, 3, 31, 32, 255, 256] * 20 + [32_760, 40_000]),
    ])  # fmt: skip


def random_document(random: Random, depth: int = 0) -> Any:
    if random.random() < 0.1 + depth * 0.35:
        return random_scalar(random)
    values = [random_document(random, depth + 1) for _ in range(random.choice([0, 1, 2, 3, 3, 15, 16]))]
    return values if random.random() < 0.5 else {random_scalar(random): value for value in values}


def random_inputs(encode: Callable[[Any], bytes]) -> Iterator[bytes]:
    """Yield encoded documents, each followed by a damaged copy."""
    random = Random(1)
    for _ in range(DOCUMENTS):
        yield (text := encode(random_document(random)))
        start = random.randrange(len(text))
        yield text[:start] + random.choice(DAMAGE) + text[start + random.choice([0, 1, len(text)]) :]


@pytest.fixture(scope="module")
def nodes() -> Iterator[tuple[Node, Node]]:
    """Yield a node whose scripts use C, and one whose scripts do not."""
    with_c, with_lua = Node(), Node()
    with patch.object(engine, "_extension_path", return_value=None):
        with_lua.ask("EVAL", "return 1", 0)
    yield with_c, with_lua


def assert_same(nodes: tuple[Node, Node], script: str, argument: bytes = b"") -> None:
    with_c, with_lua = (node.run(b"EVAL", script.encode(), b"0", argument) for node in nodes)
    assert with_c == with_lua, argument


def test_only_one_node_uses_the_fast_paths(nodes: tuple[Node, Node]) -> None:
    assert_same(nodes, FROM_JSON, b"[]")
    assert [node.server.scripting.evals.engine._interpreter is None for node in nodes] == [False, True]


def test_json_matches(nodes: tuple[Node, Node]) -> None:
    styles = cycle([{}, {"indent": "\t"}, {"ensure_ascii": False, "separators": (",", ":")}])
    nested = [b"[" * depth + b"1" + b"]" * depth for depth in (16, 17)]
    for text in chain(
        nested, [b"[-0,1e400,1E+2]"], random_inputs(lambda each: json.dumps(each, **next(styles)).encode())
    ):
        assert_same(nodes, FROM_JSON, text)


def has_table_key(text: bytes) -> bool:
    """Return whether a map has an array or a map as a key. Lua hashes it by address, so the order of keys varies."""
    unpacker = msgpack.Unpacker(raw=True, strict_map_key=False)
    unpacker.feed(text)
    try:
        list(unpacker)
    except (TypeError, ValueError) as error:
        return isinstance(error, TypeError)
    return False


def test_msgpack_matches(nodes: tuple[Node, Node]) -> None:
    nested = [b"\x91" * depth + b"\x01" for depth in (16, 17)]
    ordered = filterfalse(has_table_key, random_inputs(msgpack.packb))
    for text in chain(nested, [b"\xca\x3f\xc0\x00\x00", b"\x81\x90\x01"], ordered):
        assert_same(nodes, FROM_MSGPACK, text)


@pytest.mark.parametrize(
    "value",
    ["nil", "cjson", "{1, nil, 3}", "{1, a = 2}", "{[1.5] = 1}", "{[true] = 1}", "{{type}}", "loop", "{[{}] = 1}"],
)
def test_unusual_values_match(nodes: tuple[Node, Node], value: str) -> None:
    calls = f"{{pcall(cjson.encode, {value})}}, {{pcall(cmsgpack.pack, {value})}}"
    assert_same(nodes, f"local loop = {{}} loop[1] = loop return {{{calls}}}")


@pytest.mark.parametrize(
    "fill",
    [f"t[1] = ('x'):rep({size})" for size in (2**16 - 1, 2**16, 2**19 - 6, 2**19)]
    + [f"for i = 1, {count} do t[i] = 1 end" for count in (2**16 - 1, 2**16)],
)
def test_large_documents_and_replies_match(nodes: tuple[Node, Node], fill: str) -> None:
    for result in ("cjson.decode(cjson.encode(t))", "cmsgpack.pack(t)"):
        assert_same(nodes, f"collectgarbage() local t = {{}} {fill} return {result}")


def test_changed_settings_apply(nodes: tuple[Node, Node]) -> None:
    script = "cjson.encode_number_precision(2) cjson.decode_max_depth(1) return {cjson.encode(1.234), pcall(cjson.decode, '[[]]')}"  # noqa: E501
    assert nodes[0].ask("EVAL", script, 0)[:2] == [b"1.2", None]


@pytest.mark.parametrize("name", bits.FUNCTIONS)
def test_bit_matches(nodes: tuple[Node, Node], name: str) -> None:
    random = Random(name)
    operands = ["nil", "{}", "'x'", "'0x1f'", "('0'):rep(40) .. 7", "0/0", "-1/0", "2.5", "-2^31", "0", "32", "-3", "4"]
    operands += [str(random.randint(-(1 << width), 1 << width)) for width in range(2, 70, 3)]
    for _ in range(60):
        arguments = ", ".join(random.choices(operands, k=random.choice([0, 1, 2, 2, 2, 3])))
        assert_same(nodes, f"local result = bit.{name}({arguments}) return result", arguments.encode())
