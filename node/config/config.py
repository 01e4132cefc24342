"""The node's configuration: loading from redis.conf and the command line, CONFIG GET and CONFIG SET.

Each directive's parsed value is an attribute, such as `config.cluster_node_timeout`. CONFIG SET is atomic: if one
value is rejected, none changes.
"""

import contextlib
import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, NamedTuple

from ..host.files import TrackedPath
from ..host.system import HOST
from ..protocol.arguments.glob import matches
from ..protocol.errors import CommandError, LoadingError, SyntaxError_, as_text
from ..protocol.quoting import split_args
from ..version import REDIS_VERSION
from .kinds import Automatic, ConfigError, Directive, Flags, quote_argument
from .table import DEPRECATED, DIRECTIVES, REDIS_MODULE_NAMES, SECRET_LINES, by_name, is_of_module, is_shared
from .text import argv_to_lines, split_lines, strip_line

log = logging.getLogger("pyredis")

HZ_MIN, HZ_MAX = 1, 500
INCLUDE_DEPTH_MAX = 16
SENTINEL_PORT = 26379
UNSUPPORTED = (
    "'{0}' is not supported, and ignoring it could be unsafe. "
    "Remove it, or add 'ignore-warnings {0}' to run without it."
)

_INEFFECTIVE = [directive for directive in DIRECTIVES if directive.flags & (Flags.IGNORED | Flags.REJECTED)]

Listener = Callable[[], None]
"""Called after CONFIG SET changes a directive. It may raise ConfigError to reject the change."""


class ConfigFileError(Exception):
    """The configuration is invalid. The message is what Redis prints before it exits with status 1."""


