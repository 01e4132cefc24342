"""Declarative parsing of command options: a class declares the options, and an instance holds the parsed values.

    class _SortOptions(Options):
        by: bytes | None = option("BY", bytes, None)
        limit: tuple[int, int] = option("LIMIT", _parse_limit, (0, -1), takes=2)
        descending: bool = choice({"ASC": False, "DESC": True}, default=False)
        patterns: Sequence[bytes] = repeated("GET", bytes)

    options = _SortOptions.parse(args, 2)

As in Redis, arguments are read from left to right and the first invalid one determines the error.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from inspect import isfunction
from typing import Any, ClassVar, Self, cast

from ...native.binding import overridden_in_c
from ..errors import CommandError, SyntaxError_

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
    """Maps each keyword to the value that it sets if it takes no arguments, and otherwise to its tag or None."""
    default: Any
    parse: Callable[..., Any] = bytes
    takes: Takes = 0
    repeats: bool = False
    group: str = ""
    once: bool = False
    alternatives: tuple[_Declaration, ...] = ()


_Keyword = tuple[str, Any, Callable[..., Any], Takes, bool, int, int]
"""(attribute, value or tag, parse, takes, repeats, the keyword's bit, the bits of conflicting keywords)."""


def flag(word: str, *, group: str = "", once: bool = False) -> bool:
    """Declare a keyword without arguments, which is True if present.

    Options in the same `group` are mutually exclusive. `once` forbids repeating the option.
    """
    return cast(bool, _Declaration({word: True}, False, group=group, once=once))


def choice[T, D](words: Mapping[str, T], default: D, *, group: str = "", once: bool = False) -> T | D:
    """Declare alternative keywords and their values. The last one given wins."""
    return cast("T | D", _Declaration(words, default, group=group, once=once))


def option[T, D](
    word: str, parse: Callable[..., T], default: D, *, takes: Takes = 1, group: str = "", once: bool = False
) -> T | D:
    """Declare a keyword that is followed by `takes` arguments.

    They are passed to `parse`, which may raise CommandError. Use `bytes` to keep a single argument unchanged.
    """
    return cast("T | D", _Declaration({word: None}, default, parse, takes, group=group, once=once))


def one_of[T](
    tags: Mapping[str, T], *, group: str, once: bool = False, parse: Callable[[T, bytes], Any] | None = None
) -> tuple[T, Any] | None:
    """Declare mutually exclusive keywords with one argument each, such as EX and PX. The value is (tag, argument).

    `parse` receives both, and converts the argument or raises CommandError.
    """
    return cast(None, _Declaration(tags, None, parse or bytes, 1, group=group, once=once))


def repeated[T](word: str, parse: Callable[..., T], *, takes: Takes = 1) -> Sequence[T]:
    """Declare an option that collects one value each time it is given."""
    return cast("Sequence[T]", _Declaration({word: None}, (), parse, takes, repeats=True))


def any_of[T](first: T, *others: T) -> T:
    """Declare options that set the same attribute, which has the default of the first.

    The last one given wins. If they are `repeated`, their values are collected in the order given.
    """
    return cast(T, replace(cast(_Declaration, first), alternatives=cast("tuple[_Declaration, ...]", others)))


class Options:
    """The base class for a command's options. Options that are not given keep their defaults, and are not in `vars`."""

    _declared: ClassVar[dict[str, _Declaration]] = {}
    _words: ClassVar[dict[bytes, _Keyword]] = {}
    """Each keyword in upper and lower case."""

    def __init_subclass__(cls) -> None:
        own = {name: each for name, each in vars(cls).items() if isinstance(each, _Declaration)}
        inherited = [base._declared for base in reversed(cls.__mro__[1:]) if issubclass(base, Options)]
        cls._declared = {name: each for declared in (*inherited, own) for name, each in declared.items()}
        for name, each in own.items():
            # Without staticmethod, a function default would be bound as a method.
            setattr(cls, name, staticmethod(each.default) if isfunction(each.default) else each.default)
        declared = [(name, each) for name, first in cls._declared.items() for each in (first, *first.alternatives)]
        keywords = [(name, each, word) for name, each in declared for word in each.words]
        first_bits: dict[str, int] = {}
        cls._words = {}
        for index, (name, each, word) in enumerate(keywords):
            conflicts = 0
            for other_index, (_, other, other_word) in enumerate(keywords):
                is_repetition = other is each and (other_word == word or not each.takes)
                if each.once if is_repetition else each.group and other.group == each.group:
                    conflicts |= 1 << other_index
            tag = each.words[word]
            parse = each.parse if tag is None or each.parse is bytes else partial(each.parse, tag)
            bit = first_bits.setdefault(name, 1 << index) if each.repeats else 1 << index
            keyword = (name, tag, parse, each.takes, each.repeats, bit, conflicts)
            cls._words[word.upper().encode()] = cls._words[word.lower().encode()] = keyword

    @classmethod
    @overridden_in_c("parse_options")
    def parse(cls, args: list[bytes], first: int) -> Self:
        """Parse all of `args[first:]`. Raise the result of `rejection` at the first argument that is not an option."""
        options, stopped = cls.leading(args, first)
        if stopped < len(args):
            raise cls.rejection(args[stopped])
        return options

    @classmethod
    @overridden_in_c("parse_leading_options")
    def leading(cls, args: list[bytes], first: int) -> tuple[Self, int]:
        """Parse as many options as possible. Return them and the position of the first unparsed argument.

        Parsing also stops at a keyword that lacks arguments or conflicts with an earlier option.
        """
        options, given, at, end = cls(), 0, first, len(args)
        while at < end and (keyword := cls._words.get(args[at].upper())):
            attribute, value, parse, takes, repeats, bit, conflicts = keyword
            if given & conflicts:
                break
            stop = at + 1 + (takes if isinstance(takes, int) else takes(args, at + 1))
            if stop > end:
                break
            if takes:
                parsed = parse(*args[at + 1 : stop])
                value = parsed if value is None else (value, parsed)
            if repeats and given & bit:
                getattr(options, attribute).append(value)
            else:
                setattr(options, attribute, [value] if repeats else value)
            given |= bit
            at = stop
        return options, at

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
    def is_keyword(cls, word: bytes) -> bool:
        """Return whether an argument names one of the options."""
        return word.upper() in cls._words

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return the error for an unexpected argument. Subclasses may override it."""
        return SyntaxError_()
