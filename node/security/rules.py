"""ACL rules: what a set of them allows, read from and written in the language of ACL SETUSER (Redis: acl.c).

Laws: nothing here knows clients or a server. What a rule means for each command is worked out when it is set; to decide
costs a look into a set, and a match for each key. Rules act from left to right, and those that describe what is allowed
give the same again when they are read.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum, IntFlag
from functools import lru_cache

from ..arguments.glob import matches
from ..dispatch.categories import acl_categories, all_categories
from ..dispatch.command import Command, CommandTable, KeyAccess
from ..resp.quoting import split_args
from .database_rules import databases_used, parse_databases

BLANKS = b" \t\n\v\f\r\0"
"""What names and patterns can't hold: a line of rules could not be read back."""


class Permission(IntFlag):
    """What may be done with a key."""

    NONE = 0
    READ = 1
    WRITE = 2


_PERMISSIONS = {b"R": Permission.READ, b"W": Permission.WRITE}
_SIGNS = {Permission.READ | Permission.WRITE: b"~", Permission.READ: b"%R~", Permission.WRITE: b"%W~"}

UNKNOWN_COMMAND = "Unknown command or category name in ACL"
SYNTAX_ERROR = "Syntax error"
_AFTER_ALL = (
    "Adding a pattern after the * pattern (or the '{0}' flag) is not valid and does not have any effect. "
    "Try '{1}' to start with an empty list of {2}"
)


@lru_cache
def permission_for(flags: str) -> Permission:
    """permission_for("RW access update") -> READ | WRITE: what a key spec's flags need. Metadata needs neither."""
    words = {*flags.split()}
    return (Permission.READ if "access" in words else Permission.NONE) | (
        Permission.NONE if words.isdisjoint(("insert", "update", "delete")) else Permission.WRITE
    )


class RuleError(Exception):
    """The rule can't be followed; the text is Redis's."""


class Reason(IntEnum):
    """Why a command is denied. Of several selectors' reasons the highest is told."""

    DATABASE = 0
    COMMAND = 1
    KEY = 2
    AUTH = 3
    CHANNEL = 4
    TLS_CERT = 5


Denial = tuple[Reason, int]
"""The reason, and the position of the argument that it is about: 0 for the command itself."""

CHANNEL_COMMANDS = {
    "subscribe": False,
    "ssubscribe": False,
    "psubscribe": True,
    "publish": False,
    "spublish": False,
}
"""Which commands name channels, and whether these are patterns. To leave a channel takes no permission."""


def channel_positions(command: Command, args: Sequence[bytes]) -> range:
    """channel_positions(command, args) -> where the channels are that the command would use."""
    return range(1, 2 if command.name.endswith("publish") else len(args))


