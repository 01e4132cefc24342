"""The one parser of commands' options: a class names a command's options, an instance holds what was given.

    class _SortOptions(Options):
        by: bytes | None = option("BY", bytes, None)
        limit: tuple[int, int] = option("LIMIT", _limit, (0, -1), takes=2)
        descending: bool = choice({"ASC": False, "DESC": True}, default=False)
        patterns: Sequence[bytes] = repeated("GET", bytes)

    options = _SortOptions.parse(args, 2)

Law: arguments are read from left to right, and the first that is wrong is the error, as in Redis's loops. A command
that got no options doesn't come here: `_SortOptions()` holds the defaults.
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
"""How many arguments belong to an option's word, or what tells it: (all arguments, position of the first) -> number."""


def everything(args: list[bytes], first: int) -> int:
    """takes=everything: all arguments that follow, if there are any (XREADGROUP's STREAMS, MIGRATE's KEYS)."""
    return len(args) - first


def as_given(*arguments: bytes) -> Sequence[bytes]:
    """option("AUTH2", as_given, (), takes=2): the arguments as they are."""
    return arguments


@dataclass(frozen=True, slots=True)
class _Declaration:
    """An attribute of an `Options` class, until `__init_subclass__` puts its default in the place."""

    words: Mapping[str, Any]
    """Each with what it stands for if it takes no argument."""
    default: Any
    parse: Callable[..., Any] = bytes
    takes: Takes = 0
    repeats: bool = False
    group: str = ""
    once: bool = False


_Word = tuple[str, Any, Callable[..., Any], Takes, bool, int, int]
"""What one word means: the attribute that it sets; to what, if it takes no argument; `parse`, `takes` and `repeats` as
declared; the attribute's bit in the set of those that were given; the bits of those after which the word is no option.

A plain tuple, for each option of each command is taken apart.
"""


def flag(word: str, *, group: str = "", once: bool = False) -> bool:
    """nx: bool = flag("NX", group="condition"): True if the word was given.

    Options of one `group` refuse each other; one that may be given `once` refuses itself.
    """
    return cast(bool, _Declaration({word: True}, False, group=group, once=once))


def choice(words: Mapping[str, T], default: D, *, group: str = "", once: bool = False) -> T | D:
    """descending: bool = choice({"ASC": False, "DESC": True}, default=False): what the last word given stands for."""
    return cast("T | D", _Declaration(words, default, group=group, once=once))


def option(
    word: str, parse: Callable[..., T], default: D, *, takes: Takes = 1, group: str = "", once: bool = False
) -> T | D:
    """count: int = option("COUNT", parse_integer, 10): `parse` of the arguments after the word.

    `parse` gets `takes` arguments; `bytes` leaves one as it is. What it raises is the command's error.
    """
    return cast("T | D", _Declaration({word: None}, default, parse, takes, group=group, once=once))


def repeated(word: str, parse: Callable[..., T], *, takes: Takes = 1) -> Sequence[T]:
    """patterns: Sequence[bytes] = repeated("GET", bytes): one element for each time that the word was given."""
    return cast("Sequence[T]", _Declaration({word: None}, (), parse, takes, repeats=True))


class Options:
    """The base of a command's options. An attribute that wasn't given has its default."""

    _declared: ClassVar[dict[str, _Declaration]] = {}
    _words: ClassVar[dict[bytes, _Word]] = {}
    """Each word in upper and in lower case."""
    _alone: ClassVar[dict[bytes, Any]] = {}
    """What each word gives that takes no argument, if it is the only option: calls with one flag are hot paths."""

    def __init_subclass__(cls) -> None:
        own = {name: each for name, each in vars(cls).items() if isinstance(each, _Declaration)}
        inherited = [base._declared for base in reversed(cls.__mro__[1:]) if issubclass(base, Options)]
        cls._declared = {name: each for declared in (*inherited, own) for name, each in declared.items()}
        for name, each in own.items():
            # A function would be bound to the instance as its method.
            setattr(cls, name, staticmethod(each.default) if isfunction(each.default) else each.default)
        bits = {name: 1 << place for place, name in enumerate(cls._declared)}
        cls._words = {}
        cls._alone = {}
        for name, each in cls._declared.items():
            rivals = {other for other, its in cls._declared.items() if each.group and its.group == each.group}
            rivals = rivals | {name} if each.once else rivals - {name}
            refused_after = sum(bits[rival] for rival in rivals)
            for word, value in each.words.items():
                meaning = (name, value, each.parse, each.takes, each.repeats, bits[name], refused_after)
                for written in (word.upper().encode(), word.lower().encode()):
                    cls._words[written] = meaning
                    if not each.takes:
                        cls._alone[written], _ = cls.leading([written], 0)

    @classmethod
    def parse(cls, args: list[bytes], first: int) -> Self:
        """parse(args, 3) -> the options from the fourth argument on; `rejection` for what is none."""
        if len(args) == first + 1 and (alone := cls._alone.get(args[first])) is not None:
            return cast(Self, alone)
        found, stopped = cls.leading(args, first)
        if stopped < len(args):
            raise cls.rejection(args[stopped])
        return found

    @classmethod
    def leading(cls, args: list[bytes], first: int) -> tuple[Self, int]:
        """leading(args, 2) -> (options, position of the first argument that is none), for XADD, ZADD and their like.

        An option's word that isn't followed by enough arguments, or is refused by an earlier option, is none.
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
            attribute, value, parse, takes, repeats, bit, refused_after = word
            if given & refused_after:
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
    def rejection(cls, word: bytes) -> CommandError:
        """rejection(b"FOO") -> the error for an argument that is no option; some commands name it."""
        return SyntaxError_()
