"""An ACL user: a name, password hashes and selectors (Redis: acl.c)."""

import hmac
import re
from hashlib import sha256

from ..command import Command, CommandTable
from ..interfaces import Denial, Patterns, Permit
from .database_rules import names_databases
from .rules import CHANNEL_COMMANDS, Permission, RuleError, Selector, format_selector, parse_selector

_HASH = re.compile(rb"[0-9a-f]{64}")
_FULL = Permission.READ | Permission.WRITE


def hash_password(password: bytes) -> bytes:
    """Return the hexadecimal SHA-256 digest of a password, as used in `#` rules."""
    return sha256(password).hexdigest().encode()


class User:
    """An ACL user. A new user is disabled and has no permissions."""

    __slots__ = (
        "_line",
        "_table",
        "enabled",
        "is_unrestricted",
        "name",
        "nopass",
        "passwords",
        "permissions_id",
        "permits",
        "reads_all_data",
        "sanitizes",
        "selectors",
    )

    def __init__(self, name: bytes, table: CommandTable, *, all_channels: bool = False) -> None:
        self.name = name
        self._table = table
        self._line = b""
        self.enabled = False
        self.nopass = False
        self.sanitizes = True
        """The sanitize-payload flag. It is stored only to be reported."""
        self.passwords: dict[bytes, None] = {}
        self.selectors = [Selector(table, all_channels=all_channels)]
        self.is_unrestricted = False
        self.reads_all_data = False
        """Whether `can_read` always holds."""
        self.permits: dict[int, dict[bytes, Permit]] = {}
        """The commands that have been admitted under these rules. See `permits`."""
        self.permissions_id = object()
        """Replaced whenever the selectors change. No other user has the same one, even under the same name."""

    def adopt_rules(self, other: User) -> None:
        """Adopt the rules of `other`, which must not be used afterwards."""
        if [*map(Selector.describe, self.selectors)] == [*map(Selector.describe, other.selectors)]:
            other.permissions_id = self.permissions_id
        for name in self.__slots__:
            if name != "name":
                setattr(self, name, getattr(other, name))

    def copy(self) -> User:
        """Return a copy of the rules, which can be changed and then committed with `adopt_rules`."""
        other = User(self.name, self._table)
        other.enabled, other.nopass, other.sanitizes = self.enabled, self.nopass, self.sanitizes
        other.passwords = {**self.passwords}
        other.selectors = [selector.copy() for selector in self.selectors]
        return other

    def with_password(self, password: bytes) -> User:
        """Return a copy that has only this password, or needs none if it is empty (`requirepass`)."""
        other = self.copy()
        other.nopass, other.passwords = not password, {hash_password(password): None} if password else {}
        other.update()
        return other

    # -- Rules

    def apply(self, rule: bytes, *, all_channels: bool) -> None:
        """Apply one ACL SETUSER rule, or raise RuleError. Call `update` afterwards.

        `all_channels` is the acl-pubsub-default setting for new selectors.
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
            self.passwords[_parse_hash(rule)] = None
            self.nopass = False
        elif sign in (b"<", b"!"):
            if _parse_hash(rule) not in self.passwords:
                raise RuleError("The password you are trying to remove from the user does not exist")
            del self.passwords[_parse_hash(rule)]
        elif sign == b"(" and rule[-1:] == b")":
            self.selectors.append(parse_selector(rule, self._table, all_channels=all_channels))
        elif word == b"clearselectors":
            del self.selectors[1:]
        elif word == b"reset":
            self.adopt_rules(User(self.name, self._table, all_channels=all_channels))
        elif rule:
            self.selectors[0].apply(rule)

    @property
    def flags(self) -> list[bytes]:
        """The flags in the order of ACL GETUSER."""
        return [
            b"on" if self.enabled else b"off",
            *([b"nopass"] if self.nopass else []),
            b"sanitize-payload" if self.sanitizes else b"skip-sanitize-payload",
        ]

    def describe(self) -> bytes:
        """Return all rules in the format of ACL LIST."""
        words = [*self.flags, *(b"#" + each for each in self.passwords), self.selectors[0].describe()]
        return b" ".join([*words, *map(format_selector, self.selectors[1:])])

    @property
    def line(self) -> bytes:
        """Its line in ACL LIST and in an ACL file."""
        self._line = self._line or b"user %b %b" % (self.name, self.describe())
        return self._line

    # -- Permission checks

    def accepts(self, password: bytes) -> bool:
        """Return whether the user can log in with `password`. The comparison takes constant time."""
        digest = hash_password(password)
        match_count = sum([hmac.compare_digest(digest, each) for each in self.passwords])
        return self.enabled and (self.nopass or match_count > 0)

    @property
    def needs_password(self) -> bool:
        """Whether a client must authenticate to act as this user."""
        return not (self.enabled and self.nopass)

    def credentials_digest(self) -> bytes:
        """Return a hash of everything that decides whether a login as this user succeeds."""
        return sha256(b"%d%d%b" % (self.enabled, self.nopass, b"".join(sorted(self.passwords)))).digest()

    def rules_digest(self) -> bytes:
        """Return a hash of the user's permissions."""
        return sha256(b"\n".join(selector.describe() for selector in self.selectors)).digest()

    def denial(self, command: Command, args: list[bytes], database: int) -> Denial | None:
        """Return why the command is denied in `database`, or None if it is allowed. O(keys * patterns)."""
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
        """Return whether one selector allows both the command and reading any key, as SORT BY requires."""
        accesses = command.key_accesses(args)
        return any(
            selector.allows_every_key(Permission.READ) and selector.denial(command, args, accesses, database) is None
            for selector in self.selectors
        )

    def allows_keys(
        self, command: Command, args: list[bytes], database: int, name: bytes | None, *, is_prefix: bool, write: bool
    ) -> bool:
        """Return whether one selector allows both the command and reading, or also writing, a key or a whole prefix.

        None stands for all non-empty keys.
        """
        wanted = _FULL if write else Permission.READ
        return any(
            each.allows_prefix(name, wanted) if is_prefix or name is None else each.allows_key(name, wanted)
            for each in self.selectors
            if each.denial(command, args, (), database) is None
        )

    def includes(self, other: User) -> bool:
        """Return whether the user surely has all the permissions of `other`."""
        return all(any(own.includes(each) for own in self.selectors) for each in other.selectors)

    def can_read(self, key: bytes, database: int) -> bool:
        """Return whether one selector allows both the database and reading the key, whatever its commands."""
        return any(
            (each.databases is None or database in each.databases) and each.allows_key(key, Permission.READ)
            for each in self.selectors
        )

    def is_granted(self, name: bytes) -> bool:
        """Return whether the rules allow a command. That matters even for one that needs no permission to run."""
        return any(self._table.original[name] in each.allowed for each in self.selectors)

    def allows_any_command(self, *names: bytes) -> bool:
        """Return whether a selector allows one of these commands, whatever its keys, channels and databases."""
        return any(each.allows_command(self._table.original[name]) for each in self.selectors for name in names)

    def allows_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """Return whether any selector allows the channel or pattern."""
        return any(selector.allows_channel(name, is_pattern=is_pattern) for selector in self.selectors)

    def sufficient_patterns(self, command: Command, database: int) -> Patterns:
        """Return key patterns under which `denial` allows the command with any arguments, or () if there are none."""
        selector = next((each for each in self.selectors if _needs_only_key_check(each, command, database)), None)
        if selector is None:
            return ()
        return _patterns(selector, _FULL if command.writes_keys else Permission.READ) if command.has_keys else None

    def update(self) -> None:
        """Put changed rules into effect."""
        self.is_unrestricted = next((each for each in self.selectors if each.allowed), self.selectors[0]).allows_all
        self.reads_all_data = any(each.all_keys and each.databases is None for each in self.selectors)
        self.permits, self._line = {}, b""


def _parse_hash(rule: bytes) -> bytes:
    """Return the hash that a `>password`, `<password`, `#hash` or `!hash` rule refers to."""
    if rule[:1] in (b">", b"<"):
        return hash_password(rule[1:])
    if _HASH.fullmatch(rule, 1) is None:
        text = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
        raise RuleError(text)
    return rule[1:]


def _patterns(selector: Selector, wanted: Permission) -> Patterns:
    if selector.all_keys:  # As in Redis, the `*` of a rule like `%R~*` does not match the empty key.
        return None
    return tuple(
        pattern
        for pattern, permission in selector.patterns.items()
        if permission & wanted == wanted and b"[" not in pattern and b"\\" not in pattern
    )


def _needs_only_key_check(selector: Selector, command: Command, database: int) -> bool:
    return (
        selector.allows_command(command)
        and (selector.all_channels or command.name not in CHANNEL_COMMANDS)
        and (selector.databases is None or (database in selector.databases and not names_databases(command)))
    )
