"""The catalog's settings and users: check a change of them, and put them into effect.

An entry is applied once per process and version, so a later CONFIG SET or ACL SETUSER lasts until the next change.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import filterfalse
from typing import Final, NamedTuple

from ...config.config import Config, ConfigFileError
from ...config.kinds import Automatic, Flags
from ...config.table import SECRET_LINES
from ...execution.acl.file import read_lines
from ...execution.acl.rules import has_blanks
from ...execution.acl.user import User
from ...execution.acl.users import DEFAULT_USER, Users, node_credentials
from ...execution.client import Client
from ...protocol.errors import CommandError, as_text
from .model import EDITED, SETTING, USERS, Catalog, Entry, Key, Writes

_PASSWORD: Final = "requirepass"
"""Unlike the other settings it changes a user, so it is applied with those."""
_CLIENT_LIMITS: Final = ("maxclients", "maxmemory-clients", "client-output-buffer-limit", "protected-mode")
"""The settings that can keep an operator out."""
CLIENT_MEMORY_MIN_BYTES: Final = 1 << 20
NODE_TIMEOUT_MIN_MS: Final = 100
_OPERATOR_COMMANDS: Final = (b"catalog|set", b"acl|setuser", b"cluster|nodes", b"cluster|info", b"info")
_NODE_COMMANDS: Final = (
    b"psync",
    b"replconf",
    b"ping",
    b"cluster|syncslots",
    b"cluster|syncchannels",
    b"cluster|fanout",
)


class AclFile(NamedTuple):
    """`lines` has its users by name as in ACL LIST, and `passwords` those that it gives in plain text."""

    lines: dict[bytes, bytes]
    passwords: Mapping[bytes, Sequence[bytes]]


def find_passwords(content: bytes) -> dict[bytes, list[bytes]]:
    """Return the plain-text passwords of a valid ACL file, by the user's name."""
    lines = (line.split(b" ") for _, line in read_lines(content))
    return {name: [rule[1:] for rule in rules if rule.startswith(b">")] for _, name, *rules in lines}


def describe_settings(settings: Mapping[str, str]) -> list[str]:
    """Describe a change for the log, without secrets."""
    return [f"set {name}" + f" to '{value}'" * (name not in SECRET_LINES) for name, value in settings.items()]


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def check_limits(settings: Mapping[str, str], members: int) -> None:
    """Raise CommandError for a limit under which the tools or the nodes could not make another change."""
    trial = Config(**{name.replace("-", "_"): settings[name] for name in settings.keys() & _CLIENT_LIMITS})
    hard_bytes, soft_bytes, _ = trial.client_output_buffer_limit["normal"]
    if any(0 < size < CLIENT_MEMORY_MIN_BYTES for size in (trial.maxmemory_clients, hard_bytes, soft_bytes)):
        raise CommandError(
            "A limit below 1 MB for normal clients would lock out the tools. Use 0 or at least 1mb for "
            "maxmemory-clients and client-output-buffer-limit"
        )
    if trial.maxclients <= 2 * members:
        raise CommandError(f"The nodes' own connections would use up maxclients. Choose a value above {2 * members}")
    if int(settings.get("cluster-node-timeout", NODE_TIMEOUT_MIN_MS)) < NODE_TIMEOUT_MIN_MS:
        raise CommandError(f"With a cluster-node-timeout below {NODE_TIMEOUT_MIN_MS}, the nodes may never agree again")


