r"""Regular expressions for ARGREP, in the dialect and with the error messages of Redis's library, TRE.

That is POSIX's extended syntax over bytes, plus `\d \s \w \b \< \> \xHH \Q..\E`, `(?i)` and `(?:..)`. Python's `re`
backtracks, which can take exponential time. Here a pattern is compiled to an NFA, from which a DFA is built as the
input needs it, so a search reads each byte once. Building both automata draws on a `Budget`.
"""

from __future__ import annotations

import re
import string
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from ..errors import CommandError

PATTERN_MAX_BYTES: Final = 2048
REPEAT_MAX: Final = 255

STEPS_MAX: Final = 3_000_000
"""The work that one command may spend on building automata, in NFA instructions. It takes about a second."""

_STEPS_PER_TRANSITION: Final = 20

_Assertion = Callable[[int, int], bool]
"""Tests a position, given the kinds of the bytes before and after it."""

_Program = list[frozenset[int] | tuple[int, ...] | _Assertion]
"""An NFA. A set consumes one of its bytes, and a tuple continues at each of its relative offsets."""

_EDGE, _WORD, _OTHER = range(3)
_END: Final = 256
"""Follows the last byte of the input."""
_MATCHED: Final = -1

_ANY: Final = frozenset(range(256))
_CLASSES: Final = {
    name: frozenset(members.encode())
    for name, members in {
        b"alnum": string.ascii_letters + string.digits,
        b"alpha": string.ascii_letters,
        b"blank": " \t",
        b"cntrl": "".join(map(chr, (*range(32), 127))),
        b"digit": string.digits,
        b"graph": string.ascii_letters + string.digits + string.punctuation,
        b"lower": string.ascii_lowercase,
        b"print": string.ascii_letters + string.digits + string.punctuation + " ",
        b"punct": string.punctuation,
        b"space": string.whitespace,
        b"upper": string.ascii_uppercase,
        b"xdigit": string.hexdigits,
    }.items()
}
_WORD_BYTES: Final = _CLASSES[b"alnum"] | {ord("_")}
_ESCAPED_CLASSES: Final = {b"d": _CLASSES[b"digit"], b"s": _CLASSES[b"space"], b"w": _WORD_BYTES}
_ESCAPED_BYTES: Final = {b"a": b"\a", b"e": b"\x1b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t"}
_ASSERTIONS: Final[dict[bytes, _Assertion]] = {
    b"^": lambda before, after: before == _EDGE,
    b"$": lambda before, after: after == _EDGE,
    rb"\<": lambda before, after: before != _WORD == after,
    rb"\>": lambda before, after: before == _WORD != after,
    rb"\b": lambda before, after: before != after or before == _EDGE,
    rb"\B": lambda before, after: before == after != _EDGE,
}
_REPEATS: Final = {b"*": (0, None), b"+": (1, None), b"?": (0, 1)}


class Budget:
    """The steps that remain for all patterns of one command. It bounds their time and their memory."""

    def __init__(self) -> None:
        self._steps = STEPS_MAX

    def spend(self, steps: int) -> None:
        self._steps -= steps
        if self._steps < 0:
            raise CommandError("regular expression is too complex")


