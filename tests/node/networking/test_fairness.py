"""Fair limits, in virtual time."""

from collections import Counter
from contextlib import suppress

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.networking import fairness
from pyredis_cluster.node.networking.fairness import FairLimiter, FairSet, OverloadedError, owner_of_address


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 3)), min_size=10), st.integers(1, 8))
def test_only_the_largest_owner_loses_an_item(owners: list[tuple[int, int]], capacity: int) -> None:
    items: FairSet[int] = FairSet(capacity)
    for item, owner in enumerate(owners):
        held = [*items.owners.values(), owner]
        evicted = items.add(item, owner)
        assert item in items.owners and len(items.owners) == min(item + 1, capacity)
        if evicted is not None:
            loser, by_network = owners[evicted], Counter(network for network, _ in held)
            assert by_network[loser[0]] == max(by_network.values())
            assert held.count(loser) == max(held.count(each) for each in held if each[0] == loser[0])


@pytest.mark.parametrize(
    ("attackers", "visitor", "rate_per_s", "wait_s"),
    [
        ("10.0.0.1", "10.0.0.2", 1, 0),
        ("::ffff:10.0.0.1", "::ffff:10.0.0.2", 1, 0),
        ("10.0.0.{}", "10.0.1.1", 2, 0),
        ("10.0.0.{}", "10.0.0.99", 2, 0.5),
        ("10.0.{}.1", "10.1.0.1", 4, 0.5),
        ("2001:db8::{}", "2001:db8:0:1::1", 1, 0),
        ("2001:db8:0:{}::1", "2001:db8:1::1", 2, 0),
    ],
)
async def test_flood_is_throttled_and_a_visitor_goes_first(
    attackers: str, visitor: str, rate_per_s: int, wait_s: float, autojump_clock: trio.testing.MockClock
) -> None:
    limiter, admitted = FairLimiter(4, 2, 1), Counter[float]()

    async def attack(host: str) -> None:
        with suppress(OverloadedError):
            async with limiter.admit(owner_of_address(host)):
                admitted[trio.current_time()] += 1
                await trio.sleep(1)

    async with trio.open_nursery() as nursery:
        for number in range(200):
            nursery.start_soon(attack, attackers.format(number % 10))
        await trio.sleep(5.5)
        assert len(nursery.child_tasks) <= fairness.WAITING_MAX
        async with limiter.admit(owner_of_address(visitor)):
            assert trio.current_time() == 5.5 + wait_s
        async with limiter.admit(owner_of_address(visitor)):
            assert trio.current_time() <= 7
    assert max(admitted.values()) == rate_per_s
    assert max(admitted) <= fairness.WAIT_TIMEOUT_S


async def test_cancelled_tasks_give_up_their_places(autojump_clock: trio.testing.MockClock) -> None:
    limiter = FairLimiter(1)

    async def hold(duration_s: float) -> None:
        async with limiter.admit(("user",)):
            await trio.sleep(duration_s)

    with trio.move_on_after(1):
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(hold, 2)
    await hold(0)
    assert trio.current_time() == 1
