"""ACL selectors: parsing, describing and checking the rules of ACL SETUSER (Redis: acl.c).

Rules apply from left to right and are resolved to a set of commands when they are set, so a check costs one set lookup
plus pattern matching for each key. Parsing a selector's description gives an equivalent selector.
"""

from collections.abc import Iterable, Sequence
from enum import IntFlag
from functools import lru_cache

from ...protocol.arguments.glob import matches, matches_all_with_prefix
from ...protocol.quoting import quote, quote_if_needed, split_args
from ..command import WRITING_KEY_FLAGS, Command, CommandTable, KeyAccess
from ..interfaces import Denial, Reason
from .absent_commands import is_absent
from .categories import all_categories, find_category
from .database_rules import databases_used, parse_databases

BLANKS = b" \t\n\v\f\r\0"
"""Bytes that are forbidden in user names and patterns, because the rule line could not be parsed again."""


class Permission(IntFlag):
    """Access rights to a key."""

    NONE = 0
    READ = 1
    WRITE = 2


_PERMISSIONS = {b"R": Permission.READ, b"W": Permission.WRITE}
_SIGNS = {Permission.READ | Permission.WRITE: b"~", Permission.READ: b"%R~", Permission.WRITE: b"%W~"}

SYNTAX_ERROR = "Syntax error"
_PATTERN_AFTER_WILDCARD = (
    "Adding a pattern after the * pattern (or the '{0}' flag) is not valid and does not have any effect. "
    "Try '{1}' to start with an empty list of {2}"
)


@lru_cache
def permission_for(flags: str) -> Permission:
    """Return the permissions that a key spec's flags require. Reading only metadata requires none."""
    words = {*flags.split()}
    return (Permission.READ if "access" in words else Permission.NONE) | (
        Permission.NONE if words.isdisjoint(WRITING_KEY_FLAGS) else Permission.WRITE
    )


class RuleError(Exception):
    """A rule is invalid. The message matches Redis's."""


class UnknownCommandError(RuleError):
    """A rule names a command or a category that does not exist."""

    def __init__(self) -> None:
        super().__init__("Unknown command or category name in ACL")


CHANNEL_COMMANDS = {
    "subscribe": False,
    "ssubscribe": False,
    "psubscribe": True,
    "publish": False,
    "spublish": False,
}
"""Maps commands that take channels to whether those are patterns. Unsubscribing needs no permission."""


def channel_positions(command: Command, args: Sequence[bytes]) -> range:
    """Return the positions of the command's channel arguments."""
    return range(1, 2 if command.name.endswith("publish") else len(args))