class SharedSettings:
    """Applies the settings. Create it before the components that read them, so that those start with the right ones.

    Attributes:
        errors: Why a setting is not in effect, by its name.
    """

    def __init__(self, config: Config, catalog: Catalog) -> None:
        self.errors: dict[str, str] = {}
        self._own_values = {name: getattr(config, each.attribute) for name, each in config.table.items()}
        """The values from the config file, which return when the catalog drops a setting. Logins stay, as users do."""
        self._config = config
        self._skipped = {_PASSWORD, *(_CLIENT_LIMITS if config.cluster_ignore_catalog_users else ())}
        if config.cluster_witness:
            self._skipped.add("appendonly")
        self._applied: dict[str, Entry | None] = {}
        self.apply(catalog, is_loading=False)

    def apply(self, catalog: Catalog, *, is_loading: bool) -> None:
        entries = {name: entry for (name,), entry in catalog.select(SETTING).items() if name not in self._skipped}
        self.errors = {}
        for name in self._applied | entries:
            if (entry := entries.get(name)) != self._applied.get(name):
                try:
                    self._set(name, as_text(entry.value) if entry else None, is_loading=is_loading)
                    self._applied[name] = entry
                except CommandError as error:
                    self.errors[name] = error.message

    def _set(self, name: str, value: str | None, *, is_loading: bool) -> None:
        config = self._config
        if value is not None:
            config.set(config.parse_shared({name: value}), loading=is_loading)
        elif name in self._own_values.keys() & config.table and Flags.SENSITIVE not in config.table[name].flags:
            is_automatic = isinstance(self._own_values[name], Automatic)
            config.set({name: "auto" if is_automatic else self.own_text(name)}, loading=is_loading)

    def own_text(self, name: str) -> str:
        """Return the value that a setting has on this node once the catalog drops it."""
        return self._config.table[name].text(self._own_values[name])

    def list_differences(self, catalog: Catalog) -> Iterator[str]:
        for (name,), entry in catalog.select(SETTING).items():
            if name not in (*self.errors, *self._skipped) and self._config.get(name) != {name: as_text(entry.value)}:
                yield f"setting {name}"


