"""The simulator's random numbers are reproducible, uniform and in range."""

from collections import Counter
from itertools import pairwise

from tests.simulator.prng import WORD_BITS, Prng


def test_seed_gives_a_fixed_sequence() -> None:
    rng = Prng(7)
    assert [rng.draw() for _ in range(4)] == [408375501, 639127982, 103795642, 951654111]


def test_consecutive_words_are_independent() -> None:
    """Apply a chi-squared test to pairs of the five highest and of the five lowest bits."""
    rng = Prng(1)
    words = [rng.draw() for _ in range(200_000)]
    for shift in (0, WORD_BITS - 5):
        pairs = Counter((first >> shift & 31, second >> shift & 31) for first, second in pairwise(words))
        expected = len(words) / 1024
        assert sum((count - expected) ** 2 / expected for count in pairs.values()) < 1023 + 5 * 2046**0.5
        assert len(pairs) == 1024


class Constant(Prng):
    """A generator that always draws the same word."""

    def __init__(self, word: int) -> None:
        super().__init__(0)
        self._word = word

    def draw(self) -> int:
        return self._word


def test_derived_values_stay_in_range_for_extreme_words() -> None:
    lowest, highest = Constant(0), Constant((1 << WORD_BITS) - 1)
    assert (lowest.random(), lowest.randrange(16384)) == (0.0, 0)
    assert (highest.random(), highest.randrange(16384)) == (1.0 - 2**-WORD_BITS, 16383)


def test_getrandbits_combines_several_words() -> None:
    value = Prng(3).getrandbits(160)
    rng = Prng(3)
    assert value == sum(rng.draw() << shift for shift in range(150, -1, -30)) & (1 << 160) - 1