class Selector:
    """A set of ACL rules. A user has one or more, and may run a command if any of them allows it."""

    __slots__ = (
        "_commands",
        "all_channels",
        "all_keys",
        "allowed",
        "allows_future_commands",
        "channels",
        "databases",
        "first_arguments",
        "patterns",
        "rules",
    )

    def __init__(self, commands: CommandTable, *, all_channels: bool = False) -> None:
        """Create a selector that allows no commands or keys. `all_channels` comes from acl-pubsub-default."""
        self._commands = commands
        self.allowed: set[Command] = set()
        self.first_arguments: dict[Command, set[bytes]] = {}
        """First arguments with which otherwise forbidden commands are allowed, as in `+select|0`."""
        self.allows_future_commands = False
        """Whether the rules start from +@all, which includes commands added in later versions."""
        self.rules: list[bytes] = []
        """The command rules since the last +@all or -@all."""
        self.all_keys = False
        self.patterns: dict[bytes, Permission] = {}
        self.all_channels = all_channels
        self.channels: dict[bytes, None] = {}
        self.databases: frozenset[int] | None = None
        """The allowed databases, or None for all."""

    def copy(self) -> Selector:
        other = Selector(self._commands, all_channels=self.all_channels)
        other.allowed, other.allows_future_commands, other.rules = (
            {*self.allowed},
            self.allows_future_commands,
            [*self.rules],
        )
        other.first_arguments = {command: {*words} for command, words in self.first_arguments.items()}
        other.all_keys, other.patterns, other.channels = self.all_keys, {**self.patterns}, {**self.channels}
        other.databases = self.databases
        return other

    def includes(self, other: Selector) -> bool:
        """Return whether this surely allows all that `other` does. Patterns are compared as text."""
        has_commands = other.allowed <= self.allowed and all(
            command in self.allowed or words <= self.first_arguments.get(command, set())
            for command, words in other.first_arguments.items()
        )
        has_patterns = all(
            each & self.patterns.get(name, Permission.NONE) == each for name, each in other.patterns.items()
        )
        return (
            has_commands
            and (self.all_keys or (not other.all_keys and has_patterns))
            and (self.all_channels or (not other.all_channels and other.channels.keys() <= self.channels.keys()))
            and (self.databases is None or (other.databases is not None and other.databases <= self.databases))
        )

    # -- Rules

    def apply(self, rule: bytes) -> None:
        """Apply one rule, such as `+get`. On RuleError, the selector is unchanged."""
        word = rule.lower()
        if word in (b"allkeys", b"~*", b"resetkeys"):
            self.all_keys = word != b"resetkeys"
            self.patterns.clear()
        elif word in (b"allchannels", b"&*", b"resetchannels"):
            self.all_channels = word != b"resetchannels"
            self.channels.clear()
        elif word in (b"allcommands", b"+@all", b"nocommands", b"-@all"):
            self.allows_future_commands = word in (b"allcommands", b"+@all")
            self.allowed = {*self._commands.original.values()} if self.allows_future_commands else set()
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
            self._apply_category_rule(word)
        elif rule[:1] in (b"+", b"-"):
            self._apply_command_rule(word)
        else:
            raise RuleError(SYNTAX_ERROR)

    def reapply_command_rules(self) -> None:
        """Apply the command rules again, after commands have been added or removed."""
        for rule in (b"+@all" if self.allows_future_commands else b"-@all", *self.rules):
            self.apply(rule)

    def _allow_keys(self, rule: bytes) -> None:
        if self.all_keys:
            raise RuleError(_PATTERN_AFTER_WILDCARD.format("allkeys", "resetkeys", "patterns"))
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
            raise RuleError(_PATTERN_AFTER_WILDCARD.format("allchannels", "resetchannels", "channels"))
        _check_blanks(pattern)
        self.channels[pattern] = None

    def _apply_category_rule(self, rule: bytes) -> None:
        category = rule[2:].decode("utf-8", "replace")
        if category not in all_categories() and not is_absent(rule[1:], self._commands):
            raise UnknownCommandError
        commands = find_category(self._commands, category)
        self.allowed = self.allowed | commands if rule[:1] == b"+" else self.allowed - commands
        self.first_arguments = {each: words for each, words in self.first_arguments.items() if each not in commands}
        self._record_rule(rule)

    def _apply_command_rule(self, rule: bytes) -> None:
        find = self._commands.original.get
        name, bar, argument = rule[1:].rpartition(b"|")
        command = find(rule[1:])
        if command is not None:
            self._set_allowed(command, rule[:1] == b"+")
        elif is_absent(rule[1:], self._commands):
            _check_blanks(rule)
        elif rule[:1] == b"-" or not bar or (parent := find(name)) is None or parent.subcommands:
            raise UnknownCommandError
        elif parent.parent is not None:
            raise RuleError("Allowing first-arg of a subcommand is not supported")
        elif not argument or has_blanks(argument):
            raise RuleError(SYNTAX_ERROR)
        else:
            self.first_arguments.setdefault(parent, set()).add(argument)
        self._record_rule(rule)

    def _set_allowed(self, command: Command, allow: bool) -> None:
        """Allow or forbid a command together with its subcommands."""
        self.first_arguments.pop(command, None)
        (self.allowed.update if allow else self.allowed.difference_update)((command, *command.subcommands.values()))

    def _record_rule(self, rule: bytes) -> None:
        """Record a rule, dropping earlier rules for the same name or its subcommands."""
        name = rule[1:]
        self.rules = [old for old in self.rules if old[1:] != name and not old[1:].startswith(name + b"|")]
        self.rules.append(rule)

    # -- Description

    @property
    def commands_text(self) -> bytes:
        """The command rules, such as `-@all +get`."""
        return b" ".join([b"+@all" if self.allows_future_commands else b"-@all", *self.rules])

    @property
    def keys_text(self) -> bytes:
        """The key rules, such as `~a* %R~b*`."""
        if self.all_keys:
            return b"~*"
        rules = (_SIGNS[permission] + pattern for pattern, permission in self.patterns.items())
        return b" ".join(b"%RW~*" if rule == b"~*" else rule for rule in rules)  # No pattern may follow `~*`.

    @property
    def channels_text(self) -> bytes:
        """The channel rules, such as `&news.*`."""
        return b"&*" if self.all_channels else b" ".join(b"&" + pattern for pattern in self.channels)

    @property
    def databases_text(self) -> bytes:
        """The database rule, such as `db=0,2`. Empty if all databases are allowed."""
        if self.databases is None:
            return b""
        return b"db=" + b",".join(b"%d" % each for each in sorted(self.databases)) if self.databases else b"resetdbs"

    def describe(self) -> bytes:
        """Return all rules in the format of ACL LIST."""
        channels = self.channels_text
        if not self.all_channels:
            channels = b"resetchannels " + channels
        parts = (self.keys_text, channels.rstrip(b" "), self.databases_text, self.commands_text)
        return b" ".join(filter(None, parts))

    # -- Permission checks

    @property
    def allows_all(self) -> bool:
        """Whether the selector has no restrictions."""
        is_unrestricted = self.all_keys and self.all_channels and self.databases is None
        return is_unrestricted and len(self.allowed) == len({*self._commands.original.values()})

    def allows_command(self, command: Command) -> bool:
        """Return whether the command is allowed. Commands that need no login always are."""
        return command in self.allowed or "no_auth" in command.flags

    def allows_key(self, key: bytes, wanted: Permission) -> bool:
        """Return whether the selector grants `wanted` on the key. O(patterns)."""
        return self.all_keys or any(
            permission & wanted == wanted and matches(pattern, key) for pattern, permission in self.patterns.items()
        )

    def allows_every_key(self, wanted: Permission) -> bool:
        """Return whether the selector grants `wanted` on all keys."""
        return self.all_keys or self.patterns.get(b"*", Permission.NONE) & wanted == wanted

    def allows_prefix(self, prefix: bytes | None, wanted: Permission) -> bool:
        """Return whether one pattern grants `wanted` on all keys with `prefix`, or for None on all non-empty keys."""
        if prefix is None:
            return self.allows_every_key(wanted)
        return self.all_keys or any(
            permission & wanted == wanted and matches_all_with_prefix(pattern, prefix)
            for pattern, permission in self.patterns.items()
        )

    def allows_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """Return whether the channel is allowed. A pattern must equal one of the allowed patterns."""
        if self.all_channels:
            return True
        return name in self.channels if is_pattern else any(matches(pattern, name) for pattern in self.channels)

    def denial(
        self, command: Command, args: Sequence[bytes], accesses: Iterable[KeyAccess], database: int
    ) -> Denial | None:
        """Return why the command is denied in the selected `database`, or None if it is allowed."""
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


def format_selector(selector: Selector) -> bytes:
    """Return the text from which `merge_selector_args` and `parse_selector` make an equal selector."""
    rules = selector.describe().split(b" ")
    return b"(%b)" % b" ".join(quote(rule) if rule.endswith(b")") else quote_if_needed(rule) for rule in rules)


def parse_selector(string: bytes, commands: CommandTable, *, all_channels: bool) -> Selector:
    """Parse a parenthesized selector, such as `(+get ~a*)`. Raises RuleError."""
    rules = split_args(string[1:-1])
    if rules is None:
        raise RuleError(SYNTAX_ERROR)
    selector = Selector(commands, all_channels=all_channels)
    for rule in filter(None, rules):
        selector.apply(rule)
    return selector


def merge_selector_args(words: Sequence[bytes]) -> list[bytes]:
    """Join selectors that span several arguments, such as `(+get` and `~a*)`, into single rules.

    Raises:
        RuleError: If a parenthesis is not closed.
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


def _check_blanks(string: bytes) -> None:
    if has_blanks(string):
        raise RuleError(SYNTAX_ERROR)


def has_blanks(string: bytes) -> bool:
    """Return whether `string` contains whitespace or NUL, which user names and patterns must not."""
    return any(byte in BLANKS for byte in string)
