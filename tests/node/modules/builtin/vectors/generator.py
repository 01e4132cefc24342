"""Random vector set commands and filter expressions."""

import json
import struct
from random import Random

KEYS = {"q8": "", "f32": "NOQUANT", "bin": "BIN M 8", "reduced": "NOQUANT", "string": ""}
"""The keys, with their options for VADD."""

TEMPLATES = """
VADD k r v e o | VADD k r v e o CAS EF n | VADD k r v e o SETATTR a | VREM k e | VSETATTR k e a | VGETATTR k e
VCARD k | VDIM k | VINFO k | VISMEMBER k e | VEMB k e | VEMB k e RAW | VRANGE k b b | VRANGE k b b n | VLINKS k e
VRANDMEMBER k n | VSIM k v WITHSCORES | VSIM k ELE e COUNT n NOTHREAD | VSIM k v WITHATTRIBS EF n
VSIM k v WITHSCORES WITHATTRIBS TRUTH | VSIM k v FILTER f | VSIM k v EPSILON n FILTER-EF n
"""
_VALUES = (0, 1, 2, -3, 2.5, "", "a", "ab", "2", "2.0", True, False, None, [], [1, "a"], ["2", None], {"x": 1})
_OPERANDS = """.x .x .x .y .y .z 0 1 2 -3 2.5 1e1 "a" 'ab' "2" "" [1,2] ["a",'2',0] []"""
_OPERATORS = "+ - * / % ** < <= > >= == == != in in and or && ||"


def generate_attributes(rng: Random) -> str:
    return json.dumps({name: rng.choice(_VALUES) for name in "xyz" if rng.random() < 0.9})


def generate_filter(rng: Random, depth: int = 2) -> str:
    words = []
    for _ in range(rng.randint(1, 3)):
        is_nested = depth and rng.random() < 0.2
        operand = f"({generate_filter(rng, depth - 1)})" if is_nested else rng.choice(_OPERANDS.split())
        words += [rng.choice(["", "", "", "", "!", "not "]) + operand, rng.choice(_OPERATORS.split())]
    return " ".join(words[:-1])


def generate_command(rng: Random) -> list[bytes]:
    """Return a command. About one in five is invalid."""
    key = rng.choice([*KEYS])
    like = key if rng.random() < 0.9 else rng.choice([*KEYS])
    numbers = [rng.randint(-999, 999) / 64 for _ in range(6 if rng.random() < 0.95 else 3)]
    pools = {
        "k": [key],
        "r": ["REDUCE", 3] if like == "reduced" else [],
        "o": KEYS[like].split(),
        "v": rng.choice([["VALUES", len(numbers), *numbers], ["fp32", struct.pack(f"<{len(numbers)}f", *numbers)]]),
        "e": [rng.choice(["a", "b", "c", "RAW", b"\xff", ""])],
        "a": [generate_attributes(rng) if rng.random() < 0.9 else "not JSON"],
        "f": [generate_filter(rng)],
        "n": [rng.choice([1, 2, 3, 50, 50, 0, -2, "x"])],
    }
    words = []
    for word in rng.choice(TEMPLATES.strip().replace("\n", "|").split("|")).split():
        words += [rng.choice(["-", "+", "[a", "(a", "[c", "(c", "c"])] if word == "b" else pools.get(word, [word])
    if rng.random() < 0.05:
        words = rng.choice([words[:-1], [*words, "x"]])
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]
