"""Pick a few templates, and turn them into commands on the keys of one slot."""

import hashlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from random import Random
from typing import Any, Self

from .grammar import Command, Pattern, expand, parse
from .templates import (
    FAMILIES,
    KEY_COMMANDS,
    LONG_TIMEOUTS,
    QUIET_FILL,
    QUIET_READS,
    READS,
    SERVER_COMMANDS,
    VARIABLES,
    WIPING_COMMANDS,
    split_lines,
)

PREFIX = b"swarm:"
DATABASES = (0, 2)
FAMILIES_PER_MIX = 2
TEMPLATES_PER_FAMILY = 4
USES_PER_KEY = 30
"""Then a new key takes over. That keeps values small, and leaves any damage in place for the checks to find."""
FILL_RATE = 0.35
WRAP_RATE = 0.15
RARE_RATE = 0.015
WATCH_RATE = 0.2
WRAPPERS = ("MULTI", "EVAL", "EVALSHA", "FCALL")
READ_WRAPPERS = ("MULTI", "EVAL", "EVAL_RO")

_RUN_ALL = b"""local at, reply = 1
while ARGV[at] do reply = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at])) at = at + ARGV[at] + 1 end
return reply"""
"""Runs the commands in its arguments. Each follows its number of words."""
_LIBRARY = b"#!lua name=swarm\nredis.register_function('run_all', function(KEYS, ARGV) %s end)" % _RUN_ALL
_SCRIPTS = {"EVALSHA": hashlib.sha1(_RUN_ALL).hexdigest().encode(), "FCALL": b"run_all"}
"""How the commands that need a loaded script name it."""
_DUMPS = {
    b"DUMP": "dumped",
    b"FUNCTION": "dumped-functions",
    b"BF.SCANDUMP": "bloom-chunk",
    b"CF.SCANDUMP": "cuckoo-chunk",
}
"""The variables that stand for the latest reply to a command."""
_BLOCKING = [
    (name, template)
    for name, family in FAMILIES.items()
    for template in split_lines(family.templates)
    if "timeout" in template
]

Request = list[Command]
"""Commands that belong together, such as a transaction."""


def _encode_arguments(commands: list[Command], keys: list[bytes]) -> list[bytes]:
    """Return the arguments with which `_RUN_ALL` declares these keys and runs these commands."""
    return [b"%d" % len(keys), *keys, *(word for command in commands for word in (b"%d" % len(command), *command))]


@dataclass(frozen=True)
class Mix:
    """What the clients use for one episode.

    Attributes:
        templates: Each with the family of its keys.
        rare_templates: They use no keys.
        wrappers: The ways to run several commands atomically.
        keys: How many of each family are in use at a time, in each slot and database.
    """

    templates: list[tuple[str, str]]
    rare_templates: list[str]
    wrappers: list[str]
    keys: int

    @classmethod
    def choose(cls, rng: Random, *, wipes_databases: bool) -> Self:
        templates = []
        for name in rng.choices([*FAMILIES], [each.weight for each in FAMILIES.values()], k=FAMILIES_PER_MIX):
            own = split_lines(FAMILIES[name].templates)
            picked = rng.sample(own, min(len(own), TEMPLATES_PER_FAMILY))
            templates += [(name, each) for each in picked + rng.sample(split_lines(KEY_COMMANDS), rng.randint(0, 2))]
        rare = rng.sample(split_lines(SERVER_COMMANDS), rng.random() < 0.15) + [WIPING_COMMANDS] * wipes_databases
        return cls(templates, rare, rng.sample(WRAPPERS, rng.randint(0, 2)), rng.randint(2, 3))

    def __str__(self) -> str:
        words = (template.replace("<", "").split()[0].strip(">") for _, template in self.templates)
        return " ".join([*dict.fromkeys(words), *self.wrappers])


