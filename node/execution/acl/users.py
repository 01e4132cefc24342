"""The server's ACL users, from redis.conf, the ACL file and ACL SETUSER.

The default user always exists and is the same object for the server's lifetime. Changes are atomic.
"""

import ipaddress
import logging
import os
from collections.abc import Container, Iterable, Iterator
from pathlib import PurePath

from ...config.config import Config, ConfigFileError
from ...host.clock import Clock
from ...host.files import write_atomically
from ...host.logging import user_data
from ...host.system import HOST
from ...protocol.errors import CommandError, as_text
from ..client import CLIENT_AUTH, CLIENT_CLOSING, CLIENT_MONITOR, CLIENT_REPLICA, CLIENT_TRACKING, Client
from ..command import Command, CommandTable
from ..interfaces import Reason
from ..secrets import REDACTED, redact
from .categories import acl_categories
from .file import read_lines
from .log import AclLog
from .login_throttle import LoginThrottle
from .rules import RuleError, UnknownCommandError, has_blanks, merge_selector_args
from .user import User

log = logging.getLogger("pyredis")

DEFAULT_USER = b"default"
_UNRESTRICTED_RULES = (b"+@all", b"~*", b"&*", b"on", b"nopass")
_SECRET_SIGNS = (b">", b"<", b"#", b"!")
_CONFLICTING_SOURCES = (
    "Configuring Redis with users defined in redis.conf and at the same setting an ACL file path is invalid. This"
    " setup is very likely to lead to configuration errors and security holes, please define either an ACL file or"
    " declare users directly in your redis.conf, but not both."
)
_PASSWORD_OVERRIDDEN = (
    "'requirepass' is set, but {}, so clients would need no password. Define 'user default' there with a password or"
    " as 'off', or remove 'requirepass'."
)
_FEEDS = {CLIENT_MONITOR: (b"monitor",), CLIENT_REPLICA: (b"psync", b"sync"), CLIENT_TRACKING: (b"client|tracking",)}
"""The flags of clients that keep receiving data, and the commands that start that."""
_DENIED = {
    Reason.COMMAND: ("", "execute the command or subcommand"),
    Reason.KEY: ("a key", "touch the specified keys"),
    Reason.CHANNEL: ("a channel", "access one of the channels used as arguments"),
    Reason.DATABASE: ("database", "access the database"),
}
"""Wording for NOPERM errors: (the object, for a direct call; the action, for EXEC)."""