class Regex:
    """A compiled pattern. Compiling and searching raise CommandError if it is invalid or exhausts the budget."""

    def __init__(self, pattern: bytes, budget: Budget, *, nocase: bool = False) -> None:
        if not pattern:
            raise CommandError("regular expression is empty")
        self._budget = budget
        self._program = _Compiler(pattern, budget, nocase).compile()
        self._states: list[tuple[frozenset[int], int]] = [(frozenset(), _EDGE)]
        """Each DFA state: the NFA's positions, and the kind of the previous byte."""
        self._numbers = {self._states[0]: 0}
        self._transitions: list[dict[int, int]] = [{}]
        self._from_start: dict[tuple[int, int], frozenset[int]] = {}

    def search(self, text: bytes) -> bool:
        """Return whether the pattern matches anywhere in `text`."""
        transitions = self._transitions
        state = 0
        for byte in text:
            try:
                state = transitions[state][byte]
            except KeyError:
                state = self._add_transition(state, byte)
            if state == _MATCHED:
                return True
        return (transitions[state].get(_END) or self._add_transition(state, _END)) == _MATCHED

    def _add_transition(self, state: int, byte: int) -> int:
        positions, before = self._states[state]
        if (before, byte) not in self._from_start:
            self._from_start[before, byte] = self._advance((0,), before, byte)
        positions = self._advance(positions, before, byte) | self._from_start[before, byte]
        self._budget.spend(_STEPS_PER_TRANSITION + len(positions))
        following = (positions, _kind(byte))
        number = _MATCHED if _MATCHED in positions else self._numbers.setdefault(following, len(self._states))
        if number == len(self._states):
            self._states.append(following)
            self._transitions.append({})
        self._transitions[state][byte] = number
        return number

    def _advance(self, positions: Iterable[int], before: int, byte: int) -> frozenset[int]:
        """Return the NFA's positions after `byte`. They include `_MATCHED` if a match ends before it."""
        after = _kind(byte)
        pending, seen, reached = [*positions], set(), []
        while pending:
            position = pending.pop()
            if position in seen:
                continue
            seen.add(position)
            self._budget.spend(1)
            if position == len(self._program):
                return frozenset((_MATCHED,))
            instruction = self._program[position]
            if isinstance(instruction, frozenset):
                if byte in instruction:
                    reached.append(position + 1)
            elif isinstance(instruction, tuple):
                pending += [position + offset for offset in instruction]
            elif instruction(before, after):
                pending.append(position + 1)
        return frozenset(reached)


def _kind(byte: int) -> int:
    return _EDGE if byte == _END else _WORD if byte in _WORD_BYTES else _OTHER


def _invalid(reason: str) -> CommandError:
    return CommandError(f"invalid regular expression: {reason}")


@dataclass
class _Group:
    """A group that is being compiled."""

    nocase: bool
    is_implicit: bool = False
    """Whether it is the rest of the enclosing group, after flags such as `(?i)`."""
    branches: list[_Program] = field(default_factory=lambda: [[]])


