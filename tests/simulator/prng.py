"""A small random number generator that gives the same sequence for a seed in every Python version.

It is Marsaglia's multiply-with-carry, whose state fits into one machine word. That matters because the simulator draws
two numbers per datagram. It is not suitable for secrets.
"""

from collections.abc import MutableSequence
from hashlib import shake_128
from typing import Any, Final

WORD_BITS: Final = 30
_MASK: Final = (1 << WORD_BITS) - 1
_FACTOR: Final = 663608250
"""Chosen so that `(_FACTOR << 30) - 1` is a safe prime, which gives two cycles of maximal length."""
_UNIT_SCALE: Final = 1.0 / (1 << WORD_BITS)


def mixed(state: int, value: int) -> int:
    """Mix `value` into `state` and advance by one step. All numbers have at most 60 bits."""
    state ^= value
    return _FACTOR * (state & _MASK) + (state >> WORD_BITS)


class Prng:
    """The subset of `random.Random` that the core and the simulator use."""

    __slots__ = ("_state",)

    def __init__(self, seed: int) -> None:
        drawn = int.from_bytes(shake_128(b"%d" % seed).digest(16), "little")
        self._state = 1 + drawn % ((_FACTOR << WORD_BITS) - 2)

    def draw(self) -> int:
        """Return WORD_BITS random bits."""
        self._state = state = mixed(self._state, 0)
        return state & _MASK ^ state >> WORD_BITS

    def random(self) -> float:
        """Return a float in [0, 1) with WORD_BITS of precision."""
        return self.draw() * _UNIT_SCALE

    def getrandbits(self, k: int) -> int:
        """Return an integer in [0, 2**k)."""
        value = 0
        for _ in range(0, k, WORD_BITS):
            value = value << WORD_BITS | self.draw()
        return value & ((1 << k) - 1)

    def randrange(self, stop: int) -> int:
        """Return an integer in [0, stop). `stop` must be far below 2**WORD_BITS."""
        return self.draw() * stop >> WORD_BITS

    def uniform(self, low: float, high: float) -> float:
        return low + (high - low) * self.random()

    def shuffle(self, items: MutableSequence[Any]) -> None:
        for last in range(len(items) - 1, 0, -1):
            other = self.randrange(last + 1)
            items[last], items[other] = items[other], items[last]
