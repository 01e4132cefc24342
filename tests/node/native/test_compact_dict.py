"""A CompactDict does what a dict does, whatever it holds, and keeps no reference to what is gone."""

from __future__ import annotations

import sys
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.node.native.binding import native

pytestmark = pytest.mark.requires("c-extension")

KEYS = st.integers(0, 60).map(lambda number: b"%d" % number * (1 + number % 7 * 50))
"""Some are longer than a block's header tells."""

VALUES = (
    st.binary(max_size=300)
    | st.sampled_from([None, True, -1, 1 << 62, 1 << 63, -0.0, 2.5, "packed \xff", "\u20ac", (1, 2), b"x" * 1000])
    | st.integers(65_000, 66_000).map(lambda size: "\xe9" * size)
)
STEPS = st.lists(st.tuples(st.sampled_from(["set", "set", "set", "del", "pop", "popitem", "clear"]), KEYS, VALUES))


def dict_of(compact: Any) -> dict[bytes, Any]:
    return dict(compact.items())


@settings(max_examples=150)
@given(STEPS)
def test_it_changes_as_a_dict_does(steps: list[tuple[str, bytes, Any]]) -> None:
    assert native is not None
    made: Any = native.CompactDict()
    model: dict[bytes, Any] = {}
    for step, key, value in steps:
        if step == "set":
            made[key] = model[key] = value
            assert type(made[key]) is type(value)
        elif step == "pop":
            assert made.pop(key, "none") == model.pop(key, "none")
        elif step == "popitem" and model:
            taken = made.popitem()
            assert model.pop(taken[0]) == taken[1]
        elif step == "clear" and len(model) > 20:
            made.clear()
            model.clear()
        elif step == "del" and key in model:
            del made[key], model[key]
        assert made.get(key) == model.get(key)
        assert (key in made) == (key in model)
        assert len(made) == len(model)
    assert dict_of(made) == model
    assert [*made] == [*made.keys()]
    assert [made[key] for key in made] == [*made.values()]
    assert dict_of(type(made)(model.items())) == model


def test_it_refuses_what_a_dict_of_bytes_refuses() -> None:
    assert native is not None
    made: Any = native.CompactDict()
    for wrong in (lambda: made[b"none"], lambda: made.__delitem__(b"none"), made.popitem):
        with pytest.raises(KeyError):
            wrong()
    for wrong in (lambda: made.__setitem__("text", 1), lambda: made[7], made.get, lambda: type(made)([1])):
        with pytest.raises(TypeError):
            wrong()
    assert "text" not in made


def test_an_object_is_the_same_one_and_is_let_go() -> None:
    assert native is not None
    value = [1]
    before = sys.getrefcount(value)
    made: Any = native.CompactDict((b"%d" % number, value) for number in range(20))
    assert made[b"7"] is value
    assert sys.getrefcount(value) == before + 20
    made[b"0"] = made[b"1"]  # the same once more
    made[b"2"] = None
    del made[b"3"]
    made.pop(b"4")
    assert sys.getrefcount(value) == before + 17
    made.clear()
    assert sys.getrefcount(value) == before
