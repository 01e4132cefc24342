"""One ACL user: a name, passwords as hashes, and selectors; and what dispatch reads of that (Redis: acl.c).

Law: `update` is called after each change, so that `commands`, `reads` and `writes` say the same as the rules. They only
ever say yes: whatever they leave open is decided by `denial`.
"""

from __future__ import annotations

import hmac
import re
from hashlib import sha256

from ..dispatch.command import Command, CommandTable
from .database_rules import names_databases
from .rules import (
    CHANNEL_COMMANDS,
    Denial,
    Permission,
    RuleError,
    Selector,
    permission_for,
    selector_of,
)

_HASH = re.compile(rb"[0-9a-f]{64}")
_FULL = Permission.READ | Permission.WRITE

Patterns = tuple[bytes, ...] | None
"""One of them has to match a key; None: any key will do. `*` and `?` are all that is special in them."""

_NOTHING: dict[bytes, Command] = {}


def hashed(password: bytes) -> bytes:
    """hashed(b"secret") -> its SHA-256 in hexadecimal digits, as rules have it behind `#`."""
    return sha256(password).hexdigest().encode()


class User:
    """A user. New ones are off, and may do nothing."""

    __slots__ = (
        *("_table", "commands", "databases", "enabled", "name", "nopass", "passwords", "reads", "sanitizes"),
        *("selectors", "writes"),
    )

    def __init__(self, name: bytes, table: CommandTable, *, all_channels: bool = False) -> None:
        self.name = name
        self._table = table
        self.enabled = False
        self.nopass = False
        self.sanitizes = True
        """Whether what it RESTOREs is checked; kept for those who read it."""
        self.passwords: dict[bytes, None] = {}
        self.selectors = [Selector(table, all_channels=all_channels)]
        self.commands: dict[bytes, Command] = {}
        """By name, what it may call without another thought, given that database and keys are right."""
        self.databases: frozenset[int] | None = None
        """Where it may; None: everywhere."""
        self.reads: Patterns = ()
        """The keys with which it may call those of `commands` that don't write."""
        self.writes: Patterns = ()
        """The keys for those that write."""

    def take(self, other: User) -> None:
        """take(other): it may do from now on what the other one may, which nobody uses any more."""
        for name in self.__slots__:
            if name != "name":
                setattr(self, name, getattr(other, name))

    def copy(self) -> User:
        """copy() -> another one with its rules, to change and `take`."""
        other = User(self.name, self._table)
        other.enabled, other.nopass, other.sanitizes = self.enabled, self.nopass, self.sanitizes
        other.passwords = {**self.passwords}
        other.selectors = [selector.copy() for selector in self.selectors]
        return other

    # -- rules

    def apply(self, rule: bytes, *, all_channels: bool) -> None:
        """apply(b">secret", all_channels=...) -> as ACL SETUSER does; RuleError. `update` has to follow.

        `all_channels`: what acl-pubsub-default says of new selectors.
        """
        word, sign = rule.lower(), rule[:1]
        if word in (b"on", b"off"):
            self.enabled = word == b"on"
        elif word in (b"skip-sanitize-payload", b"sanitize-payload"):
            self.sanitizes = word == b"sanitize-payload"
        elif word in (b"nopass", b"resetpass"):
            self.nopass = word == b"nopass"
            self.passwords.clear()
        elif sign in (b">", b"#"):
            self.passwords[_hash_in(rule)] = None
            self.nopass = False
        elif sign in (b"<", b"!"):
            if _hash_in(rule) not in self.passwords:
                raise RuleError("The password you are trying to remove from the user does not exist")
            del self.passwords[_hash_in(rule)]
        elif sign == b"(" and rule[-1:] == b")":
            self.selectors.append(selector_of(rule, self._table, all_channels=all_channels))
        elif word == b"clearselectors":
            del self.selectors[1:]
        elif word == b"reset":
            self.take(User(self.name, self._table, all_channels=all_channels))
        elif rule:
            self.selectors[0].apply(rule)

    @property
    def flags(self) -> list[bytes]:
        """flags -> [b"on", b"nopass", b"sanitize-payload"], in the order in which ACL GETUSER shows them."""
        return [
            b"on" if self.enabled else b"off",
            *([b"nopass"] if self.nopass else []),
            b"sanitize-payload" if self.sanitizes else b"skip-sanitize-payload",
        ]

    def describe(self) -> bytes:
        """describe() -> all its rules: b"on #2bb8... sanitize-payload ~a* resetchannels -@all +get"."""
        words = [*self.flags, *(b"#" + each for each in self.passwords), self.selectors[0].describe()]
        return b" ".join([*words, *(b"(%b)" % selector.describe() for selector in self.selectors[1:])])

    # -- decisions

    def accepts(self, password: bytes) -> bool:
        """accepts(password) -> whether it can log in with it. Takes as long for a wrong one as for a right one."""
        digest = hashed(password)
        right = sum([hmac.compare_digest(digest, each) for each in self.passwords])
        return self.enabled and (self.nopass or right > 0)

    @property
    def needs_password(self) -> bool:
        """needs_password -> whether who is to be this user has to log in."""
        return not (self.enabled and self.nopass)

    def denial(self, command: Command, args: list[bytes], database: int) -> Denial | None:
        """denial(command, args, the selected database) -> why it may not; None: it may. O(keys * patterns)."""
        limits_keys = command.has_keys and not all(selector.all_keys for selector in self.selectors)
        accesses = command.key_accesses(args) if limits_keys else ()
        denials = []
        for selector in self.selectors:
            denial = selector.denial(command, args, accesses, database)
            if denial is None:
                return None
            denials.append(denial)
        return max(denials)

    def reads_every_key(self, command: Command, args: list[bytes], database: int) -> bool:
        """reads_every_key(command, args, database) -> whether it may run that, and read any key besides (SORT BY)."""
        accesses = command.key_accesses(args)
        return any(
            selector.allows_every_key(Permission.READ) and selector.denial(command, args, accesses, database) is None
            for selector in self.selectors
        )

    def allows_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """allows_channel(name, is_pattern=...) -> whether it may listen to that channel, or pattern."""
        return any(selector.allows_channel(name, is_pattern=is_pattern) for selector in self.selectors)

    # -- what dispatch reads

    def fast_path_rules(self, database: int) -> tuple[dict[bytes, Command], Patterns, Patterns]:
        """fast_path_rules(the selected database) -> `commands`, if they may be called there, `reads` and `writes`."""
        is_free = self.databases is None or database in self.databases
        return self.commands if is_free else _NOTHING, self.reads, self.writes

    def update(self) -> None:
        """update(): works out anew what needs no `denial`. O(commands)."""
        selector = next((each for each in self.selectors if each.allowed), self.selectors[0])
        if selector.allows_all:
            self.commands, self.databases, self.reads, self.writes = self._table.by_name, None, None, None
            return
        self.databases = selector.databases
        self.reads = _patterns(selector, Permission.READ)
        self.writes = _patterns(selector, _FULL)
        self.commands = {name: command for name, command in self._table.by_name.items() if _is_plain(selector, command)}