class _Compiler:
    """Translates a pattern in one pass. Groups are on a stack, since they can nest deeper than Python's calls."""

    def __init__(self, pattern: bytes, budget: Budget, nocase: bool) -> None:
        self._pattern = pattern
        self._position = 0
        self._budget = budget
        self._groups = [_Group(nocase, is_implicit=True)]
        self._captures = 0
        self._references: list[int] = []

    def compile(self) -> _Program:
        while self._position < len(self._pattern):
            if self._take(rb"\|"):
                self._groups[-1].branches.append([])
            elif self._take(rb"\(\?#[^)]*\)"):
                self._append([])
            elif self._take(rb"\("):
                self._open_group()
            elif not all(group.is_implicit for group in reversed(self._groups)) and self._take(rb"\)"):
                self._close_implicit_groups()
                self._append(self._close_group())
            elif quoted := self._take(rb"\\Q(.*?)(?:\\E|\Z)"):
                self._groups[-1].branches[-1] += [self._one_of((byte,)) for byte in quoted[1]]
            else:
                self._append(self._atom())
        self._close_implicit_groups()
        if len(self._groups) > 1:
            raise _invalid("Missing ')'")
        if self._references and max(self._references) > self._captures:
            raise _invalid("Invalid back reference")
        if self._references:
            raise CommandError("regular expression backreferences are not supported")
        return self._close_group()

    def _take(self, token: bytes) -> re.Match[bytes] | None:
        """Consume the token if it comes next."""
        found = re.compile(token, re.DOTALL).match(self._pattern, self._position)
        if found:
            self._position = found.end()
        return found

    def _open_group(self) -> None:
        group = _Group(self._groups[-1].nocase)
        if not self._take(rb"\?"):
            self._captures += 1
        elif flags := self._take(rb"([irU]*)(-[-irU]*)?([:)])"):
            group.nocase = (group.nocase or b"i" in flags[1]) and b"i" not in (flags[2] or b"")
            group.is_implicit = flags[3] == b")"
        else:
            raise _invalid("Invalid regexp")
        self._groups.append(group)

    def _close_implicit_groups(self) -> None:
        while len(self._groups) > 1 and self._groups[-1].is_implicit:
            program = self._close_group()
            self._groups[-1].branches[-1] += program

    def _close_group(self) -> _Program:
        *branches, last = self._groups.pop().branches
        size = sum(len(branch) + 2 for branch in branches) + len(last)
        self._budget.spend(size)
        program: _Program = []
        for branch in branches:
            program += [(1, len(branch) + 2), *branch]
            program.append((size - len(program),))
        return program + last

    def _append(self, atom: _Program) -> None:
        """Apply the repetitions that follow an atom, and add it to the current branch."""
        while found := self._take(rb"[*+?{]"):
            low, high = _REPEATS.get(found[0]) or self._bounds()
            # A `?` makes the repetition lazy, which does not change whether there is a match.
            if not self._take(rb"\?") and self._take(rb"[*+]"):
                raise _invalid("Invalid use of repetition operators")
            size = len(atom)
            self._budget.spend((size + 2) * (low + 1 if high is None else high))
            optional: _Program = [(1, size + 1), *atom]
            atom = atom * low + ([(1, size + 2), *atom, (-size - 1,)] if high is None else optional * (high - low))
        self._groups[-1].branches[-1] += atom

    def _bounds(self) -> tuple[int, int | None]:
        found = self._take(rb"(\d*)(,?)(\d*)")
        assert found is not None
        low = int(found[1] or 0)
        high = int(found[3]) if found[3] else None if found[2] else low
        if high is not None and low > high:
            raise _invalid("Invalid contents of {}")
        if max(low, high or 0) > REPEAT_MAX:
            raise _invalid(f"Maximum repetition in {{}} larger than {REPEAT_MAX}")
        if self._position == len(self._pattern):
            raise _invalid("Missing '}'")
        if not found[0] or not self._take(rb"\}"):
            raise _invalid("Invalid contents of {}")
        return low, high

    def _atom(self) -> _Program:
        found = self._take(rb"\\[<>bB]|[^*+?{]")
        if found is None:
            return []
        if found[0] in _ASSERTIONS:
            return [_ASSERTIONS[found[0]]]
        if found[0] == b"[":
            return [self._bracket()]
        if found[0] == b"\\":
            return [self._escape()]
        return [_ANY if found[0] == b"." else self._one_of(found[0])]

    def _one_of(self, members: Iterable[int]) -> frozenset[int]:
        listed = bytes(members)
        self._budget.spend(_STEPS_PER_TRANSITION + len(listed))
        return frozenset(listed + listed.swapcase() if self._groups[-1].nocase else listed)

    def _escape(self) -> frozenset[int]:
        if found := self._take(rb"x\{([0-9a-fA-F]*)\}") or self._take(rb"x(?!\{)([0-9a-fA-F]{0,2})"):
            code = int(found[1] or b"0", 16)
            return self._one_of({code} & _ANY)
        if self._take(rb"x"):
            raise _invalid("Missing '}'")
        found = self._take(rb".")
        if found is None:
            raise _invalid("Trailing backslash")
        letter = found[0]
        if letter.isdigit():
            self._references.append(int(letter))
        if members := _ESCAPED_CLASSES.get(letter.lower()):
            return members if letter.islower() else self._one_of(_ANY - members)
        return frozenset(_ESCAPED_BYTES.get(letter, letter))

    def _bracket(self) -> frozenset[int]:
        is_negated = self._take(rb"\^")
        start = self._position
        members: set[int] = set()
        while self._position == start or not self._take(rb"\]"):
            if found := self._take(rb"(.)-([^]])"):
                if found[1] > found[2]:
                    raise _invalid("Invalid character range")
                members.update(range(ord(found[1]), ord(found[2]) + 1))
            elif self._take(rb"\[[.=]"):
                raise _invalid("Unknown collating element")
            elif found := self._take(rb"\[:([^:]*)(:.?)?"):
                if found[1] not in _CLASSES or not found[2]:
                    raise _invalid("Unknown character class name")
                members |= _CLASSES[found[1]]
            elif self._position > start and self._take(rb"-[^]]"):
                raise _invalid("Invalid character range")
            elif found := self._take(rb"."):
                members.update(found[0])
            else:
                raise _invalid("Missing ']'")
        return self._one_of(_ANY - self._one_of(members) if is_negated else members)
