"""The kinds of directives: how their values are parsed, shown by CONFIG GET and written by CONFIG REWRITE.

Directives are stateless and their values are never mutated, so restoring the old value is a complete rollback.
"""

import re
from collections.abc import Callable, Sequence
from enum import Flag, auto
from typing import Any, NamedTuple

from ..protocol.arguments.numbers import integer_or_none
from ..protocol.quoting import quote

LONG_MAX = (1 << 63) - 1
ULONG_MAX = (1 << 64) - 1

_MEMORY = re.compile(r"([0-9]*)(b|k|kb|m|mb|g|gb|)", re.IGNORECASE)
_CPU_RANGE = re.compile(r"([0-9]{1,6})(?:-([0-9]{1,6})(?::([1-9][0-9]{0,5}))?)?")
_UNITS = {"": 1, "b": 1, "k": 1000, "kb": 1 << 10, "m": 10**6, "mb": 1 << 20, "g": 10**9, "gb": 1 << 30}


class ConfigError(Exception):
    """A directive's value is invalid."""


class Flags(Flag):
    """How a directive can be changed and how it is shown."""

    NONE = 0
    IMMUTABLE = auto()
    """It can only be set at startup."""
    SENSITIVE = auto()
    """Its value is redacted wherever commands are shown."""
    PROTECTED = auto()
    """CONFIG SET needs enable-protected-configs."""
    HIDDEN = auto()
    """CONFIG GET shows it by its exact name only."""
    ALIAS_HIDDEN = auto()
    """CONFIG GET patterns do not match its alias, so that tools do not copy the alias to a Redis server."""
    DENY_LOADING = auto()
    """CONFIG SET rejects it while the dataset is loading."""
    MULTI_ARG = auto()
    """It takes any number of arguments."""
    VOLATILE = auto()
    """Listeners run even if the value is unchanged, because the file that it names may have changed."""
    IGNORED = auto()
    """It has no effect. A non-default value is accepted and logged."""
    REJECTED = auto()
    """It is not implemented and unsafe to ignore. A non-default value is an error unless `ignore-warnings` lists it."""


Check = Callable[[Any], object]
"""Validates a parsed value, raising ConfigError if it is invalid."""


def parse_memory(text: str) -> int | None:
    """Parse a size such as `1gb` into bytes, or return None (Redis: memtoull)."""
    match = _MEMORY.fullmatch(text)
    if match is None or len(match[1]) >= 128:
        return None
    value = int(match[1] or "0") * _UNITS[match[2].lower()]
    return value if value <= ULONG_MAX else None


def parse_integer(text: str) -> int | None:
    """Parse a canonical 64-bit integer, or return None (Redis: string2ll)."""
    return integer_or_none(text.encode()) if text.isascii() else None


def parse_cpu_list(text: str) -> set[int]:
    """Parse a CPU list in taskset's format, such as `0,4-8:2`, or raise ConfigError."""
    processors: set[int] = set()
    for part in text.split(",") if text else ():
        match = _CPU_RANGE.fullmatch(part)
        if match is None or int(match[1]) > int(match[2] or match[1]):
            raise ConfigError("Invalid CPU list: expected a list such as 0,2,4-8:2")
        processors.update(range(int(match[1]), int(match[2] or match[1]) + 1, int(match[3] or 1)))
    return processors


def format_memory(value: int) -> str:
    """Format a size in the largest unit that divides it, such as `1mb`."""
    for unit in ("gb", "mb", "kb"):
        if value and value % _UNITS[unit] == 0:
            return f"{value // _UNITS[unit]}{unit}"
    return str(value)


def quote_text(text: str) -> str:
    """Quote a string for redis.conf."""
    return quote(text.encode("utf-8", "surrogateescape")).decode("ascii")


def quote_argument(text: str) -> str:
    """Quote a redis.conf argument if necessary."""
    return text if text and text.isprintable() and not set(text) & set(" \"'\\#") else quote_text(text)


class Directive:
    """The base class of directives. `default` is a parsed value, and `check` adds validation."""

    def __init__(
        self,
        name: str,
        default: Any,
        flags: Flags = Flags.NONE,
        *,
        alias: str = "",
        check: Check | None = None,
    ) -> None:
        self.name = name
        self.attribute = name.replace("-", "_")
        self.default = default
        self.flags = flags
        self.alias = alias
        self.check = check

    @property
    def takes_many(self) -> bool:
        """Whether it takes any number of arguments."""
        return Flags.MULTI_ARG in self.flags

    def parse(self, args: Sequence[str], current: Any) -> Any:
        """Return the new value, or raise ConfigError."""
        raise NotImplementedError

    def text(self, value: Any) -> str:
        """Format a value for CONFIG GET."""
        return str(value)

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        """Return the config file's lines for a value, each with whether it must be added if the file lacks it."""
        return [(f"{self.name} {self.file_text(value)}", value != self.default)]

    def file_text(self, value: Any) -> str:
        """Format a value for CONFIG REWRITE."""
        return self.text(value)

    def effect(self, value: Any) -> Any:
        """Apply the directive's own side effect, if any, and return the value to store."""
        return value