class Selector:
    """One set of rules. A user has one at least; a command that any of them allows is allowed."""

    __slots__ = (
        "_commands",
        "all_channels",
        "all_keys",
        "allowed",
        "channels",
        "databases",
        "first_arguments",
        "follows_new",
        "patterns",
        "rules",
    )

    def __init__(self, commands: CommandTable, *, all_channels: bool = False) -> None:
        """Selector(table) allows nothing; `all_channels` is what acl-pubsub-default says."""
        self._commands = commands
        self.allowed: set[Command] = set()
        self.first_arguments: dict[Command, set[bytes]] = {}
        """What commands that aren't allowed may have as first argument all the same."""
        self.follows_new = False
        """Whether it began with all commands, those of a later version included."""
        self.rules: list[bytes] = []
        """The rules on commands since the last +@all or -@all."""
        self.all_keys = False
        self.patterns: dict[bytes, Permission] = {}
        self.all_channels = all_channels
        self.channels: dict[bytes, None] = {}
        self.databases: frozenset[int] | None = None
        """None: all of them."""

    def copy(self) -> Selector:
        """copy() -> another one with the same rules."""
        other = Selector(self._commands, all_channels=self.all_channels)
        other.allowed, other.follows_new, other.rules = {*self.allowed}, self.follows_new, [*self.rules]
        other.first_arguments = {command: {*words} for command, words in self.first_arguments.items()}
        other.all_keys, other.patterns, other.channels = self.all_keys, {**self.patterns}, {**self.channels}
        other.databases = self.databases
        return other

    # -- rules

    def apply(self, rule: bytes) -> None:
        """apply(b"+get") changes what is allowed. Raises RuleError; then nothing was changed."""
        word = rule.lower()
        if word in (b"allkeys", b"~*", b"resetkeys"):
            self.all_keys = word != b"resetkeys"
            self.patterns.clear()
        elif word in (b"allchannels", b"&*", b"resetchannels"):
            self.all_channels = word != b"resetchannels"
            self.channels.clear()
        elif word in (b"allcommands", b"+@all", b"nocommands", b"-@all"):
            self.follows_new = word in (b"allcommands", b"+@all")
            self.allowed = {*self._commands.original.values()} if self.follows_new else set()
            self.first_arguments.clear()
            self.rules.clear()
        elif word in (b"alldbs", b"resetdbs"):
            self.databases = None if word == b"alldbs" else frozenset()
        elif word.startswith(b"db="):
            try:
                self.databases = parse_databases(word)
            except ValueError as error:
                raise RuleError(str(error) or SYNTAX_ERROR) from None
        elif rule[:1] in (b"~", b"%"):
            self._allow_keys(rule)
        elif rule[:1] == b"&":
            self._allow_channels(rule[1:])
        elif rule[:2] in (b"+@", b"-@"):
            self._change_category(word)
        elif rule[:1] in (b"+", b"-"):
            self._change_command(word)
        else:
            raise RuleError(SYNTAX_ERROR)

    def _allow_keys(self, rule: bytes) -> None:
        if self.all_keys:
            raise RuleError(_AFTER_ALL.format("allkeys", "resetkeys", "patterns"))
        signs, _, pattern = rule.partition(b"~")
        letters = [signs[at : at + 1].upper() for at in range(1, len(signs))]
        if (signs and not letters) or len({*letters}) != len(letters):
            raise RuleError(SYNTAX_ERROR)
        permission = Permission.NONE if signs else Permission.READ | Permission.WRITE
        for letter in letters:
            if letter not in _PERMISSIONS:
                raise RuleError(SYNTAX_ERROR)
            permission |= _PERMISSIONS[letter]
        _check_blanks(pattern)
        self.patterns[pattern] = self.patterns.get(pattern, Permission.NONE) | permission

    def _allow_channels(self, pattern: bytes) -> None:
        if self.all_channels:
            raise RuleError(_AFTER_ALL.format("allchannels", "resetchannels", "channels"))
        _check_blanks(pattern)
        self.channels[pattern] = None

    def _change_category(self, rule: bytes) -> None:
        category = rule[2:].decode("utf-8", "replace")
        if category not in all_categories():
            raise RuleError(UNKNOWN_COMMAND)
        for command in [*self._commands.original.values()]:
            if category in acl_categories(command):
                self._change(command, rule[:1] == b"+")
        self._remember(rule)

    def _change_command(self, rule: bytes) -> None:
        find = self._commands.original.get
        name, bar, argument = rule[1:].rpartition(b"|")
        command = find(rule[1:])
        if command is not None:
            self._change(command, rule[:1] == b"+")
        elif rule[:1] == b"-" or not bar or (parent := find(name)) is None or parent.subcommands:
            raise RuleError(UNKNOWN_COMMAND)
        elif parent.parent is not None:
            raise RuleError("Allowing first-arg of a subcommand is not supported")
        elif not argument:
            raise RuleError(SYNTAX_ERROR)
        else:
            self.first_arguments.setdefault(parent, set()).add(argument)
        self._remember(rule)

    def _change(self, command: Command, allow: bool) -> None:
        """A container stands for its subcommands, too."""
        self.first_arguments.pop(command, None)
        (self.allowed.update if allow else self.allowed.difference_update)((command, *command.subcommands.values()))

    def _remember(self, rule: bytes) -> None:
        """The rule takes the place of those that it makes void: on the same name, and on a command's subcommands."""
        name = rule[1:]
        self.rules = [old for old in self.rules if old[1:] != name and not old[1:].startswith(name + b"|")]
        self.rules.append(rule)

    # -- description

    @property
    def commands_text(self) -> bytes:
        """commands_text -> the rules on commands: b"-@all +get"."""
        return b" ".join([b"+@all" if self.follows_new else b"-@all", *self.rules])

    @property
    def keys_text(self) -> bytes:
        """keys_text -> the rules on keys: b"~a* %R~b*"."""
        if self.all_keys:
            return b"~*"
        return b" ".join(_SIGNS[permission] + pattern for pattern, permission in self.patterns.items())

    @property
    def channels_text(self) -> bytes:
        """channels_text -> the rules on channels: b"&news.*"."""
        return b"&*" if self.all_channels else b" ".join(b"&" + pattern for pattern in self.channels)

    @property
    def databases_text(self) -> bytes:
        """databases_text -> the rule on databases: b"db=0,2"; nothing where all are allowed."""
        if self.databases is None:
            return b""
        return b"db=" + b",".join(b"%d" % each for each in sorted(self.databases)) if self.databases else b"resetdbs"

    def describe(self) -> bytes:
        """describe() -> all of its rules, as ACL LIST shows them and `apply` reads them."""
        channels = self.channels_text
        if not self.all_channels:
            channels = b"resetchannels " + channels
        parts = (self.keys_text, channels.rstrip(b" "), self.databases_text, self.commands_text)
        return b" ".join(filter(None, parts))

    # -- decisions

    @property
    def allows_all(self) -> bool:
        """allows_all -> whether there is nothing that it forbids."""
        every = self.all_keys and self.all_channels and self.databases is None
        return every and len(self.allowed) == len({*self._commands.original.values()})

    def allows_command(self, command: Command) -> bool:
        """allows_command(command) -> whether it may be called at all; what needs no login always may."""
        return command in self.allowed or "no_auth" in command.flags

    def allows_key(self, key: bytes, wanted: Permission) -> bool:
        """allows_key(key, Permission.READ) -> whether that may be done with it. O(patterns)."""
        return self.all_keys or any(
            permission & wanted == wanted and matches(pattern, key) for pattern, permission in self.patterns.items()
        )

    def allows_every_key(self, wanted: Permission) -> bool:
        """allows_every_key(Permission.READ) -> whether that may be done with any key."""
        return self.all_keys or self.patterns.get(b"*", Permission.NONE) & wanted == wanted

    def allows_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """allows_channel(name, is_pattern=...) -> whether it may be used. A pattern has to be one of those named."""
        if self.all_channels:
            return True
        return name in self.channels if is_pattern else any(matches(pattern, name) for pattern in self.channels)

    def denial(
        self, command: Command, args: Sequence[bytes], accesses: Iterable[KeyAccess], database: int
    ) -> Denial | None:
        """denial(command, args, its keys, the selected database) -> why it may not run; None: it may."""
        if self.databases is not None:
            for used, position in databases_used(command, args, database):
                if used not in self.databases:
                    return Reason.DATABASE, position
        if not self.allows_command(command):
            words = self.first_arguments.get(command, ())
            if len(args) < 2 or args[1].lower() not in words:
                return Reason.COMMAND, 0
        if not self.all_keys:
            for position, flags in accesses:
                if not self.allows_key(args[position], permission_for(flags)):
                    return Reason.KEY, position
        if not self.all_channels and command.name in CHANNEL_COMMANDS:
            is_pattern = CHANNEL_COMMANDS[command.name]
            for position in channel_positions(command, args):
                if not self.allows_channel(args[position], is_pattern=is_pattern):
                    return Reason.CHANNEL, position
        return None