class Users:
    """All users by name. Raises ConfigFileError if the configured users are invalid."""

    def __init__(self, config: Config, clock: Clock, table: CommandTable, clients: dict[int, Client]) -> None:
        self._config = config
        self._table = table
        self._clients = clients
        self.log = AclLog(config, clock)
        self.login_throttle = LoginThrottle()
        self.default = self._create_unrestricted(DEFAULT_USER)
        self.superuser = self._create_unrestricted(b"(superuser)")
        """The user that replicated and replayed commands run as. Clients cannot log in as it."""
        self._by_name = {DEFAULT_USER: self.default}
        self.set_default_password()
        self._config.on_change("requirepass", self.set_default_password)
        self._load_configured()

    def __iter__(self) -> Iterator[User]:
        """Iterate over the users in name order."""
        return (self._by_name[name] for name in sorted(self._by_name))

    def get(self, name: bytes) -> User | None:
        return self._by_name.get(name)

    def lines(self) -> list[bytes]:
        """Return one line per user, in the format of ACL LIST and the ACL file."""
        return [user.line for user in self]

    # -- Changes

    @property
    def _all_channels(self) -> bool:
        return bool(self._config.acl_pubsub_default == "allchannels")

    def _create_unrestricted(self, name: bytes) -> User:
        user = User(name, self._table)
        for rule in _UNRESTRICTED_RULES:
            user.apply(rule, all_channels=True)
        user.update()
        return user

    def set(self, name: bytes, words: list[bytes]) -> None:
        """Create or modify a user (ACL SETUSER). On CommandError, nothing is changed."""
        if has_blanks(name):
            raise CommandError("Usernames can't contain spaces or null characters")
        user = self._by_name.get(name)
        changed = user.copy() if user is not None else self._create_user(name)
        try:
            rules = merge_selector_args(words)
        except RuleError as error:
            raise CommandError(str(error)) from None
        for rule in rules:
            try:
                changed.apply(rule, all_channels=self._all_channels)
            except RuleError as error:
                raise CommandError(f"Error in ACL SETUSER modifier '{_redact(rule)}': {error}") from None
        changed.update()
        self._store(changed)

    def _store(self, changed: User) -> None:
        """Add a user, or give its rules to the existing one, whose clients stay logged in."""
        user = self._by_name.setdefault(changed.name, changed)
        if user is not changed:
            for client in [*self._clients.values()]:
                if client.user is user and client.tracking is not None:
                    client.tracking.flush()
            user.adopt_rules(changed)
            self._close_forbidden_feeds(user)
        if user is self.default and not user.needs_password:
            self._config.requirepass = ""  # CONFIG REWRITE must not write a file that contradicts itself.
            self._authenticate_all_if_nopass()

    def _create_user(self, name: bytes) -> User:
        return User(name, self._table, all_channels=self._all_channels)

    def delete(self, names: Iterable[bytes]) -> int:
        """Delete users, disconnect their clients and return how many existed. The default user is an error."""
        names = [*names]
        if DEFAULT_USER in names:
            raise CommandError("The 'default' user cannot be removed")
        removed = [self._by_name.pop(name) for name in dict.fromkeys(names) if name in self._by_name]
        self._close_clients(removed)
        return len(removed)

    def reapply_rules(self) -> None:
        """Update all permissions after commands have been added or removed."""
        for user in (self.superuser, *self._by_name.values()):
            for selector in user.selectors:
                selector.reapply_command_rules()
            user.update()

    def has_rule_for(self, module: str) -> bool:
        """Return whether any user's rules name a command or a category that only this module has."""
        own: set[bytes] = set()
        others: set[bytes] = set()
        for name, command in self._table.original.items():
            categories = (b"@" + each.encode() for each in acl_categories(command))
            (own if command.module == module else others).update([name], categories)
        rules = (rule for user in self for selector in user.selectors for rule in selector.rules)
        return not (own - others).isdisjoint(rule[1:].partition(b"|")[0] for rule in rules)

    def set_default_password(self) -> None:
        """Apply `requirepass` to the default user. Later ACL rules can override it."""
        password = self._config.requirepass.encode("utf-8", "surrogateescape")
        self.default.adopt_rules(self.default.with_password(password))
        self._authenticate_all_if_nopass()

    # -- Clients

    def allows_host(self, host: str) -> bool:
        """Return whether protected mode allows connections from this address."""
        return not (self._config.protected_mode and self.default.nopass) or ipaddress.ip_address(host).is_loopback

    def _authenticate_all_if_nopass(self) -> None:
        """Mark all clients as authenticated if the default user needs no password."""
        if not self.default.needs_password:
            for client in self._clients.values():
                set_authenticated(client, True)

    def _close_clients(self, removed: list[User]) -> None:
        for user in removed:  # The rest of a running transaction has no permissions, not those of the default user.
            user.adopt_rules(self._create_user(user.name))
        for client in [*self._clients.values()]:
            if client.user in removed:
                set_authenticated(client, False)
                _disconnect(client, "user deleted")

    def log_out(self, users: Container[object]) -> None:
        """Disconnect the clients that are logged in as these users."""
        for client in [*self._clients.values()]:
            if client.authenticated and client.user in users:
                set_authenticated(client, False)
                _disconnect(client, "login revoked")

    def _close_forbidden_feeds(self, user: User) -> None:
        """Disconnect the user's clients that receive what is now forbidden (Redis: ACLKillPubsubClientsIfNeeded)."""
        for client in [each for each in self._clients.values() if each.user is user]:
            if any(client.flags & flag and not user.allows_any_command(*names) for flag, names in _FEEDS.items()):
                _disconnect(client, "command no longer allowed")
            elif not all(
                user.allows_channel(name, is_pattern=kind == b"p")
                for kind, names in client.subscriptions.items()
                for name in names
            ):
                _disconnect(client, "channel no longer allowed")

    # -- Files

    def _load_configured(self) -> None:
        """Load the `user` lines of redis.conf, or the ACL file."""
        config = self._config
        if config.aclfile and config.users:
            raise ConfigFileError(_CONFLICTING_SOURCES)
        for name, words in config.users.items():
            user = self._parse_configured_user(name, words)
            self.default.adopt_rules(user) if name == DEFAULT_USER else self._by_name.update({name: user})
            if not user.enabled:
                log.info(
                    "The user '%s' is disabled (there is no 'on' modifier in the user description). Make sure this is"
                    " not a configuration error.",
                    user_data(as_text(name)),
                )
        if config.requirepass and not self.default.needs_password:
            raise ConfigFileError(_PASSWORD_OVERRIDDEN.format("the configuration gives the default user 'nopass'"))
        if config.aclfile:
            try:
                self.load()
            except CommandError as error:
                raise ConfigFileError(f"Aborting Redis startup because of ACL errors: {error.message}") from None

    def _parse_configured_user(self, name: bytes, words: list[bytes]) -> User:
        if has_blanks(name):
            raise ConfigFileError("Spaces not allowed in ACL usernames")
        user = self._create_user(name)
        rule = b""
        try:
            for rule in merge_selector_args(words):
                user.apply(rule, all_channels=self._all_channels)
        except RuleError as error:
            shown = as_text(rule if rule.startswith((b"+", b"-")) else REDACTED)  # A password may lack its sign.
            text = f"Error loading ACL rule '{shown}' for the user named '{as_text(name)}': {error}"
            raise ConfigFileError(text) from None
        user.update()
        return user

    def load(self) -> None:
        """Replace all users with those in the ACL file, and disconnect the clients of those that it lacks.

        Raises:
            CommandError: Listing every error in the file. Nothing is changed.
        """
        path = self._config.aclfile
        try:
            content = HOST.read_file(path)
        except OSError as error:
            raise CommandError(f"Error loading ACLs, opening file '{path}': {error.strerror}") from None
        found = self.parse(content, path)
        is_protected = self._config.cluster_enabled and self.default.needs_password and not self._config.requirepass
        if is_protected and DEFAULT_USER not in found:  # Its password may come from the catalog.
            raise CommandError(f"The aclfile {path} does not define the default user, so it would lose its password")
        cause = "gives the default user 'nopass'" if DEFAULT_USER in found else "does not define the default user"
        default = found.setdefault(DEFAULT_USER, self._create_unrestricted(DEFAULT_USER))
        if self._config.requirepass and not default.needs_password:
            raise CommandError(_PASSWORD_OVERRIDDEN.format(f"the aclfile {path} {cause}"))
        self.replace_all(found)

    def parse(self, content: bytes, source: str) -> dict[bytes, User]:
        """Return the users of an ACL file, or raise CommandError. Unchanged ones may be the live objects."""
        found: dict[bytes, User] = {}
        errors = ""
        for number, line in read_lines(content):
            errors += self._read_line(line, f"{source}:{number}", number, found)
        if errors:
            end = "WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
            raise CommandError(errors + end)
        return found

    def replace_all(self, found: dict[bytes, User]) -> None:
        """Keep only these users, which must include the default one."""
        self.delete(self._by_name.keys() - found.keys())
        for user in found.values():
            self._store(user)

    def _read_line(self, line: bytes, location: str, number: int, found: dict[bytes, User]) -> str:
        """Parse a line into `found`. Return its error messages, or an empty string if it is valid."""
        words = line.split(b" ")
        if words[0] != b"user" or len(words) < 2:
            return f"{location} should start with user keyword followed by the username. "
        name = words[1]
        if has_blanks(name):
            return f"'{location}: username '{as_text(name)}' contains invalid characters. "
        if name in found:
            return f"WARNING: Duplicate user '{as_text(name)}' found on line {number}. "
        if name in self._by_name and self._by_name[name].line == line:
            found[name] = self._by_name[name]
            return ""
        user = found[name] = self._create_user(name)
        errors: dict[str, None] = {}
        try:
            rules = merge_selector_args(words[2:])
        except RuleError:
            return f"{location}: Unmatched parenthesis in selector definition."
        for rule in rules:
            try:
                user.apply(rule.strip(b"\t\r\n"), all_channels=self._all_channels)
            except RuleError as error:
                if isinstance(error, UnknownCommandError):
                    errors[f"{location}: Error in applying operation '{as_text(rule)}': {error}. "] = None
                elif not errors:
                    errors[f"{location}: {error}. "] = None
        user.update()
        return "".join(errors)

    def save(self) -> None:
        """Write the users to the ACL file atomically. Raises CommandError on failure."""
        path = PurePath(self._config.aclfile)
        try:
            write_atomically(path, (line + b"\n" for line in self.lines()))
        except OSError as error:
            log.warning("Writing ACL file for ACL SAVE: %s", os.strerror(error.errno or 0))
            text = "There was an error trying to save the ACLs. Please check the server logs for more information"
            raise CommandError(text) from None

    # -- Permission checks

    def check_sentinel(self, client: Client, channel: bytes, *commands: bytes) -> None:
        """Log and raise a NOPERM error for a hello, unless the client may run one of a Sentinel's `commands`."""
        if not client.user.allows_any_command(*commands):
            self.log.add(client, self._table.original[b"publish"], Reason.CHANNEL, channel, client.user.name)
            text = f"No permissions to access a channel: publishing to {as_text(channel)} needs +{as_text(commands[0])}"
            raise CommandError(text, "NOPERM")

    def check_permissions(
        self, client: Client, command: Command, args: list[bytes], queued: bool
    ) -> CommandError | None:
        """Log and return a NOPERM error if the client may not run the command; otherwise return None.

        `queued` means that the command was allowed when it was queued in MULTI.
        """
        denial = client.user.denial(command, args, client.db.index)
        if denial is None:
            return None
        reason, position = denial
        name = command.name
        about = name.encode() if reason is Reason.COMMAND else redact(command, args)[position]
        self.log.add(client, command, reason, about, client.user.name)
        accessed, action = _DENIED[reason]
        if queued:
            text = (
                "ACLs rules changed between the moment the transaction was accumulated and the EXEC call. "
                f"This command is no longer allowed for the following reason: no permission to {action}"
            )
        elif reason is Reason.COMMAND:
            text = f"User {as_text(client.user.name)} has no permissions to run the '{name}' command"
        else:
            text = f"No permissions to access {accessed}"
        return CommandError(text, "NOPERM")


