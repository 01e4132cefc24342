"""Redis's commands on users and settings, as changes of the catalog (CATALOG RUN)."""

from collections.abc import Mapping

from ...config.config import Config, ConfigSetError
from ...config.kinds import Flags
from ...config.table import is_shared
from ...execution.acl.users import Users
from ...execution.command import Command
from ...execution.memory.eviction_hold import LIMIT_SETTINGS
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ...protocol.reply import OK, integer
from .model import CONFIGURED, EVICTION, SETTING, USERS, Catalog, Writes
from .revocations import plan_revocations
from .settings import AclFile, SharedUsers, check_limits, describe_settings, find_passwords


def is_covered(catalog: Catalog, config: Config, command: Command, args: list[bytes]) -> bool:
    """Return whether a command that is meant for all nodes has to go to the catalog in order to last."""
    if command.name == "config|set":
        directives = (config.table.get(as_text(name).lower()) for name in args[2::2])
        return any(each is not None and is_shared(each) for each in directives)
    if command.name == "acl|load":  # Otherwise each node's own file is what counts after a restart.
        return bool(config.aclfile and (catalog.version_of(USERS) or catalog.version_of(SETTING, "requirepass")))
    return command.name in ("acl|setuser", "acl|deluser")


class Edit:
    """One command for which `is_covered` holds.

    Attributes:
        action: What it does, without secrets.
        reply: The command's reply, once the last `plan` has taken effect.
        settings: The settings that it changes.

    Raises:
        CommandError: If the arguments are invalid.
    """

    def __init__(
        self, command: Command, args: list[bytes], *, config: Config, users: Users, shared: SharedUsers, members: int
    ) -> None:
        self._name, self._words = command.name, args[2:]
        self._users = users
        self._shared = shared
        self._file: AclFile | None = None
        self.reply = OK
        self.settings: Mapping[str, str] = {}
        match command.name:
            case "config|set":
                self.settings = _parse_settings(config, self._words)
                check_limits(self.settings, members)
                self.action = ", ".join(describe_settings(self.settings))
            case "acl|load":
                found, content = users.read_file()
                self._file = AclFile({name: user.line for name, user in found.items()}, find_passwords(content))
                self.action = shared.describe_change(self._file)
            case "acl|setuser":
                self.action = f"set user {as_text(args[2])}"
            case _:
                self.action = ", ".join(f"deleted user {as_text(name)}" for name in self._words)

    def plan(self, catalog: Catalog) -> Writes:
        """Return the writes for the latest catalog, which is in effect on this node."""
        users, words = self._users, self._words
        match self._name:
            case "acl|setuser":
                passwords = [word[1:] for word in words[1:] if word.startswith(b">")]
                line = users.copy_with_rules(words[0], words[1:]).line
                writes = self._shared.plan_edit(catalog, {words[0]: line}, passwords)
            case "acl|deluser":
                self.reply = integer(len(users.select_deletable(words)))
                writes = self._shared.plan_edit(catalog, dict.fromkeys(words), [])
            case _:
                writes = self._shared.plan(catalog, None, self._file, self.settings)
        writes[CONFIGURED,] = b""
        if not LIMIT_SETTINGS.isdisjoint(self.settings):  # CONFIG SET lets a node shrink.
            writes[EVICTION,] = b""
        return writes | plan_revocations(catalog, writes, users, may_restore=True)


def _parse_settings(config: Config, words: list[bytes]) -> dict[str, str]:
    """Parse the arguments of CONFIG SET, with that command's errors."""
    if len(words) % 2:
        raise SyntaxError_
    settings: dict[str, str] = {}
    for name, value in zip(map(as_text, words[::2]), map(as_text, words[1::2]), strict=True):
        if (directive := config.table.get(name.lower())) is None:
            raise CommandError(f"Unknown option or number of arguments for CONFIG SET - '{name}'")
        if directive.name in settings:
            raise ConfigSetError(name, "duplicate parameter")
        if Flags.IMMUTABLE in directive.flags:
            raise ConfigSetError(name, "can't set immutable config")
        if not is_shared(directive):
            raise ConfigSetError(name, "it belongs to one node, and cannot be set together with the cluster's settings")
        try:
            settings |= config.parse_shared({directive.name: value})
        except CommandError as error:
            raise ConfigSetError(name, error.message.removeprefix(f"Invalid value for '{directive.name}': ")) from None
    return settings
