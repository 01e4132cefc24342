"""Sample doubles for the tests of number formatting."""

from math import inf, ldexp, nextafter
from random import Random


def generate_doubles(count: int) -> list[float]:
    """Return every power of two and of ten, the double below each, and `count` random doubles of several kinds."""
    rng = Random(count)
    powers = [ldexp(1, n) for n in range(-1074, 1024)] + [float(f"1e{n}") for n in range(-323, 309)] + [inf]
    values = [-0.0, -inf, *powers, *(nextafter(power, 0) for power in powers)]
    for _ in range(count):
        values += [
            ldexp(rng.uniform(-1, 1), rng.randrange(-1074, 1024)),
            rng.uniform(-180, 180),
            round(rng.uniform(0, 100), 6),
            rng.getrandbits(rng.randrange(1, 76)) / 10 ** rng.randrange(9),
        ]
    return values
