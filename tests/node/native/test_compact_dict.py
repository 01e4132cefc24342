"""CompactDict behaves like a dict for every kind of value, and releases its references."""

import sys
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.node.native.binding import native

from .compact import build_compact_dict

pytestmark = pytest.mark.c_extension

KEYS = st.integers(0, 60).map(lambda number: b"%d" % number * (1 + number % 7 * 50))
"""Some keys are too long for the size field of the block header."""

VALUES = (
    st.binary(max_size=300)
    | st.floats(allow_nan=False)
    | st.sampled_from([None, True, -1, 1 << 62, 1 << 63, -0.0, 2.5, "packed \xff", "\u20ac", (1, 2), b"x" * 1000])
    | st.integers(65_000, 66_000).map(lambda size: "\xe9" * size)
)
STEPS = st.lists(st.tuples(st.sampled_from(["set", "set", "set", "del", "pop", "popitem", "clear"]), KEYS, VALUES))


def dict_of(compact: Any) -> dict[bytes, Any]:
    return dict(compact.items())


@settings(max_examples=150)
@given(STEPS)
def test_operations_match_a_dict(steps: list[tuple[str, bytes, Any]]) -> None:
    assert native is not None
    compact: Any = native.CompactDict()
    model: dict[bytes, Any] = {}
    for step, key, value in steps:
        if step == "set":
            compact[key] = model[key] = value
            assert type(compact[key]) is type(value)
        elif step == "pop":
            assert compact.pop(key, "none") == model.pop(key, "none")
        elif step == "popitem" and model:
            taken = compact.popitem()
            assert model.pop(taken[0]) == taken[1]
        elif step == "clear" and len(model) > 20:
            compact.clear()
            model.clear()
        elif step == "del" and key in model:
            del compact[key], model[key]
        assert compact.get(key) == model.get(key)
        assert (key in compact) == (key in model)
        assert len(compact) == len(model)
    assert dict_of(compact) == model
    assert [*compact] == [*compact.keys()]
    assert [compact[key] for key in compact] == [*compact.values()]


def test_missing_keys_and_invalid_arguments_raise() -> None:
    assert native is not None
    compact: Any = native.CompactDict()
    for operation in (lambda: compact[b"none"], lambda: compact.__delitem__(b"none"), compact.popitem):
        with pytest.raises(KeyError):
            operation()
    for operation in (
        lambda: compact.__setitem__("text", 1),
        lambda: compact[7],
        compact.get,
        lambda: type(compact)([1]),
    ):
        with pytest.raises(TypeError):
            operation()
    assert "text" not in compact


def test_keys_of_scores_are_shared_and_released() -> None:
    assert native is not None
    member = b"member:%d" % 1
    before = sys.getrefcount(member)
    compact: Any = build_compact_dict([(member, 1.0)])
    compact[member] = 2.0
    assert next(iter(compact)) is member
    compact[member] = None
    assert sys.getrefcount(member) == before
    compact[member] = 3.0
    del compact
    assert sys.getrefcount(member) == before


def test_object_values_keep_identity_and_are_released() -> None:
    assert native is not None
    value = [1]
    before = sys.getrefcount(value)
    compact: Any = build_compact_dict((b"%d" % number, value) for number in range(20))
    assert compact[b"7"] is value
    assert sys.getrefcount(value) == before + 20
    compact[b"0"] = compact[b"1"]  # Overwrite with the same object.
    compact[b"2"] = None
    del compact[b"3"]
    compact.pop(b"4")
    assert sys.getrefcount(value) == before + 17
    compact.clear()
    assert sys.getrefcount(value) == before
