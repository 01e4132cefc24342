"""Directives with their own syntax, such as save, bind, dir and replicaof."""

import locale
import math
import os
import re
from collections.abc import Sequence
from typing import Any

from pyredis_cluster.gossip.model.slots import slot_ranges

from ..host.system import HOST
from ..protocol.arguments.numbers import INT_MAX
from .kinds import (
    BufferLimit,
    ConfigError,
    Directive,
    Flags,
    format_memory,
    parse_memory,
    quote_text,
)

BIND_ADDRESSES_MAX = 16
UNSHARDED_DATABASES_MAX = 1024
PORT_MAX = 65535
NOTIFY_ALL = "g$lshzxetda"
"""The classes of keyspace events that A stands for."""
_NOTIFY_CLASSES = f"A{NOTIFY_ALL}nocKEmSTIV"
_SIGNED = re.compile(r"\s*[+-]?[0-9]+")
_BUFFER_CLASSES = {"normal": "normal", "slave": "replica", "replica": "replica", "pubsub": "pubsub"}


def check_address(host: str) -> None:
    """Raise ConfigError for characters that no IP address or hostname has, and that sockets or INFO cannot take."""
    if not (host.isascii() and host.isprintable()):
        raise ConfigError("An address may only contain printable ASCII characters")


class Dir(Directive):
    """`dir path`. As in Redis, setting it changes the process's working directory."""

    def parse(self, args: Sequence[str], current: Any) -> str:
        return args[0]

    def effect(self, value: Any) -> str:
        try:
            HOST.chdir(value)
        except OSError as error:
            raise ConfigError(os.strerror(error.errno or 0)) from None
        except ValueError as error:  # a null byte
            raise ConfigError(str(error)) from None
        return HOST.getcwd()

    def text(self, value: Any) -> str:
        return HOST.getcwd()

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        return [(f"{self.name} {quote_text(HOST.getcwd())}", True)]


class Collation(Directive):
    """`locale-collate name`. It takes effect immediately. The empty string selects the environment's locale."""

    def parse(self, args: Sequence[str], current: Any) -> str:
        return args[0]

    def effect(self, value: Any) -> str:
        try:
            locale.setlocale(locale.LC_COLLATE, value)
        except locale.Error, ValueError:
            if value:  # many containers set a locale that is not installed
                raise ConfigError("Invalid locale name") from None
        return str(value)

    def file_text(self, value: Any) -> str:
        return quote_text(value)


class Save(Directive):
    """`save seconds changes ...`, stored as (seconds, changes) pairs."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[tuple[int, int], ...]:
        if list(args) == [""]:
            return ()
        if len(args) % 2 or not all(_SIGNED.fullmatch(arg) for arg in args):
            raise ConfigError("Invalid save parameters")
        numbers = [int(arg) for arg in args]
        points = tuple(zip(numbers[::2], numbers[1::2], strict=True))
        if any(seconds < 1 or changes < 0 for seconds, changes in points):
            raise ConfigError("Invalid save parameters")
        return points

    def text(self, value: Any) -> str:
        return " ".join(f"{seconds} {changes}" for seconds, changes in value)

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        if not value:
            return [('save ""', True)]
        return [(f"save {seconds} {changes}", True) for seconds, changes in value]


class OutputBufferLimits(Directive):
    """`client-output-buffer-limit class hard soft seconds ...`, stored as a `BufferLimit` for each class."""

    def parse(self, args: Sequence[str], current: Any) -> dict[str, BufferLimit]:
        if len(args) % 4:
            raise ConfigError("Wrong number of arguments in buffer limit configuration.")
        limits: dict[str, BufferLimit] = dict(current)
        for at in range(0, len(args), 4):
            name = _BUFFER_CLASSES.get(args[at].lower())
            if name is None:
                raise ConfigError("Invalid client class specified in buffer limit configuration.")
            hard, soft, seconds = parse_memory(args[at + 1]), parse_memory(args[at + 2]), args[at + 3]
            if hard is None or soft is None or not _SIGNED.fullmatch(seconds) or int(seconds) < 0:
                raise ConfigError("Error in hard, soft or soft_seconds setting in buffer limit configuration.")
            limits[name] = BufferLimit(hard, soft, int(seconds))
        return limits

    def text(self, value: Any) -> str:
        shown = {"replica": "slave"}
        return " ".join(f"{shown.get(name, name)} {' '.join(map(str, limit))}" for name, limit in value.items())

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        lines = []
        for name, limit in value.items():
            sizes = f"{format_memory(limit.hard_bytes)} {format_memory(limit.soft_bytes)}"
            lines.append((f"{self.name} {name} {sizes} {limit.soft_seconds}", limit != self.default[name]))
        return lines


class OomScoreValues(Directive):
    """`oom-score-adj-values primary replica child`."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[int, ...]:
        if len(args) != 3:
            raise ConfigError("wrong number of arguments")
        if not all(_SIGNED.fullmatch(arg) and -2000 <= int(arg) <= 2000 for arg in args):
            raise ConfigError("Invalid oom-score-adj-values, elements must be between -2000 and 2000.")
        return tuple(int(arg) for arg in args)

    def text(self, value: Any) -> str:
        return " ".join(map(str, value))