class Bool(Directive):
    """`yes` or `no`."""

    def parse(self, args: Sequence[str], current: Any) -> bool:
        word = args[0].lower()
        if word not in ("yes", "no"):
            raise ConfigError("argument must be 'yes' or 'no'")
        return word == "yes"

    def text(self, value: Any) -> str:
        return "yes" if value else "no"


class Int(Directive):
    """An integer in an inclusive range."""

    format_error = "argument couldn't be parsed into an integer"

    def __init__(
        self,
        name: str,
        default: int,
        low: int,
        high: int,
        flags: Flags = Flags.NONE,
        *,
        alias: str = "",
        check: Check | None = None,
    ) -> None:
        super().__init__(name, default, flags, alias=alias, check=check)
        self.low = low
        self.high = high

    def read(self, text: str) -> int | None:
        """Parse the number, or return None if it is malformed."""
        return parse_integer(text)

    def parse(self, args: Sequence[str], current: Any) -> int:
        value = self.read(args[0])
        if value is None:
            raise ConfigError(self.format_error)
        if not self.low <= value <= self.high:
            raise ConfigError(f"argument must be between {self.text(self.low)} and {self.text(self.high)} inclusive")
        return value


class Octal(Int):
    """An octal integer, as in `unixsocketperm 700`."""

    format_error = "argument couldn't be parsed as an octal number"

    def read(self, text: str) -> int | None:
        return int(text, 8) if re.fullmatch(r"-?[0-7]+", text) else None

    def text(self, value: Any) -> str:
        return f"{value:o}"


class Automatic(int):
    """A size that the node has derived from its cgroup. Its name in a config file and in CONFIG SET is `auto`."""


class Memory(Int):
    """A size such as `100mb`, stored in bytes. If the default is `Automatic`, the size can also be `auto`."""

    format_error = "argument must be a memory value"

    def read(self, text: str) -> int | None:
        return parse_memory(text)

    def parse(self, args: Sequence[str], current: Any) -> int:
        if isinstance(self.default, Automatic) and args[0].lower() == "auto":
            return current if isinstance(current, Automatic) else self.default
        return super().parse(args, current)

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        if isinstance(self.default, Automatic):
            return [] if isinstance(value, Automatic) else [(f"{self.name} {self.file_text(value)}", True)]
        return super().lines(value)

    def file_text(self, value: Any) -> str:
        return format_memory(value)


class MemoryOrPercent(Memory):
    """A size, or a percentage such as `5%`, which is stored negated."""

    format_error = "argument must be a memory or percent value"

    def read(self, text: str) -> int | None:
        value = parse_memory(text)
        if value is None and text.endswith("%"):
            percent = parse_integer(text[:-1])
            if percent is not None and percent >= 0:
                if percent > -self.low:
                    raise ConfigError(f"percentage argument must be less or equal to {-self.low}")
                return -percent
        return value

    def text(self, value: Any) -> str:
        return f"{-value}%" if value < 0 else str(value)

    def file_text(self, value: Any) -> str:
        return f"{-value}%" if value < 0 else format_memory(value)


class String(Directive):
    """A string. If it is `nullable`, the empty string means unset and is not written to the config file."""

    def __init__(
        self,
        name: str,
        default: str = "",
        flags: Flags = Flags.NONE,
        *,
        alias: str = "",
        check: Check | None = None,
        nullable: bool = True,
    ) -> None:
        super().__init__(name, default, flags, alias=alias, check=check)
        self.nullable = nullable

    def parse(self, args: Sequence[str], current: Any) -> str:
        return args[0]

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        return [] if self.nullable and not value else super().lines(value)

    def file_text(self, value: Any) -> str:
        return quote_text(value)


class Enum(Directive):
    """One of `choices`. `synonyms` maps additional words to choices."""

    def __init__(
        self,
        name: str,
        default: str | tuple[str, ...],
        choices: Sequence[str],
        flags: Flags = Flags.NONE,
        *,
        check: Check | None = None,
        synonyms: dict[str, str] | None = None,
    ) -> None:
        super().__init__(name, default, flags, check=check)
        self.choices = choices
        self.synonyms = synonyms or {}

    def choice_error(self) -> ConfigError:
        """Return the error that lists the valid choices."""
        words = ", ".join([*self.choices, *self.synonyms])
        return ConfigError(f"argument(s) must be one of the following: {words}")

    def parse(self, args: Sequence[str], current: Any) -> Any:
        word = args[0].lower() if len(args) == 1 else ""
        word = self.synonyms.get(word, word)
        choice = next((choice for choice in self.choices if choice.lower() == word), None)
        if choice is None:
            raise self.choice_error()
        return choice


class WordSet(Enum):
    """Any number of `choices`, stored as a tuple in that order. The first choice stands for the empty tuple."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[str, ...]:
        words = {arg.lower() for arg in args}
        if not words or not words <= set(self.choices):
            raise self.choice_error()
        return tuple(word for word in self.choices[1:] if word in words)

    def text(self, value: Any) -> str:
        return " ".join(value) or self.choices[0]


class BufferLimit(NamedTuple):
    """The client-output-buffer-limit of one client class. Zero means no limit."""

    hard_bytes: int
    soft_bytes: int
    soft_seconds: int