class Generator:
    """Generates requests on the keys with one hash tag."""

    def __init__(self, tag: str, rng: Random, read_unix_ms: Callable[[], int]) -> None:
        self._prefix = b"%s{%s}:" % (PREFIX, tag.encode())
        self._rng = rng
        self._read_unix_ms = read_unix_ms
        self._uses = Counter[str]()
        self._variables = {name: parse(template) for name, template in VARIABLES.items()}
        self._variables |= {
            "database": [*parse("|".join(map(str, DATABASES)))],
            "key-pattern": [self._prefix + b"string:*"],
            "result": [self._prefix + b"list:0"],
            **{name: [self._prefix + name.encode()] for name in ("quiet", "missing", "digits")},
            "dumped": [b""],
            "dumped-functions": [b""],
            "bloom-chunk": [b"1", b""],
            "cuckoo-chunk": [b"1", b""],
        }

    def generate(self, mix: Mix, database: int) -> Request:
        """Return a request for a connection that has selected `database`, and leave it selected."""
        rng = self._rng
        if mix.rare_templates and rng.random() < RARE_RATE:
            return self._expand(rng.choice(mix.rare_templates))
        if not mix.wrappers or rng.random() > WRAP_RATE:
            return self._generate_commands(mix)
        commands = [command for _ in range(rng.randint(1, 4)) for command in self._generate_commands(mix)]
        if rng.random() < 0.2:
            commands.insert(rng.randrange(len(commands)), [b"SELECT", b"%d" % rng.choice(DATABASES)])
            commands.append([b"SELECT", b"%d" % database])
        return self._wrap(commands, rng.choice(mix.wrappers))

    def generate_blocking(self, mix: Mix) -> Command:
        """Return a command that may block for ever, if possible on keys that the mix fills."""
        families = {name for name, _ in mix.templates}
        family, template = self._rng.choice([each for each in _BLOCKING if each[0] in families] or _BLOCKING)
        self._choose_keys(family, mix.keys + 1)  # The last one is not in use yet.
        [command] = self._expand(template, LONG_TIMEOUTS)
        return command

    def generate_quiet_fill(self) -> Request:
        """Return the commands that create the keys which are only read afterwards."""
        return self._expand(QUIET_FILL)

    def generate_reads(self, writes: list[Request], *, is_watching: bool) -> list[Request]:
        """Return a few requests that change nothing, of which one looks at the keys of another client's `writes`.

        Replies stay in order, so a second such request would wait behind the first, and could show no mistake.

        Args:
            is_watching: Whether the client's previous request was the WATCH with which this list may end.
        """
        rng = self._rng
        written = self._list_keys(word for request in writes for command in request for word in command)
        for name in ("other", "key"):
            self._variables[name] = [key := rng.choice(written or [self._prefix + b"missing"])]
        self._variables["similar-keys"] = [key[:-1] + b"*"]
        quiet, read = self._expand(QUIET_READS), self._expand(rng.choice(split_lines(READS)))
        match "watched" if is_watching else rng.choice(["alone", "alone", "wrapped", "undeclared"]):
            case "wrapped":
                read = self._wrap(rng.sample([*quiet, *read], 2), rng.choice(READ_WRAPPERS))
            case "undeclared":
                declared = rng.choice([[], [self._prefix + b"quiet"]])
                read = [[rng.choice([b"EVAL", b"EVAL_RO"]), _RUN_ALL, *_encode_arguments(read, declared)]]
            case "watched":
                read = self._wrap(quiet, "MULTI")
        before, after = ([quiet] * rng.randint(0, 1) for _ in range(2))
        return [*before, read, *after, *[[[b"WATCH", key]]] * (rng.random() < WATCH_RATE)]

    def _list_keys(self, words: Iterable[bytes]) -> list[bytes]:
        return [*dict.fromkeys(word for word in words if word.startswith(self._prefix) and not word.endswith(b"*"))]

    def observe(self, command: Command, reply: Any) -> None:
        """Keep a dump for the commands that restore one."""
        if (name := _DUMPS.get(command[0])) and isinstance(reply, bytes | list) and reply != b"QUEUED":
            if isinstance(reply, list):
                self._variables[name] = [b"%d" % reply[0], reply[1] or b""]
            elif command[0] == b"DUMP" or command[1] == b"DUMP":
                self._variables[name] = [reply]

    def _generate_commands(self, mix: Mix) -> list[Command]:
        family, template = self._rng.choice(mix.templates)
        self._uses[family] += 1
        self._choose_keys(family, mix.keys)
        return self._expand(FAMILIES[family].fill if self._rng.random() < FILL_RATE else template)

    def _choose_keys(self, family: str, count: int) -> None:
        first = self._uses[family] // USES_PER_KEY
        for name in ("key", "other"):
            number = first + int(self._rng.random() * count)
            self._variables[name] = [b"%s%s:%d" % (self._prefix, family.encode(), number)]

    def _expand(self, template: str, overrides: Mapping[str, str] = {}) -> list[Command]:
        def look_up(name: str) -> Pattern:
            if name in ("unix-ms", "unix-seconds"):
                unix_ms = self._read_unix_ms() + self._rng.choice([-5, 5, 40, 1000, 7_200_000])
                return [b"%d" % (unix_ms if name == "unix-ms" else unix_ms // 1000)]
            return parse(overrides[name]) if name in overrides else self._variables[name]

        return expand(template, look_up, self._rng)

    def _wrap(self, commands: list[Command], wrapper: str) -> Request:
        if wrapper == "MULTI":
            return [[b"MULTI"], *commands, [b"EXEC"]]
        keys = self._list_keys(word for command in commands for word in command)
        call = [wrapper.encode(), _SCRIPTS.get(wrapper, _RUN_ALL), *_encode_arguments(commands, keys)]
        if wrapper not in _SCRIPTS or self._rng.random() > 0.2:
            return [call]
        return [[b"FUNCTION", b"LOAD", _LIBRARY] if wrapper == "FCALL" else [b"SCRIPT", b"LOAD", _RUN_ALL], call]
