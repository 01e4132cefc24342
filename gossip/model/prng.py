"""A random number generator of our own, so that a seed gives the same numbers in every Python version.

Marsaglia's multiply-with-carry: four operations on integers that fit into a machine word, and a state of one, which
matters where every datagram of a simulation takes two numbers and all else has to stay in the cache. Not for secrets.
"""

from __future__ import annotations

from collections.abc import MutableSequence
from hashlib import shake_128
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from .interfaces import Rng

T = TypeVar("T")

WORD_BITS: Final = 30
_MASK: Final = (1 << WORD_BITS) - 1
_FACTOR: Final = 663608250
"""Such that `_FACTOR << 30` less 1 is a safe prime: then all states but two are on two circles of half their number.
Its bits have no pattern, and no product is longer than 60.
"""
_WORD: Final = 1.0 / (1 << WORD_BITS)


def mixed(state: int, value: int) -> int:
    """mixed(state, value) -> int of 60 bits: one step from both together, for numbers from 0 to 2**60."""
    state ^= value
    return _FACTOR * (state & _MASK) + (state >> WORD_BITS)


class Prng:
    """Prng(seed): the part of random.Random's interface that the core and the simulator use, and `draw`."""

    __slots__ = ("_state",)

    def __init__(self, seed: int) -> None:
        drawn = int.from_bytes(shake_128(b"%d" % seed).digest(16), "little")
        self._state = 1 + drawn % ((_FACTOR << WORD_BITS) - 2)

    def draw(self) -> int:
        """draw() -> int of WORD_BITS bits."""
        self._state = state = mixed(self._state, 0)
        return state & _MASK ^ state >> WORD_BITS

    def random(self) -> float:
        """random() -> float in [0, 1), one of 2**WORD_BITS."""
        return self.draw() * _WORD

    def getrandbits(self, k: int) -> int:
        """getrandbits(k) -> int in [0, 2**k)."""
        value = 0
        for _ in range(0, k, WORD_BITS):
            value = value << WORD_BITS | self.draw()
        return value & ((1 << k) - 1)

    def randrange(self, stop: int) -> int:
        """randrange(stop) -> int in [0, stop), for a `stop` far below 2**WORD_BITS."""
        return self.draw() * stop >> WORD_BITS

    def uniform(self, low: float, high: float) -> float:
        return low + (high - low) * self.random()

    def shuffle(self, items: MutableSequence[Any]) -> None:
        for last in range(len(items) - 1, 0, -1):
            other = self.randrange(last + 1)
            items[last], items[other] = items[other], items[last]


def sample(rng: Rng, items: list[T], count: int) -> list[T]:
    """sample(rng, items, count) -> at most `count` of `items`, at random; the list itself if there are no more."""
    if len(items) <= count:
        return items
    pool = list(items)
    return [pool.pop(rng.randrange(len(pool))) for _ in range(count)]
