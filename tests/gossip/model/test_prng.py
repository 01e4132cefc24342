"""The simulator's random numbers: the same in every Python, and where they are said to be."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

from pyredis_cluster.gossip.model.prng import WORD_BITS, Prng


def test_a_seed_gives_these_words_in_every_python_and_compiled() -> None:
    rng = Prng(7)
    assert [rng.draw() for _ in range(4)] == [408375501, 639127982, 103795642, 951654111]


def test_no_word_tells_of_the_next() -> None:
    """Pairs of the five upper and of the five lower bits are all equally frequent, by Pearson's chi-squared."""
    rng = Prng(1)
    words = [rng.draw() for _ in range(200_000)]
    for shift in (0, WORD_BITS - 5):
        pairs = Counter((first >> shift & 31, second >> shift & 31) for first, second in pairwise(words))
        expected = len(words) / 1024
        assert sum((count - expected) ** 2 / expected for count in pairs.values()) < 1023 + 5 * 2046**0.5
        assert len(pairs) == 1024


class Constant(Prng):
    """Constant(word): the same each time."""

    def __init__(self, word: int) -> None:
        super().__init__(0)
        self._word = word

    def draw(self) -> int:
        return self._word


def test_what_is_made_of_a_word_stays_in_its_range_at_both_ends() -> None:
    lowest, highest = Constant(0), Constant((1 << WORD_BITS) - 1)
    assert (lowest.random(), lowest.randrange(16384)) == (0.0, 0)
    assert (highest.random(), highest.randrange(16384)) == (1.0 - 2**-WORD_BITS, 16383)


def test_bits_come_from_as_many_words_as_it_takes() -> None:
    value = Prng(3).getrandbits(160)
    rng = Prng(3)
    assert value == sum(rng.draw() << shift for shift in range(150, -1, -30)) & (1 << 160) - 1