def node_credentials(config: Config) -> tuple[bytes, bytes]:
    """Return the user name and password with which nodes log in to each other. The password may be empty."""
    name, password = (text.encode("utf-8", "surrogateescape") for text in (config.masteruser, config.masterauth))
    return name or DEFAULT_USER, password


def set_authenticated(client: Client, authenticated: bool) -> None:
    """Set the client's login state. Unauthenticated clients must AUTH first and have lower request limits."""
    client.authenticated = authenticated
    if authenticated:
        client.flags &= ~CLIENT_AUTH
        client.is_stranger = False
    else:
        client.flags |= CLIENT_AUTH
    if client.connection is not None:
        client.connection.parser.authenticated = authenticated or client.backend is not None


def _disconnect(client: Client, reason: str) -> None:
    """Disconnect a client. If its own command caused this, it receives the reply first."""
    if client.frontend is not None and client.frontend.is_broadcasting:
        client.flags |= CLIENT_CLOSING  # It may be the cause. The gateway disconnects it after the reply.
    elif client.connection is not None:
        (client.connection.finish if client.running else client.connection.close)(reason)


def _redact(rule: bytes) -> str:
    """Format a rule for an error message, redacting passwords and hashes."""
    return as_text(rule[:1]) + "(redacted)" if rule.startswith(_SECRET_SIGNS) else as_text(rule)
