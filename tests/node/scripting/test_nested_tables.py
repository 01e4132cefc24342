"""cmsgpack and cjson encode deep and shared tables completely, or raise an error."""

import json
from collections.abc import Callable
from random import Random
from typing import Any

import msgpack
import pytest

from tests.support.node import Node

DECODERS: dict[str, Callable[[bytes], Any]] = {"cmsgpack.pack": msgpack.unpackb, "cjson.encode": json.loads}


def nest(levels: int) -> str:
    return f"local t = 7 for _ = 1, {levels} do t = {{t}} end"


@pytest.mark.parametrize("levels", [16, 17, 20, 1000])
def test_deep_table_survives_packing(node: Node, levels: int) -> None:
    packed = b"\x91" * levels + b"\x07"
    assert node.ask("EVAL", f"{nest(levels)} return cmsgpack.pack(t)", 0) == packed
    assert node.ask("EVAL", "return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))", 0, packed) == packed


@pytest.mark.parametrize("encode", DECODERS)
def test_too_deep_a_table_is_an_error(node: Node, encode: str) -> None:
    assert "nest" in node.error("EVAL", f"{nest(1001)} return {encode}(t)", 0)
    assert "nest" in node.error("EVAL", f"{nest(999)} return {encode}({{t, {{t}}}})", 0)


def test_only_a_cycle_is_cut(node: Node) -> None:
    assert node.ask("EVAL", "local t = {} t[1] = t return cmsgpack.pack(t)", 0) == b"\x91" * 16 + b"\xc0"
    script = "local root = {} local t = {root, 7} for _ = 1, 20 do t = {t} end root[1] = t return cmsgpack.pack(root)"
    assert node.ask("EVAL", script, 0) == b"\x91" * 21 + b"\x92\xc0\x07"


@pytest.mark.exhaustive
def test_cycle_with_many_branches_is_cut(node: Node) -> None:
    assert node.ask("EVAL", "local t = {} for i = 1, 9 do t[i] = t end return #cmsgpack.pack(t)", 0) < 1 << 20


@pytest.mark.parametrize("encode", DECODERS)
def test_shared_tables_are_repeated(node: Node, encode: str) -> None:
    rng = Random(0)
    for _ in range(5):
        values: list[Any] = [1]
        script = "local t = {[0] = 1}"
        for number in range(1, 25):
            members = rng.sample([number - 1, rng.randrange(number // 3 + 1)], 2)
            if rng.random() < 0.5:
                values.append([values[each] for each in members])
                script += " t[{}] = {{t[{}], t[{}]}}".format(number, *members)
            else:
                values.append({"a": values[members[0]], "b": values[members[1]]})
                script += " t[{}] = {{a = t[{}], b = t[{}]}}".format(number, *members)
        result = node.ask("EVAL", f"{script} return {encode}({{t[24], t[24], t[20]}})", 0)
        assert DECODERS[encode](result) == [values[24], values[24], values[20]]


@pytest.mark.parametrize("encode", DECODERS)
def test_exponentially_shared_tables_are_an_error(encode: str) -> None:
    script = f"local t = {{}} for _ = 1, 60 do t = {{t, {{t}}}} end return {encode}(t)"
    assert "not enough memory" in Node(lua_memory_max=str(8 << 20)).error("EVAL", script, 0)
