"""The modules that a node has loaded."""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from importlib.util import find_spec
from typing import Any, NamedTuple

from ..config.config import Config, ConfigFileError
from ..config.kinds import ConfigError
from ..execution.acl.categories import add_category
from ..execution.client import Client
from ..execution.command import Command, CommandTable
from ..protocol.errors import CommandError
from ..storage.keyspace.metadata import Changes, Entries
from . import shard_functions
from .module import Directive, Listener, Module
from .observers import ObserverType
from .replies import encode_reply
from .services import Services
from .shard_functions import ShardFunction
from .sources import ModuleError, forget, load_source

log = logging.getLogger("pyredis")


class LoadedModule(NamedTuple):
    """A module, and the file name or import path from which it was loaded, which a built-in module lacks."""

    module: Module
    source: str

    @property
    def is_built_in(self) -> bool:
        return not self.source


class Modules:
    """Adds the definitions of modules to a command table and a configuration. It starts with the built-in modules."""

    def __init__(self, config: Config, table: CommandTable, services: Services, built_in: Sequence[Module]) -> None:
        self._services = services
        self._config = config
        self._table = table
        self._loaded: dict[str, LoadedModule] = {}
        self.on_change: list[Callable[[], None]] = []
        """Called after a module has been loaded or unloaded."""
        for module in built_in:
            self._add(module, "", ())

    def __iter__(self) -> Iterator[LoadedModule]:
        return iter(self._loaded.values())

    @property
    def listeners(self) -> list[Listener]:
        """The keyspace listeners of all modules."""
        return [listener for each in self for listener in each.module._listeners]

    @property
    def has_writes_that_call_commands(self) -> bool:
        return any(command.calls_commands and command.is_write for each in self for command in each.module._commands)

    @property
    def has_custom_in_place_commands(self) -> bool:
        return any(each.module._has_in_place_commands and not each.is_built_in for each in self)

    def find_unusable(self) -> set[str]:
        """Return the names of the modules whose libraries are not installed."""
        return {each.module.name for each in self if not all(map(find_spec, each.module.requires))}

    def observer_types(self) -> list[ObserverType[Any]]:
        return [kind for each in self for kind in each.module._observer_types]

    def find_shard_function(self, command: Command, name: str) -> ShardFunction[Any, Any] | None:
        """Return a shard function that a command may call, or None."""
        loaded = self.find(command.module)
        if name == shard_functions.COMPARE_METADATA.name:
            return shard_functions.COMPARE_METADATA
        return loaded.module._shard_functions.get(name) if loaded else None

    def check_metadata(self, changes: Changes, entries: Entries) -> None:
        """Raise CommandError unless a loaded module accepts each new entry."""
        for module, changed in changes.items():
            loaded = self.find(module)
            for name, value in changed.items():
                if value is None:
                    continue
                if loaded is None:
                    raise CommandError(f"the metadata needs the module {module}, which is not loaded")
                try:
                    if loaded.module._check_metadata is not None:
                        loaded.module._check_metadata(name, entries[module])
                except Exception as error:
                    reason = error.message if isinstance(error, CommandError) else repr(error)
                    raise CommandError(f"the module {module} rejects its metadata: {reason}") from None

    def load_configured(self) -> None:
        """Load the modules of the `loadmodule` lines, and apply their directives, or raise ConfigFileError."""
        for source in [*self._config.modules]:
            try:
                self.load(source)
            except ModuleError as error:
                raise ConfigFileError(f"Can't load the module {source}: {error}") from None
        self._config.apply_module_lines()

    def load(self, source: str, settings: Sequence[tuple[str, str]] = ()) -> None:
        """Load a module from a file or an import path, and set some of its directives.

        Raises:
            ModuleError: If that fails. The node's commands and directives are then unchanged.
        """
        try:
            module = load_source(source)
        except ModuleError as error:
            if error.__cause__ is not None:
                log.warning("The module %s failed to load", source, exc_info=error.__cause__)
            raise
        self._add(module, source, settings)

    def _add(self, module: Module, source: str, settings: Sequence[tuple[str, str]]) -> None:
        try:
            self._check_conflicts(module)
            values = _parse_settings(module, settings)
            module.install_value_types()
        except ValueError as error:
            if not module._value_types and all(each.module is not module for each in self):
                forget(source)
            raise ModuleError(str(error)) from None
        for command in module._commands:
            add_category(command.categories[0])
        self._table.add(module._commands)
        self._table.bind(self._services, module.name)
        for name in module._replay_only_names:
            self._table.rename(name, b"")
            del self._table.original[name]
        for directive in module._directives:
            self._add_directive(directive, values.get(directive, directive._definition.default))
        self._loaded[module.name.lower()] = loaded = LoadedModule(module, source)
        if not loaded.is_built_in:
            self._config.modules[source] = None
            self._table.custom_modules.add(module.name)
            log.info("Module '%s' loaded from %s", module.name, source)
        for hook in self.on_change:
            hook()

    def _check_conflicts(self, module: Module) -> None:
        if module.name.lower() in self._loaded:
            raise ValueError(f"a module named {module.name} is loaded already")
        self._table.check_names(module._commands)
        names = [directive._definition.name for directive in module._directives]
        for name in names:
            if name in self._config.table or names.count(name) > 1:
                raise ValueError(f"the directive {name} exists already")

    def _add_directive(self, directive: Directive[Any], value: Any) -> None:
        self._config.add_directive(directive._definition, value, partial(setattr, directive, "value"))

    def find(self, name: str) -> LoadedModule | None:
        """Return the module with this name in any letter case, or None."""
        return self._loaded.get(name.lower())

    def unload(self, loaded: LoadedModule) -> None:
        """Remove a module's commands, directives and listeners. Raise ModuleError if it has value types."""
        module = loaded.module
        if module._value_types:
            raise ModuleError("the module exports one or more module-side data types, can't unload")
        self._table.remove(module.name)
        for directive in module._directives:
            self._config.remove_directive(directive._definition)
        del self._loaded[module.name.lower()], self._config.modules[loaded.source]
        forget(loaded.source)
        log.info("Module '%s' unloaded", module.name)
        for hook in self.on_change:
            hook()

    def info_fields(self) -> dict[str, object]:
        """Return the `module` lines of INFO and, if there are any listeners, their number."""
        fixed = "api=1,filters=0,usedby=[],using=[],options=[]"
        lines = [f"name={each.module.name},ver={each.module.version},{fixed}" for each in self]
        return {"module": lines, "keyspace_listeners": len(self.listeners)} if self.listeners else {"module": lines}


def _parse_settings(module: Module, settings: Sequence[tuple[str, str]]) -> dict[Directive[Any], Any]:
    by_name = {directive._definition.name: directive for directive in module._directives}
    values = {}
    for name, text in settings:
        if (directive := by_name.get(name.lower())) is None:
            raise ValueError(f"the module has no directive {name}")
        try:
            values[directive] = directive._definition.parse([text], None)
        except ConfigError as error:
            raise ValueError(f"invalid value for {name}: {error}") from None
    return values


def list_modules(modules: Iterable[LoadedModule], client: Client) -> bytes:
    """Encode the loaded modules for MODULE LIST and HELLO."""
    entries = [
        {"name": each.module.name, "ver": each.module.version, "path": each.source, "args": []} for each in modules
    ]
    return encode_reply(entries, client.resp)


def declare_directives(config: Config, built_in: Sequence[Module]) -> None:
    """Add the directives of all modules to a config that no node uses, to check values. Raises ModuleError."""
    for module in (*built_in, *map(load_source, config.modules)):
        for directive in module._directives:
            config.add_directive(directive._definition, directive._definition.default, lambda _: None)