def selector_of(text: bytes, commands: CommandTable, *, all_channels: bool) -> Selector:
    """selector_of(b"(+get ~a*)", table, ...) -> the selector of these rules. Raises RuleError."""
    rules = split_args(text[1:-1])
    if rules is None:
        raise RuleError(SYNTAX_ERROR)
    selector = Selector(commands, all_channels=all_channels)
    for rule in filter(None, rules):
        selector.apply(rule)
    return selector


def joined(words: Sequence[bytes]) -> list[bytes]:
    """joined([b"on", b"(+get", b"~a*)"]) -> [b"on", b"(+get ~a*)"]: selectors may come in parts.

    Raises RuleError where one isn't closed.
    """
    rules: list[bytes] = []
    parts: list[bytes] = []
    for word in words:
        if parts or (word[:1] == b"(" and word[-1:] != b")"):
            parts.append(word)
            if len(parts) > 1 and word[-1:] == b")":
                rules.append(b" ".join(parts))
                parts = []
        else:
            rules.append(word)
    if parts:
        start = parts[0].decode("utf-8", "surrogateescape")
        raise RuleError(f"Unmatched parenthesis in acl selector starting at '{start}'.")
    return rules


def _check_blanks(text: bytes) -> None:
    if has_blanks(text):
        raise RuleError(SYNTAX_ERROR)


def has_blanks(text: bytes) -> bool:
    """has_blanks(b"a b") -> True: it can't be a user's name, or a pattern."""
    return any(byte in BLANKS for byte in text)