class ConfigSetError(CommandError):
    """CONFIG SET has rejected the value of a directive, for `reason`."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"CONFIG SET failed (possibly related to argument '{name}') - {reason}")
        self.reason = reason


class SentinelLine(NamedTuple):
    """A `sentinel OPTION ARG...` line, which the Sentinel itself interprets. `option` is in lower case."""

    option: str
    args: Sequence[str]
    number: int = 0

    def __str__(self) -> str:
        return " ".join(map(quote_argument, ["sentinel", self.option, *self.args]))


class Config:
    """Has one attribute for each directive, with `_` for `-`. Strings use surrogate escapes for non-UTF-8 bytes."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...

        def __setattr__(self, name: str, value: Any) -> None: ...

    def __init__(self, **values: str) -> None:
        """Start from the table's defaults and apply the given directives, as in `Config(port="7000")`."""
        self.table = by_name()
        self._path: TrackedPath | None = None
        self.renames: list[tuple[str, str]] = []
        """rename-command lines: (command, new name or "" to remove it)."""
        self.users: dict[bytes, list[bytes]] = {}
        """The rules of each `user` line, by user name."""
        self.modules: dict[str, None] = {}
        """The file names and import paths of the `loadmodule` lines, and of later MODULE LOAD commands."""
        self.reads_newer_rdb = False
        """Not a directive, because a node must accept no payload that its replicas would reject."""
        self.container_limit_bytes = 0
        """The memory limit of the node's cgroup, or 0."""
        self.has_default_aof = False
        """Whether the node started with an AOF because its configuration says nothing about persistence."""
        self.is_sentinel = False
        self.sentinel_lines: list[SentinelLine] = []
        self._module_lines: list[tuple[int, bytes]] = []
        """The number and text of each line that has to wait for its module, because its directive has a dot."""
        self._listeners: dict[str, list[Listener]] = {}
        self._save_given = False
        self._source_lines: dict[str, tuple[int, bytes]] = {}
        """The number and text of the line that last set each directive."""
        self.included: set[str] = set()
        """The directives that an included file has set."""
        self._warned: set[str] = set()
        """The ignored directives that have already been logged."""
        for directive in self.table.values():
            setattr(self, directive.attribute, directive.default)
        self._set_values(values)

    @property
    def path(self) -> PurePath | None:
        """The absolute path of the config file. CONFIG REWRITE requires one."""
        return self._path.locate() if self._path else None

    @path.setter
    def path(self, path: PurePath) -> None:
        self._path = TrackedPath(path)

    @property
    def mode(self) -> str:
        """The kind of server, as INFO and HELLO name it."""
        return "sentinel" if self.is_sentinel else "cluster" if self.cluster_enabled else "standalone"

    # Loading

    def load_args(self, args: Sequence[str]) -> None:
        """Apply redis-server's command-line arguments, or raise ConfigFileError.

        An optional config file comes first. `-` as the first or last argument reads more from standard input.
        Options such as `--port 7000` override both. `--sentinel` selects Sentinel mode, with its own defaults.
        """
        if "--sentinel" in args:
            self.is_sentinel = True
            self._set_values({"port": str(SENTINEL_PORT), "protected_mode": "no"})
            args = [arg for arg in args if arg != "--sentinel"]
        lines = []
        if args and not args[0].startswith("-"):
            self.path = PurePath(args[0])
            lines = self._read(args[0])
            args = args[1:]
        elif not args:
            self._choose_persistence()
            return
        try:
            options, from_stdin = argv_to_lines(args)
        except ConfigError as error:
            raise ConfigFileError(str(error)) from None
        if from_stdin:
            lines += split_lines(sys.stdin.buffer.read())
        self._load([*(lines or [b""]), *options])  # As in Redis, the first option is never line 1.

    @staticmethod
    def _read(path: str) -> list[bytes]:
        paths = sorted(HOST.glob(path)) if any(mark in path for mark in "*?[") else [path]
        try:
            return [line for name in paths for line in split_lines(HOST.read_file(name))]
        except OSError as error:
            text = f"Fatal error, can't open config file '{error.filename}': {error.strerror}"
            raise ConfigFileError(text) from None

    def _load(self, lines: Sequence[bytes]) -> None:
        self._save_given = False
        self._apply_lines(lines, depth=0)
        if self.cluster_enabled and self.replicaof is not None:
            raise file_error("replicaof directive not allowed in cluster mode")
        if self.is_sentinel and self.gateway_nodes:
            raise file_error("A Sentinel cannot be a gateway. Remove gateway-nodes.")
        has_data = self.cluster_enabled or self.replicaof or self.appendonly or self.modules
        if has_data and (self.is_sentinel or self.gateway_nodes):
            kind = "A Sentinel" if self.is_sentinel else "A server with gateway-nodes"
            raise file_error(f"{kind} has no data. Remove cluster-enabled, replicaof, appendonly and loadmodule.")
        if self.cluster_enabled:
            self.databases = 1
        self._choose_persistence()
        self._clamp_hz()
        self._reject_unsupported()
        self.table["locale-collate"].effect(self.locale_collate)
        if self.logfile:
            try:
                HOST.touch(self.logfile)
            except OSError as error:
                raise file_error(f"Can't open the log file: {error.strerror}") from None

    def _choose_persistence(self) -> None:
        """Give a server with data an AOF with `appendfsync always`, unless its configuration chooses otherwise.

        A file, include or argument that sets `save` or `appendonly` gets Redis's defaults for the rest. CONFIG REWRITE
        always writes `save`, so the table must keep Redis's defaults. CONFIG SET and the catalog change only the
        directive that they name.
        """
        has_data = not (self.is_sentinel or self.gateway_nodes or self.cluster_witness)
        if has_data and self._source_lines.keys().isdisjoint(("save", "appendonly")):
            self.has_default_aof = self.appendonly = True
            if "appendfsync" not in self._source_lines:
                self.appendfsync = "always"

    def _apply_lines(self, lines: Sequence[bytes], depth: int) -> None:
        for number, raw in enumerate(lines, 1):
            line = strip_line(raw)
            if not line or line.startswith(b"#"):
                continue
            name = as_text(line.split(maxsplit=1)[0]).lower().strip("\"'")
            if is_of_module(name) and name not in self.table:
                self._module_lines.append((number, line))
                continue
            try:
                self._apply_line(line, number, depth)
            except ConfigError as error:
                raise file_error(str(error), number, line) from None
            if name in self.table:
                self._source_lines[self.table[name].name] = (number, line)
                if depth:
                    self.included.add(self.table[name].name)

    def _apply_line(self, line: bytes, number: int, depth: int) -> None:
        split = split_args(line)
        if split is None:
            raise ConfigError("Unbalanced quotes in configuration line")
        args = [as_text(arg) for arg in split]
        if not args:
            return
        name = args.pop(0).lower()
        directive = self.table.get(name)
        if directive is not None:
            if directive.takes_many and len(args) == 1 and args[0]:
                inner = split_args(split[1])
                if inner is None:
                    raise ConfigError("Unbalanced quotes in configuration line")
                args = [as_text(arg) for arg in inner]
            elif not directive.takes_many and len(args) != 1:
                raise ConfigError("wrong number of arguments")
            value = self._parse(directive, args)
            if name == "save":
                # `save` lines accumulate, but the first one replaces the defaults.
                value = (*self.save, *value) if self._save_given and value else value
                self._save_given = True
            setattr(self, directive.attribute, directive.effect(value))
        elif name == "include" and len(args) == 1:
            if depth >= INCLUDE_DEPTH_MAX:
                raise ConfigError("include files are nested too deeply")
            self._apply_lines(self._read(args[0]), depth + 1)
        elif name == "rename-command" and len(args) == 2:
            self.renames.append((args[0], args[1]))
        elif name == "user" and args:
            if split[1] in self.users:
                raise ConfigError("Duplicate user found. A user can only be defined once in config files")
            self.users[split[1]] = split[2:]
        elif name == "loadmodule" and args:
            if len(args) > 1:
                raise ConfigError("Modules take no arguments. Set their directives instead.")
            self.modules[args[0]] = None
        elif name == "sentinel" and args:
            if not self.is_sentinel:
                raise ConfigError("sentinel directive while not in sentinel mode")
            self.sentinel_lines.append(SentinelLine(args[0].lower(), args[1:], number))
        elif name == "sentinel-port":
            raise ConfigError(
                "sentinel-port has been removed. Use pyredis-sentinel to fail over a standalone primary, "
                "or gateway-port to serve a cluster to clients without cluster support."
            )
        elif not (name in DEPRECATED and len(args) == 1):
            raise ConfigError("Bad directive or wrong number of arguments")

    def apply_settings(self, settings: Sequence[tuple[str, str]]) -> None:
        """Apply names and quoted values as a file would. A ConfigError names the setting instead of a line."""
        for name, value in settings:
            try:
                self._apply_line(_encode(f"{name} {value}"), number=0, depth=0)
            except ConfigError as error:
                raise ConfigError(f"cannot set '{name}': {error}.{self._suggest_name(name.lower())}") from None
        for name in filter(self._is_rejected, self.table):
            raise ConfigError(UNSUPPORTED.format(name))

    def _suggest_name(self, name: str) -> str:
        from difflib import get_close_matches

        similar = [] if name in self.table else get_close_matches(name, self.table, 1, cutoff=0.8)
        return f" Did you mean '{similar[0]}'?" if similar else ""

    def _parse(self, directive: Directive, args: Sequence[str]) -> Any:
        value = directive.parse(args, getattr(self, directive.attribute))
        if directive.check is not None:
            directive.check(value)
        return value

    def _clamp_hz(self) -> None:
        self.hz: int = min(max(self.hz, HZ_MIN), HZ_MAX)

    # Directives of modules

    def add_directive(self, directive: Directive, value: Any, on_value: Callable[[Any], None]) -> None:
        """Add a directive with its first value. `on_value` receives that value and each later one."""
        self.table[directive.name] = directive
        self.table |= {alias: directive for alias, name in REDIS_MODULE_NAMES.items() if name == directive.name}
        setattr(self, directive.attribute, value)
        self.on_change(directive.name, lambda: on_value(getattr(self, directive.attribute)))
        on_value(value)

    def remove_directive(self, directive: Directive) -> None:
        """Undo `add_directive`."""
        del self.table[directive.name], self._listeners[directive.name]

    def apply_module_lines(self) -> None:
        """Apply the lines that have waited for the modules to be loaded, or raise ConfigFileError."""
        for number, line in self._module_lines:
            args = [as_text(arg) for arg in split_args(line) or ()]
            if len(args) != 2 or args[0].lower() not in self.table:
                raise file_error("No loaded module has this directive, or wrong number of arguments", number, line)
            try:
                self.set({args[0]: args[1]})
            except ConfigSetError as error:
                raise file_error(error.reason, number, line) from None

    # Unsupported directives

    def _is_rejected(self, name: str) -> bool:
        """Return whether an unsupported directive is set without being listed in `ignore-warnings`."""
        directive = self.table[name]
        is_set = getattr(self, directive.attribute) != directive.default
        return Flags.REJECTED in directive.flags and is_set and name not in self.ignore_warnings.lower().split()

    def _reject_unsupported(self) -> None:
        for name, (number, line) in self._source_lines.items():
            if self._is_rejected(name):
                raise file_error(UNSUPPORTED.format(name), number, line)

    def warn_of_ignored(self) -> None:
        """Log the directives that are set but have no effect, each only once."""
        names = [
            directive.name
            for directive in _INEFFECTIVE
            if getattr(self, directive.attribute) != directive.default and directive.name not in self._warned
        ]
        if names:
            self._warned.update(names)
            log.warning("These directives have no effect in this version and can be removed: %s", ", ".join(names))

    # CONFIG GET and SET

    def text(self, name: str) -> str:
        """Return a value as CONFIG GET shows it. Raise KeyError for an unknown name."""
        directive = self.table[name]
        return directive.text(getattr(self, directive.attribute))

    def get(self, *patterns: str) -> dict[str, str]:
        """Return the values whose name or alias matches a pattern. Hidden directives require their exact name."""
        found: dict[str, str] = {}
        for pattern in patterns:
            folded = pattern.lower()
            if not any(mark in pattern for mark in "[*?"):
                if folded in self.table and folded not in map(str.lower, found):
                    found[pattern] = self.text(folded)
                continue
            for name, directive in self.table.items():
                if (
                    Flags.HIDDEN not in directive.flags
                    and not (Flags.ALIAS_HIDDEN in directive.flags and name == directive.alias)
                    and name not in found
                    and matches(_encode(pattern), name.encode(), nocase=True)
                ):
                    found[name] = self.text(name)
        return found

    def set(self, values: Mapping[str, str], *, protected: bool = True, loading: bool = False) -> None:
        """Set all the values, or raise CommandError and set none.

        `protected` says whether enable-protected-configs allows the caller to change protected directives.
        """
        changes: dict[Directive, str] = {}
        for name, value in values.items():
            directive = self.table.get(name.lower())
            if directive is None:
                raise CommandError(f"Unknown option or number of arguments for CONFIG SET - '{name}'")
            if Flags.IMMUTABLE in directive.flags:
                raise ConfigSetError(name, "can't set immutable config")
            if Flags.PROTECTED in directive.flags and not protected:
                raise ConfigSetError(name, "can't set protected config")
            if Flags.DENY_LOADING in directive.flags and loading:
                raise LoadingError
            if directive in changes:
                raise ConfigSetError(name, "duplicate parameter")
            changes[directive] = value
        self._change(changes)

    def assign(self, name: str, value: Any) -> None:
        """Set a parsed value, or raise CommandError if a listener rejects it."""
        directive = self.table[name]
        if (old := getattr(self, directive.attribute)) is not value:
            setattr(self, directive.attribute, directive.effect(value))
            self._notify(dict.fromkeys(self._listeners.get(name, ()), name), {directive: old})

    def set_pairs(self, args: Sequence[str], *, protected: bool = True, loading: bool = False) -> None:
        """Like `set`, but take alternating names and values, and reject duplicates."""
        if len(args) % 2:
            raise SyntaxError_
        values: dict[str, str] = {}
        for name, value in zip(args[::2], args[1::2], strict=True):
            if name in values and name.lower() in self.table:
                raise ConfigSetError(name, "duplicate parameter")
            values[name] = value
        self.set(values, protected=protected, loading=loading)

    def parse_shared(self, values: Mapping[str, str]) -> dict[str, str]:
        """Return values for a cluster's catalog as CONFIG GET would show them, or raise CommandError."""
        parsed: dict[str, str] = {}
        for name, text in values.items():
            if (directive := self.table.get(name)) is None or directive.name in parsed:
                raise CommandError(f"Unknown or repeated setting '{name}'")
            if not is_shared(directive):
                raise CommandError(f"'{name}' cannot be in the catalog. Use the config file or CONFIG SET of each node")
            try:
                value = self._parse(directive, text.split(" ") if directive.takes_many else [text])
            except ConfigError as error:
                raise CommandError(f"Invalid value for '{name}': {error}") from None
            if isinstance(value, Automatic):
                raise CommandError(f"'{name} auto' is each node's default. To return to it, use `config unset`")
            if Flags.REJECTED in directive.flags and value != directive.default:
                raise CommandError(f"'{name}' is not supported")
            parsed[directive.name] = directive.text(min(max(value, HZ_MIN), HZ_MAX) if name == "hz" else value)
        return parsed

    def on_change(self, name: str, listener: Listener) -> None:
        """Call `listener` after CONFIG SET changes a directive, once even if several of its directives change."""
        self._listeners.setdefault(self.table[name].name, []).append(listener)

    def _set_values(self, values: Mapping[str, str]) -> None:
        by_attribute = {directive.attribute: directive for directive in self.table.values()}
        for name, value in values.items():
            directive = by_attribute[name]
            args = value.split(" ") if directive.takes_many else [value]
            setattr(self, directive.attribute, directive.effect(self._parse(directive, args)))

    def _change(self, changes: Mapping[Directive, str]) -> None:
        old = {directive: getattr(self, directive.attribute) for directive in changes}
        listeners: dict[Listener, str] = {}
        for directive, text in changes.items():
            args = text.split(" ") if directive.takes_many else [text]
            try:
                value = directive.effect(self._parse(directive, args))
            except ConfigError as error:
                self._restore(old)
                raise ConfigSetError(directive.name, str(error)) from None
            setattr(self, directive.attribute, value)
            if value != old[directive] and self._is_rejected(directive.name):
                self._restore(old)
                raise ConfigSetError(directive.name, UNSUPPORTED.format(directive.name))
            if value != old[directive] or Flags.VOLATILE in directive.flags:
                for listener in self._listeners.get(directive.name, ()):
                    listeners.setdefault(listener, directive.name)
        self._clamp_hz()
        self._notify(listeners, old)
        self.warn_of_ignored()

    def _notify(self, listeners: Mapping[Listener, str], old: Mapping[Directive, Any]) -> None:
        for count, (listener, name) in enumerate(listeners.items(), 1):
            try:
                listener()
            except ConfigError as error:
                self._restore(old)
                for earlier in list(listeners)[:count]:
                    with contextlib.suppress(ConfigError):
                        earlier()
                raise ConfigSetError(name, str(error)) from None

    def _restore(self, old: Mapping[Directive, Any]) -> None:
        for directive, value in old.items():
            if getattr(self, directive.attribute) != value:
                setattr(self, directive.attribute, directive.effect(value))


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def file_error(reason: str, number: int = 0, line: bytes = b"") -> ConfigFileError:
    """Return the error for an invalid file, which quotes the line with this number unless that is 0."""
    words = line.split()
    name = as_text(words[0]).lower() if len(words) > 1 else None
    if name is not None and (name in SECRET_LINES or name not in by_name()):  # It may be a misspelt `requirepass`.
        line = words[0] + b" (redacted)"
    where = f"Reading the configuration file, at line {number}\n>>> '{as_text(line)}'\n" if number else ""
    return ConfigFileError(f"\n*** FATAL CONFIG FILE ERROR (Redis {REDIS_VERSION}) ***\n{where}{reason}\n")