class NotifyEvents(Directive):
    """`notify-keyspace-events KEA`, normalized so that A stands for all classes but n, o, c and m.

    Redis omits n, o and c from CONFIG GET when A is set. Copying that value to another node would lose those events.
    """

    def parse(self, args: Sequence[str], current: Any) -> str:
        if len(args) != 1:
            raise ConfigError("wrong number of arguments")
        classes = set(args[0])
        if not classes <= set(_NOTIFY_CLASSES):
            raise ConfigError("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.")
        if "A" in classes or set(NOTIFY_ALL) <= classes:
            classes = classes.difference(NOTIFY_ALL) | {"A"}
        return "".join(letter for letter in _NOTIFY_CLASSES if letter in classes)

    def file_text(self, value: Any) -> str:
        return quote_text(value)


class Bind(Directive):
    """`bind address ...`. An address with a leading `-` is skipped if it is unavailable."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[str, ...]:
        if len(args) > BIND_ADDRESSES_MAX:
            raise ConfigError("Too many bind addresses specified.")
        check_address("".join(args))
        return () if list(args) == [""] else tuple(args)

    def text(self, value: Any) -> str:
        return " ".join(value)

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        return [] if value == self.default else [("bind " + (self.text(value) or '""'), True)]


class ReplicaOf(Directive):
    """`replicaof host port`, stored as (host, port) or None."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[str, int] | None:
        if len(args) != 2:
            raise ConfigError("wrong number of arguments")
        host, port = args
        check_address(host)
        if (host.lower(), port.lower()) == ("no", "one"):
            return None
        if not _SIGNED.fullmatch(port) or not 0 <= int(port) <= 65535:
            raise ConfigError("Invalid master port")
        return host, int(port)

    def text(self, value: Any) -> str:
        return f"{value[0]} {value[1]}" if value else ""

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        return [(f"{self.name} {self.text(value)}", True)] if value else []


class Addresses(Directive):
    """A list of `HOST:PORT` addresses, stored as (host, port) pairs."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[tuple[str, int], ...]:
        found = []
        for text in args:
            host, _, port = text.rpartition(":")
            if text and not (host and port.isdecimal() and 0 < int(port) <= PORT_MAX):
                raise ConfigError(f"{self.name} expects addresses of the form HOST:PORT")
            found += [(host, int(port))] if text else []
        return (*found,)

    def text(self, value: Any) -> str:
        return " ".join(f"{host}:{port}" for host, port in value)

    def file_text(self, value: Any) -> str:
        return self.text(value) or '""'


class Databases(Directive):
    """Comma-separated database numbers and ranges, such as `1-15`, stored as a sorted tuple."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[int, ...]:
        found: set[int] = set()
        for part in args[0].split(",") if args[0] else ():
            first, _, last = part.partition("-")
            if not (first.isdecimal() and (last or first).isdecimal() and int(first) <= int(last or first) <= INT_MAX):
                raise ConfigError(f"{self.name} expects database numbers or ranges, such as 1-15")
            found.update(range(int(first), int(last or first) + 1)[: UNSHARDED_DATABASES_MAX + 1])
            if len(found) > UNSHARDED_DATABASES_MAX:
                raise ConfigError(f"{self.name} allows at most {UNSHARDED_DATABASES_MAX} databases")
        return (*sorted(found),)

    def text(self, value: Any) -> str:
        return ",".join(f"{first}-{last}" if first != last else f"{first}" for first, last in slot_ranges(value))

    def file_text(self, value: Any) -> str:
        return self.text(value) or '""'


class Percentiles(Directive):
    """`latency-tracking-info-percentiles 50 99 99.9`."""

    def parse(self, args: Sequence[str], current: Any) -> tuple[float, ...]:
        if list(args) == [""]:
            return ()
        try:
            values = tuple(float(arg) for arg in args)
        except ValueError:
            raise ConfigError("Invalid latency-tracking-info-percentiles parameters") from None
        if not all(not math.isnan(value) and 0 <= value <= 100 for value in values):
            raise ConfigError("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]")
        return values

    def text(self, value: Any) -> str:
        return " ".join(f"{percentile:f}".rstrip("0").rstrip(".") for percentile in value)

    def lines(self, value: Any) -> list[tuple[str, bool]]:
        return [(f"{self.name} " + (self.text(value) or '""'), True)]


MULTI_ARG = Flags.MULTI_ARG
SPECIAL: tuple[Directive, ...] = (
    Dir("dir", "", Flags.PROTECTED | Flags.DENY_LOADING),
    Collation("locale-collate", ""),
    Save("save", ((3600, 1), (300, 100), (60, 10000)), MULTI_ARG),
    OutputBufferLimits(
        "client-output-buffer-limit",
        {
            "normal": BufferLimit(0, 0, 0),
            "replica": BufferLimit(256 << 20, 64 << 20, 60),
            "pubsub": BufferLimit(32 << 20, 8 << 20, 60),
        },
        MULTI_ARG,
    ),
    OomScoreValues("oom-score-adj-values", (0, 200, 800), MULTI_ARG),
    NotifyEvents("notify-keyspace-events", ""),
    Bind("bind", ("*", "-::*"), MULTI_ARG),
    ReplicaOf("replicaof", None, Flags.IMMUTABLE | MULTI_ARG, alias="slaveof"),
    Percentiles("latency-tracking-info-percentiles", (50.0, 99.0, 99.9), MULTI_ARG),
)
