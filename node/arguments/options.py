"""Declarative parsing of command options: a class declares the options, and an instance holds the parsed values.

    class _SortOptions(Options):
        by: bytes | None = option("BY", bytes, None)
        limit: tuple[int, int] = option("LIMIT", _parse_limit, (0, -1), takes=2)
        descending: bool = choice({"ASC": False, "DESC": True}, default=False)
        patterns: Sequence[bytes] = repeated("GET", bytes)

    options = _SortOptions.parse(args, 2)

As in Redis, arguments are read from left to right and the first invalid one determines the error. `_SortOptions()`
holds the defaults, so a call without options can skip parsing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from inspect import isfunction
from typing import Any, ClassVar, Self, TypeVar, cast

from ..errors import CommandError, SyntaxError_

T = TypeVar("T")
D = TypeVar("D")

Takes = int | Callable[[list[bytes], int], int]
"""The number of arguments after a keyword, or a function of (args, position of the first) that computes it."""


def everything(args: list[bytes], first: int) -> int:
    """Consume all remaining arguments. Use as `takes`, as for XREADGROUP's STREAMS."""
    return len(args) - first


def as_given(*arguments: bytes) -> Sequence[bytes]:
    """Return the arguments unparsed. Use as `parse`."""
    return arguments


@dataclass(frozen=True, slots=True)
class _Declaration:
    """An option as declared. `Options.__init_subclass__` replaces it with its default."""

    words: Mapping[str, Any]
    """Maps each keyword to the value that it sets if it takes no arguments."""
    default: Any
    parse: Callable[..., Any] = bytes
    takes: Takes = 0
    repeats: bool = False
    group: str = ""
    once: bool = False


_Keyword = tuple[str, Any, Callable[..., Any], Takes, bool, int, int]
"""(attribute, value, parse, takes, repeats, the option's bit, the bits of conflicting options).

It is a tuple for speed: one is unpacked for every option of every call.
"""


def flag(word: str, *, group: str = "", once: bool = False) -> bool:
    """Declare a keyword without arguments, which is True if present.

    Options in the same `group` are mutually exclusive. `once` forbids repeating the option.
    """
    return cast(bool, _Declaration({word: True}, False, group=group, once=once))


def choice(words: Mapping[str, T], default: D, *, group: str = "", once: bool = False) -> T | D:
    """Declare alternative keywords and their values. The last one given wins."""
    return cast("T | D", _Declaration(words, default, group=group, once=once))


def option(
    word: str, parse: Callable[..., T], default: D, *, takes: Takes = 1, group: str = "", once: bool = False
) -> T | D:
    """Declare a keyword that is followed by `takes` arguments.

    They are passed to `parse`, which may raise CommandError. Use `bytes` to keep a single argument unchanged.
    """
    return cast("T | D", _Declaration({word: None}, default, parse, takes, group=group, once=once))


def repeated(word: str, parse: Callable[..., T], *, takes: Takes = 1) -> Sequence[T]:
    """Declare an option that collects one value each time it is given."""
    return cast("Sequence[T]", _Declaration({word: None}, (), parse, takes, repeats=True))


class Options:
    """The base class for a command's options. Options that are not given keep their defaults."""

    _declared: ClassVar[dict[str, _Declaration]] = {}
    _words: ClassVar[dict[bytes, _Keyword]] = {}
    """Each keyword in upper and lower case."""
    _single_flag: ClassVar[dict[bytes, Any]] = {}
    """Precomputed, shared results for calls with exactly one flag."""

    def __init_subclass__(cls) -> None:
        own = {name: each for name, each in vars(cls).items() if isinstance(each, _Declaration)}
        inherited = [base._declared for base in reversed(cls.__mro__[1:]) if issubclass(base, Options)]
        cls._declared = {name: each for declared in (*inherited, own) for name, each in declared.items()}
        for name, each in own.items():
            # Without staticmethod, a function default would be bound as a method.
            setattr(cls, name, staticmethod(each.default) if isfunction(each.default) else each.default)
        bits = {name: 1 << index for index, name in enumerate(cls._declared)}
        cls._words = {}
        cls._single_flag = {}
        for name, each in cls._declared.items():
            exclusive = {
                other for other, declaration in cls._declared.items() if each.group and declaration.group == each.group
            }
            exclusive = exclusive | {name} if each.once else exclusive - {name}
            conflicts = sum(bits[other] for other in exclusive)
            for word, value in each.words.items():
                keyword = (name, value, each.parse, each.takes, each.repeats, bits[name], conflicts)
                for spelling in (word.upper().encode(), word.lower().encode()):
                    cls._words[spelling] = keyword
                    if not each.takes:
                        cls._single_flag[spelling], _ = cls.leading([spelling], 0)

    @classmethod
    def parse(cls, args: list[bytes], first: int) -> Self:
        """Parse all of `args[first:]`. Raise the result of `rejection` at the first argument that is not an option."""
        if len(args) == first + 1 and (single := cls._single_flag.get(args[first])) is not None:
            return cast(Self, single)
        found, stopped = cls.leading(args, first)
        if stopped < len(args):
            raise cls.rejection(args[stopped])
        return found

    @classmethod
    def leading(cls, args: list[bytes], first: int) -> tuple[Self, int]:
        """Parse as many options as possible. Return them and the position of the first unparsed argument.

        Parsing also stops at a keyword that lacks arguments or conflicts with an earlier option.
        """
        words = cls._words
        found = cls()
        given = 0
        end = len(args)
        at = first
        while at < end:
            word = words.get(args[at]) or words.get(args[at].upper())
            if word is None:
                break
            attribute, value, parse, takes, repeats, bit, conflicts = word
            if given & conflicts:
                break
            stop = at + 1
            if takes == 1:
                if stop == end:
                    break
                value = args[stop] if parse is bytes else parse(args[stop])
                stop += 1
            elif takes:
                start = stop
                stop += takes if isinstance(takes, int) else takes(args, start)
                if stop > end:
                    break
                value = parse(*args[start:stop])
            setattr(found, attribute, [*getattr(found, attribute), value] if repeats else value)
            given |= bit
            at = stop
        return found, at

    @classmethod
    def locate(cls, args: Sequence[bytes], first: int, *attributes: str) -> list[int]:
        """Return the position of the argument of each occurrence of these options, such as a key.

        It agrees with `parse` on valid arguments, and skips invalid ones.
        """
        found = []
        at = first
        while at < len(args) - 1:
            word = cls._words.get(args[at].upper())
            at += 1
            if word is not None:
                attribute, _, _, takes, *_ = word
                if attribute in attributes:
                    found.append(at)
                at += takes if isinstance(takes, int) else takes([*args], at)
        return found

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return the error for an unexpected argument. Subclasses may override it."""
        return SyntaxError_()
