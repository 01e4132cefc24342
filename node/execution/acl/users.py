"""The server's ACL users, from redis.conf, the ACL file and ACL SETUSER.

The default user always exists and is the same object for the server's lifetime. Changes are atomic, and close the
connections whose login would no longer succeed.
"""

import ipaddress
import logging
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import PurePath

from ...config.config import Config, ConfigFileError
from ...host.clock import Clock
from ...host.files import write_atomically
from ...host.logging import user_data
from ...host.system import HOST
from ...protocol.errors import CommandError, as_text
from ..client import CLIENT_CLOSING, CLIENT_MONITOR, CLIENT_REPLICA, CLIENT_TRACKING, Client
from ..command import Command, CommandTable
from ..interfaces import Reason
from ..secrets import REDACTED, redact
from .categories import acl_categories
from .file import read_lines
from .log import AclLog
from .login import Login, log_in, log_out
from .login_throttle import LoginThrottle
from .rules import RuleError, UnknownCommandError, has_blanks, merge_selector_args
from .user import User, hash_password

log = logging.getLogger("pyredis")

DEFAULT_USER = b"default"
_UNRESTRICTED_RULES = (b"+@all", b"~*", b"&*", b"on", b"nopass")
_SECRET_SIGNS = (b">", b"<", b"#", b"!")
_FROM_REQUIREPASS = b"nopass", b"resetpass"
"""Precedes a saved password that is only a copy of `requirepass`. The two rules cancel out, so Redis loads the line."""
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
        self.anonymous = Login(self.default, ())
        """The login of a client that has sent no password."""
        self._caller: Client | None = None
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
        """Return one line per user, in the format of ACL LIST."""
        return [user.line for user in self]

    def lines_to_save(self) -> list[bytes]:
        """Return the lines for a file. A copy of `requirepass` is marked, so that it cannot outlive that directive."""
        # 1. ACL SAVE or CONFIG REWRITE saves the password. 2. It leaks, and `requirepass` is changed. 3. A restart.
        copy = b" ".join([b"", *_FROM_REQUIREPASS, b"#"])
        is_copy = [*self.default.passwords] == [hash_password(self._requirepass)]
        return [user.line.replace(b" #", copy, 1) if is_copy and user is self.default else user.line for user in self]

    @property
    def _requirepass(self) -> bytes:
        return bytes(self._config.requirepass.encode("utf-8", "surrogateescape"))

    def _follow_requirepass(self, user: User, rules: list[bytes]) -> User:
        """Return a user from a file, with the current `requirepass` in place of a saved copy."""
        is_copy = user.name == DEFAULT_USER and len(user.passwords) == 1 and _FROM_REQUIREPASS in pairwise(rules)
        return user.with_password(self._requirepass) if is_copy and self._requirepass else user

    def require_requirepass_to_last(self) -> None:
        """Raise CommandError if `requirepass` works now, but the ACL file would replace it at the next start."""
        if not (self._config.aclfile and self._requirepass and self.default.accepts(self._requirepass)):
            return
        try:
            saved = self.read_file(is_starting=True)[0][DEFAULT_USER]
        except CommandError:
            return
        if saved.passwords and hash_password(self._requirepass) not in saved.passwords:
            raise CommandError("The aclfile's password for the default user would win at a restart. Run ACL SAVE first")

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

    @contextmanager
    def changed_by(self, caller: Client | None) -> Iterator[None]:
        """Keep the caller logged in through the enclosed changes, unless they delete its user."""
        self._caller = caller
        try:
            yield
        finally:
            self._caller = None

    def set(self, name: bytes, words: list[bytes]) -> None:
        """Create or modify a user (ACL SETUSER). On CommandError, nothing is changed."""
        self.commit([self.copy_with_rules(name, words)])

    def copy_with_rules(self, name: bytes, words: list[bytes]) -> User:
        """Return a user as `set` would leave it, or raise CommandError."""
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
        return changed

    def commit(self, changed: Iterable[User], deleted: Iterable[bytes] = ()) -> None:
        """Add or update some users and delete others, in one step. O(users + clients)."""
        # The rest of a deleted user's transaction has no permissions, not those of the default user.
        updates = {self._by_name.pop(name): self._create_user(name) for name in deleted}
        updates |= {user: each for each in changed if (user := self._by_name.setdefault(each.name, each)) is not each}
        new_rules = {user.name: rules for user, rules in updates.items()}
        for client in [each for each in self._clients.values() if each.tracking is not None]:
            if client.user.name in new_rules:
                client.prepare_tracking_for(new_rules[client.user.name])
        for user, rules in updates.items():
            user.adopt_rules(rules)
        if self.default in updates and not self.default.needs_password:
            self._config.requirepass = ""  # CONFIG REWRITE must not write a file that contradicts itself.
        for client in [*self._clients.values()] if updates else ():
            self._review_login(client)
            if client.login is not None and client.user.name in new_rules:
                self._close_forbidden_feeds(client, new_rules[client.user.name])

    def _create_user(self, name: bytes) -> User:
        return User(name, self._table, all_channels=self._all_channels)

    def delete(self, names: Iterable[bytes]) -> int:
        """Delete users, disconnect their clients and return how many existed. The default user is an error."""
        deleted = self.select_deletable(names)
        self.commit((), deleted)
        return len(deleted)

    def select_deletable(self, names: Iterable[bytes]) -> list[bytes]:
        """Return the names that `delete` would delete, or raise its error."""
        found = [name for name in dict.fromkeys(names) if name in self._by_name]
        if DEFAULT_USER in found:
            raise CommandError("The 'default' user cannot be removed")
        return found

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
        self.commit([self.default.with_password(self._requirepass)])

    # -- Clients

    def allows_host(self, host: str) -> bool:
        """Return whether protected mode allows connections from this address."""
        return not (self._config.protected_mode and self.default.nopass) or ipaddress.ip_address(host).is_loopback

    def _review_login(self, client: Client) -> None:
        if client.login is None:
            is_waiting = client.user is self.default and not client.authenticated and not client.flags & CLIENT_CLOSING
            if is_waiting and self.anonymous.is_valid:
                log_in(client, self.anonymous)
        elif not client.login.is_valid:
            user = self.get(client.user.name)
            if user is client.user and self._is_caller(client):
                # It now depends on the passwords that it has left in place, so that replacing those closes it too.
                log_in(client, Login(user, (*user.passwords,)))
            else:
                log_out(client)
                self._disconnect(client, "login revoked" if user is client.user else "user deleted")

    def _is_caller(self, client: Client) -> bool:
        caller, frontend = self._caller, client.frontend
        return caller is not None and (
            client is caller or (frontend is not None and frontend.is_running_through(caller))
        )

    def _close_forbidden_feeds(self, client: Client, user: User) -> None:
        """Disconnect a client that receives what is now forbidden (Redis: ACLKillPubsubClientsIfNeeded)."""
        if any(client.flags & flag and not user.allows_any_command(*names) for flag, names in _FEEDS.items()):
            self._disconnect(client, "command no longer allowed")
        elif not all(
            user.allows_channel(name, is_pattern=kind == b"p")
            for kind, names in client.subscriptions.items()
            for name in names
        ):
            self._disconnect(client, "channel no longer allowed")

    def _disconnect(self, client: Client, reason: str) -> None:
        """Disconnect a client. If its own command caused this, it receives the reply first."""
        if self._is_caller(client) and not client.running:  # It is waiting for other nodes.
            client.flags |= CLIENT_CLOSING
            client.close_reason = reason
        elif client.connection is not None:
            (client.connection.finish if client.running else client.connection.close)(reason)

    # -- Files

    def _load_configured(self) -> None:
        """Load the `user` lines of redis.conf, or the ACL file."""
        config = self._config
        if config.aclfile and config.users:
            raise ConfigFileError(_CONFLICTING_SOURCES)
        for name, words in config.users.items():
            user = self._follow_requirepass(self._parse_configured_user(name, words), words)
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
                self.replace_all(self.read_file(is_starting=True)[0])
            except CommandError as error:
                raise ConfigFileError(f"Aborting Redis startup because of ACL errors: {error.message}") from None
        if config.requirepass and self.default.enabled and not self.default.accepts(self._requirepass):
            log.warning("'requirepass' has no effect, because the 'user default' line has a password of its own.")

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
        """Replace all users with those in the ACL file. On CommandError, nothing is changed."""
        self.replace_all(self.read_file()[0])

    def read_file(self, *, is_starting: bool = False) -> tuple[dict[bytes, User], bytes]:
        """Return the users of the ACL file, including the default one, and the file's content.

        `requirepass` applies if the file leaves the default user without a password. ACL SAVE and CONFIG REWRITE each
        write only one of the two files, so such a pair must not stop a start.

        Raises:
            CommandError: Listing every error in the file.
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
        is_defined = DEFAULT_USER in found
        default = found.setdefault(DEFAULT_USER, self._create_unrestricted(DEFAULT_USER))
        if self._config.requirepass and not default.needs_password:
            if is_defined and not is_starting:
                raise CommandError(_PASSWORD_OVERRIDDEN.format(f"the aclfile {path} gives the default user 'nopass'"))
            log.warning("The aclfile %s gives the default user no password, so 'requirepass' applies.", path)
            found[DEFAULT_USER] = default.with_password(self._requirepass)
        return found, content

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
        self.commit(found.values(), self._by_name.keys() - found.keys())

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
        found[name] = self._follow_requirepass(user, rules)
        return "".join(errors)

    def save(self) -> None:
        """Write the users to the ACL file atomically. Raises CommandError on failure."""
        path = PurePath(self._config.aclfile)
        try:
            write_atomically(path, (line + b"\n" for line in self.lines_to_save()))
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


def _redact(rule: bytes) -> str:
    """Format a rule for an error message, redacting passwords and hashes."""
    return as_text(rule[:1]) + "(redacted)" if rule.startswith(_SECRET_SIGNS) else as_text(rule)