class SharedUsers:
    """Applies the users and `requirepass`.

    Attributes:
        errors: Why a user is disabled here, by its name.

    Raises:
        ConfigFileError: If ignoring the catalog's users would open the node to anyone.
    """

    def __init__(self, config: Config, users: Users, catalog: Catalog) -> None:
        # This applies even if the catalog has no password, because the node may yet learn of one.
        if config.cluster_ignore_catalog_users and not users.default.needs_password:
            raise ConfigFileError(
                "With cluster-ignore-catalog-users, anyone could use this node without a password. "
                "Give the default user a temporary password, for example with --requirepass."
            )
        self.errors: dict[str, str] = {}
        self._config = config
        self._users = users
        self._applied: dict[Key, Entry | None] = {}
        self.apply(catalog, {})

    def apply(self, catalog: Catalog, callers: Mapping[int, Client | None]) -> None:
        """Put a version into effect. `callers` has the clients that wait for a change on this node, by its ID."""
        if self._config.cluster_ignore_catalog_users:
            self.errors = {"users": "cluster-ignore-catalog-users is set"}
            return
        entries: dict[Key, Entry | None] = {key: catalog.entries.get(key) for key in [(SETTING, _PASSWORD), (USERS,)]}
        password, users = (entry if entry != self._applied.get(key) else None for key, entry in entries.items())
        edited = _find_edited_names(catalog, since=self._applied.get((USERS,)))
        self._applied = entries
        if not (password or users):
            return
        change_id = catalog.find_change_id(max(entry.version for entry in (password, users) if entry))
        with self._users.changed_by(callers.get(change_id or 0)):
            if users:
                self._replace_users(users.value, edited)
            if password:
                self._config.requirepass = as_text(password.value)
                self._users.set_default_password()

    def retry(self) -> None:
        """Try the disabled users again, because a module has been loaded."""
        if self.errors and (entry := self._applied.get((USERS,))):
            self._replace_users(entry.value)

    def _replace_users(self, text: bytes, names: Collection[bytes] | None = None) -> None:
        """Give these users, or by default all, the rules in `text`, and delete those that it lacks."""
        lines, found = _index_lines(text), dict[bytes, User]()
        names = dict.fromkeys([*lines, *(user.name for user in self._users)] if names is None else names)
        for name in names:
            self.errors.pop(f"user {as_text(name)}", None)
            if (line := lines.get(name)) is None:
                continue
            try:
                found |= self._users.parse(line, "catalog")
            except CommandError as error:  # Its old rules may have been revoked.
                found |= self._users.parse(b"user %b off" % name, "catalog")
                self.errors[f"user {as_text(name)}"] = error.message
        _apply_password(found, self._applied)
        self._users.commit(found.values(), self._users.select_deletable(name for name in names if name not in found))

    def list_differences(self, catalog: Catalog) -> Iterator[str]:
        entry, own = catalog.entries.get((USERS,)), {user.name: user.line for user in self._users}
        lines = _index_lines(entry.value) if entry else own.copy()
        with suppress(CommandError):  # That is among the errors.
            _apply_password(default := self._users.parse(lines[DEFAULT_USER], "catalog"), catalog.entries)
            lines[DEFAULT_USER] = default[DEFAULT_USER].line
        yield from sorted({f"user {as_text(name)}" for name, _ in lines.items() ^ own.items()} - {*self.errors})

    def parse_file(self, text: bytes) -> AclFile:
        """Raise CommandError if an ACL file is invalid."""
        return AclFile(
            {name: user.line for name, user in self._users.parse(text, "users").items()}, find_passwords(text)
        )

    def plan_edit(self, catalog: Catalog, lines: Mapping[bytes, bytes | None], passwords: Sequence[bytes]) -> Writes:
        """Like `plan`, but set only some users, or delete them for None. `passwords` are their new ones."""
        subjects = "users", *(f"user {as_text(name)}" for name, line in lines.items() if line)
        for problem in filter(None, map(self.errors.get, subjects)):
            raise CommandError(f"This node does not use the catalog's rules, so it cannot edit them: {problem}")
        kept = {name: line for name, line in self._read_lines(catalog).items() if name != DEFAULT_USER}
        file = AclFile(
            {name: line for name, line in {**kept, **lines}.items() if line}, dict.fromkeys(lines, passwords)
        )
        writes = self.plan(catalog, None, file, {}, is_edit=True)
        return writes | {(EDITED,): b" ".join([b"%d" % catalog.version_of(USERS), *filterfalse(has_blanks, lines)])}

    def _read_lines(self, catalog: Catalog) -> dict[bytes, bytes]:
        stored = catalog.entries.get((USERS,))
        return _index_lines(stored.value) if stored else {user.name: user.line for user in self._users}

    def plan(
        self,
        catalog: Catalog,
        caller: bytes | None,
        file: AclFile | None,
        settings: Mapping[str, str],
        *,
        is_edit: bool = False,
    ) -> Writes:
        """Return the writes for an ACL file and for settings, or raise CommandError if they lock someone out.

        The user `caller` must remain an operator. Without one, it is enough that some administrator remains.
        If the nodes' own password changes, and the new one is given in plain text, `masterauth` follows it.
        """
        if file and DEFAULT_USER not in file.lines and self._config.cluster_ignore_catalog_users:
            # This node's own `default` would otherwise give its temporary password to the whole cluster.
            raise CommandError(
                "With cluster-ignore-catalog-users, the list of users must include 'default'. Start from the users "
                "that CATALOG GET returns. If it returns none, change the users in each node's own files instead"
            )
        values = {name: _encode(value) for name, value in settings.items()}
        writes: Writes = {}
        if file or values.keys() & {_PASSWORD, "masteruser", "masterauth", "protected-mode"}:
            lines = self._read_lines(catalog)
            if file:
                lines = {DEFAULT_USER: lines[DEFAULT_USER]} | file.lines
            users = self._users.parse(b"\n".join(lines.values()), "catalog")
            if not (file and DEFAULT_USER in file.lines):
                _apply_password(users, catalog.entries)
            if _PASSWORD in values:
                users[DEFAULT_USER] = users[DEFAULT_USER].with_password(values[_PASSWORD])
            self._check_caller(caller, users, values)
            values |= self._find_node_login(users, values, file.passwords if file else {}, is_edit=is_edit)
            if file:
                writes[USERS,] = b"\n".join(user.line for user in users.values())
            if file and DEFAULT_USER in file.lines:
                writes[SETTING, _PASSWORD] = None
        return writes | {(SETTING, name): value for name, value in values.items()}

    def describe_change(self, file: AclFile) -> str:
        """Name the users that an ACL file changes on this node."""
        before = {user.name: user.line for user in self._users}
        deleted = [b"deleted user " + name for name in before if name not in file.lines and name != DEFAULT_USER]
        changed = [b"set user " + name for name, line in file.lines.items() if before.get(name) != line]
        return as_text(b", ".join(deleted + changed)) or "set the same users"

    def _check_caller(self, caller: bytes | None, users: Mapping[bytes, User], values: Mapping[str, bytes]) -> None:
        if self._config.cluster_ignore_catalog_users:
            return

        def can_log_in(user: User) -> bool:
            return user.enabled and bool(user.nopass or user.passwords or self._config.tls_auth_clients_user != "off")

        def is_administrator(user: User) -> bool:
            return can_log_in(user) and user.allows_any_command(b"acl|setuser")

        if caller is None:
            if any(map(is_administrator, self._users)) and not any(map(is_administrator, users.values())):
                raise CommandError("The change would lock out the last user that may run ACL SETUSER")
        elif not (
            (before := self._users.get(caller))
            and (after := users.get(caller))
            and can_log_in(after)
            and _keeps_access(before, after, _OPERATOR_COMMANDS)
        ):
            raise CommandError(f"The change would lock out your own user, '{as_text(caller)}'")
        is_protected = values.get("protected-mode", _encode(self._config.text("protected-mode"))) == b"yes"
        was_local = {*self._config.bind} <= {"127.0.0.1", "::1", "-::1"} or not self._users.allows_host("0.0.0.0")
        if is_protected and users[DEFAULT_USER].nopass and not was_local:
            raise CommandError(
                "Without a password, protected-mode would lock out all other hosts. Keep a password, or turn "
                "protected-mode off"
            )

    def _find_node_login(
        self,
        users: Mapping[bytes, User],
        values: Mapping[str, bytes],
        passwords: Mapping[bytes, Sequence[bytes]],
        *,
        is_edit: bool,
    ) -> dict[str, bytes]:
        """Return the settings with which the nodes can still log in to each other, or raise CommandError."""
        old_name, old_password = node_credentials(self._config)
        name = values.get("masteruser", old_name) or DEFAULT_USER
        before, after = self._users.get(old_name) or self._users.default, users.get(name)
        given, required = passwords.get(name, ()), values.get(_PASSWORD, _encode(self._config.requirepass))
        # A later edit that removes the old password will not have the plain text of the new one.
        known = [*given, old_password, required] if is_edit else [old_password, *given, required]
        options = [values["masterauth"]] if "masterauth" in values else known
        if after and _keeps_access(before, after, _NODE_COMMANDS):
            for password in [*options, b""]:
                if self._admits_nodes(after, password, has_masterauth=bool(values.get("masterauth", old_password))):
                    is_same = password == old_password and "masterauth" not in values
                    return {} if is_same else {"masterauth": password}
        could_log_in = self._admits_nodes(before, old_password, has_masterauth=bool(old_password))
        if is_edit and not could_log_in:
            return {}  # Nodes without replicas can do without, and that must not stop the revocation of a user.
        raise CommandError(
            f"The nodes could no longer log in to each other as '{as_text(name)}'. "
            "Keep that user's access, or set masteruser and masterauth in the same change"
        )

    def _admits_nodes(self, user: User, password: bytes, *, has_masterauth: bool) -> bool:
        # With a password, nodes send AUTH, which fails for a default user that needs none.
        config, needs_none = self._config, user.name == DEFAULT_USER and user.nopass
        has_certificates = config.tls_auth_clients_user != "off" and config.tls_cluster and config.tls_replication
        is_certified = has_certificates and user.name != DEFAULT_USER and not has_masterauth
        return (user.accepts(password) and not needs_none) if password else (needs_none or is_certified)


def _apply_password(users: dict[bytes, User], entries: Mapping[Key, Entry | None]) -> None:
    if (entry := entries.get((SETTING, _PASSWORD))) and DEFAULT_USER in users:
        users[DEFAULT_USER] = users[DEFAULT_USER].with_password(entry.value)


def _find_edited_names(catalog: Catalog, *, since: Entry | None) -> list[bytes] | None:
    """Return the only users that have been written after the version `since`, or None if all may have been."""
    # 1. ACL DELUSER is sent to each node. 2. Another user is edited. Applying all users would bring the first back.
    if since is None or catalog.version_of(EDITED) != catalog.version_of(USERS) or (EDITED,) not in catalog.entries:
        return None
    previous, *names = catalog.entries[EDITED,].value.split(b" ")
    return names if int(previous) == since.version else None


def _index_lines(text: bytes) -> dict[bytes, bytes]:
    return {words[1]: line for line in text.split(b"\n") if (words := line.strip().split(b" "))[1:]}


def _keeps_access(before: User, after: User, commands: tuple[bytes, ...]) -> bool:
    return after.enabled and all(map(after.allows_any_command, filter(before.allows_any_command, commands)))