def _hash_in(rule: bytes) -> bytes:
    """What `>password`, `<password`, `#hash` and `!hash` stand for."""
    if rule[:1] in (b">", b"<"):
        return hashed(rule[1:])
    if _HASH.fullmatch(rule, 1) is None:
        text = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
        raise RuleError(text)
    return rule[1:]


def _patterns(selector: Selector, wanted: Permission) -> Patterns:
    if selector.allows_every_key(wanted):
        return None
    return tuple(
        pattern
        for pattern, permission in selector.patterns.items()
        if permission & wanted == wanted and b"[" not in pattern and b"\\" not in pattern
    )


def _is_plain(selector: Selector, command: Command) -> bool:
    """Whether the selector allows the command, whatever its arguments, if database and keys are right."""
    if not selector.allows_command(command):
        return False
    if not selector.all_channels and command.name in CHANNEL_COMMANDS:
        return False
    if selector.databases is not None and (names_databases(command) or command.name == "reset"):
        return False  # what goes to another database is looked at, and what follows it
    if selector.all_keys or not command.has_keys:
        return True
    may_write = any(permission_for(spec.flags) & Permission.WRITE for spec in command.key_specs)
    has_plain_keys = command.single_key or command.key_first or command.key_count
    return bool(has_plain_keys) and (command.is_write or not may_write)
