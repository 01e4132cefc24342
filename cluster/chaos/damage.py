"""What a failing disk does to a file. Each function takes its contents, which must not be empty."""

from collections.abc import Callable
from random import Random
from typing import Final

RUN_MAX_BYTES: Final = 512


def _flip_bit(data: bytes, rng: Random) -> bytes:
    index = rng.randrange(len(data))
    return data[:index] + bytes([data[index] ^ 1 << rng.randrange(8)]) + data[index + 1 :]


def _overwrite(data: bytes, rng: Random, generate: Callable[[int], bytes]) -> bytes:
    start = rng.randrange(len(data))
    size = rng.randint(1, min(rng.choice([8, RUN_MAX_BYTES]), len(data) - start))
    return data[:start] + generate(size) + data[start + size :]


DAMAGES: Final[dict[str, Callable[[bytes, Random], bytes]]] = {
    "flipped bit": _flip_bit,
    "garbage": lambda data, rng: _overwrite(data, rng, rng.randbytes),
    "zeros": lambda data, rng: _overwrite(data, rng, bytes),
    "truncation": lambda data, rng: data[: rng.randrange(len(data))],
}
