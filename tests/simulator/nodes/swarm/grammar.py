"""The notation of templates, which resembles the syntax lines of commands.

    [A B]   perhaps A B         <A|B C>   either A or B C     A...    one to three times A
    m{0..9} one of m0 to m9     'a|b'     exactly a|b         ;       the end of a command

Any other word in lower case is a variable.
"""

import re
from collections.abc import Callable, Iterator
from functools import cache
from random import Random
from typing import NamedTuple

Command = list[bytes]

_TOKEN = re.compile(r"'[^']*'|\.\.\.|[][<>|;]|(?:(?!\.\.\.)[^][<>|;\s])+")
_RANGE = re.compile(r"(.*)\{(-?\d+)\.\.(-?\d+)\}(.*)")
_VARIABLE = re.compile(r"[a-z][a-z-]*")


class Choice(NamedTuple):
    alternatives: list[Pattern]


Pattern = list["bytes | str | Choice"]
"""A sequence of words, variables and choices."""


@cache
def parse(template: str) -> Pattern:
    return [_parse_choice(iter(_TOKEN.findall(template)))]


def _parse_choice(tokens: Iterator[str]) -> Choice:
    """Read alternatives until a closing bracket."""
    alternatives: list[Pattern] = [[]]
    for token in tokens:
        pattern = alternatives[-1]
        if token in "]>":
            break
        if token == "|":
            alternatives.append([])
        elif token == "<":
            pattern.append(_parse_choice(tokens))
        elif token == "[":
            pattern.append(Choice([[], [_parse_choice(tokens)]]))
        elif token == "...":
            pattern[-1] = Choice([[pattern[-1]] * count for count in (1, 2, 3)])
        else:
            pattern.append(_parse_word(token))
    return Choice(alternatives)


def _parse_word(word: str) -> bytes | str | Choice:
    if found := _RANGE.fullmatch(word):
        prefix, first, last, suffix = found.groups()
        return Choice([[f"{prefix}{number}{suffix}".encode()] for number in range(int(first), int(last) + 1)])
    return word if _VARIABLE.fullmatch(word) else word.strip("'").encode()


def expand(template: str, look_up: Callable[[str], Pattern], rng: Random) -> list[Command]:
    """Return random commands that fit a template. `look_up` returns what a variable stands for."""
    commands: list[Command] = [[]]
    remaining = parse(template)[:]
    while remaining:
        item = remaining.pop()
        if item == b";":
            commands.append([])
        elif isinstance(item, bytes):
            commands[-1].append(item)
        elif isinstance(item, str):
            remaining += look_up(item)[::-1]
        else:
            remaining += item.alternatives[int(rng.random() * len(item.alternatives))][::-1]
    return [command for command in commands if command]
