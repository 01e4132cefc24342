"""Planning moves that even out a load."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.admin.balance import Balance, SlotUsage, plan_balance
from pyredis_cluster.errors import PlanError
from pyredis_cluster.gossip.model.slots import slot_ranges

THRESHOLD_PERCENT = 4


def lay_out(*nodes: list[int]) -> tuple[dict[str, list[int]], dict[int, SlotUsage]]:
    """Return nodes a, b, ... with consecutive slots of these sizes."""
    owned: dict[str, list[int]] = {}
    usage: dict[int, SlotUsage] = {}
    for name, sizes in zip("abcdef", nodes, strict=False):
        owned[name] = [*range(len(usage), len(usage) + len(sizes))]
        usage.update(zip(owned[name], map(SlotUsage, sizes, sizes), strict=True))
    return owned, usage


def loads_after(balance: Balance, usage: dict[int, SlotUsage]) -> list[int]:
    return [sum(usage[slot].load for slot in slots) for slots in balance.owned.values()]


@settings(max_examples=100)
@given(
    st.lists(st.lists(st.integers(0, 9) | st.integers(0, 1000), max_size=12), min_size=1, max_size=5),
    st.lists(st.sampled_from([0, 0.1, 1, 1, 3]), max_size=4),
    st.sampled_from([0, THRESHOLD_PERCENT]),
)
def test_any_plan_is_valid_and_final(nodes: list[list[int]], given_weights: list[float], threshold: float) -> None:
    owned, usage = lay_out(*nodes)
    weights = dict(zip([*owned][1:], given_weights, strict=False))
    balance = plan_balance(owned, usage, weights, threshold)
    after = {node: set(slots) for node, slots in owned.items()}
    for move in balance.moves:
        assert set(move.slots) <= after[move.source] & set(owned[move.source])
        after[move.source] -= set(move.slots)
        after[move.target] |= set(move.slots)
    assert after == balance.owned
    for node, slots in owned.items():
        assert not after[node] if weights.get(node) == 0 else not slots or after[node] & set(slots)
    if all(0 in sizes for sizes in nodes if sizes):  # Otherwise the slot that a node had to keep may move next time.
        assert (
            plan_balance({node: sorted(slots) for node, slots in after.items()}, usage, weights, threshold).moves == []
        )


@pytest.mark.parametrize("seed", range(5))
def test_skewed_slots_are_balanced_by_moving_only_the_surplus(seed: int) -> None:
    rng = Random(seed)
    nodes = [[scale * min(99, int(rng.paretovariate(1.2)) - 1) for _ in range(1000)] for scale in (9, 1, 5, 2, 0)]
    owned, usage = lay_out(*nodes)
    balance = plan_balance(owned, usage, {}, THRESHOLD_PERCENT)
    share = balance.shares["a"]
    assert loads_after(balance, usage) == pytest.approx([share] * 5, rel=0.01)
    moved = [slot for move in balance.moves for slot in move.slots]
    assert sum(usage[slot].load for slot in moved) <= sum(max(0, sum(sizes) - share) for sizes in nodes)
    assert len([*slot_ranges(moved)]) < 100


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([[0, 50, 50], [0, 40, 40]], [90, 90]),
        ([[0, 100, 100], [1] * 100], [150, 150]),
        ([[0, 900, *[1] * 100], [1] * 80, [1] * 20], [900, 100, 100]),
        ([[1] * 103, [1] * 97], [103, 97]),
    ],
    ids=["swap", "large for small", "oversized slot stays", "within the threshold"],
)
def test_loads_get_as_close_as_whole_slots_allow(nodes: list[list[int]], expected: list[int]) -> None:
    owned, usage = lay_out(*nodes)
    assert loads_after(plan_balance(owned, usage, {}, THRESHOLD_PERCENT), usage) == expected


def test_of_equally_hot_slots_the_small_ones_move() -> None:
    usage = {slot: SlotUsage(10, 1 if slot % 2 else 1000) for slot in range(10)}
    (move,) = plan_balance({"a": range(10), "b": []}, usage, {}, THRESHOLD_PERCENT).moves
    assert move.slots == (1, 3, 5, 7, 9)


@pytest.mark.parametrize("weight", [0, -1, float("inf"), float("nan")])
def test_invalid_weight_is_rejected(weight: float) -> None:
    with pytest.raises(PlanError, match="weights must"):
        plan_balance(*lay_out([1]), {"a": weight}, THRESHOLD_PERCENT)
