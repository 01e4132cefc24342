"""MODULE subcommands (Redis: module.c)."""

from ...execution.acl.protected import NOT_ALLOWED, is_allowed
from ...execution.client import Client
from ...execution.command import command
from ...modules.loader import list_modules
from ...modules.sources import ModuleError
from ...protocol.arguments.options import Options, repeated
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import OK
from ...server.data_node import DataNode
from ..components import node_command
from ..docs import container_help

LOADING = "admin noscript no_async_loading"


@node_command(
    "module|list",
    arity=2,
    flags="admin noscript",
    since="4.0.0",
    group="server",
    tips=("nondeterministic_output_order",),
)
def module_list(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MODULE LIST -> an array of maps

    Returns all loaded modules.
    Complexity: O(N) where N is the number of loaded modules
    """
    return list_modules(server.modules, client)


def _require_enabled(client: Client) -> None:
    if not is_allowed(client, client.config.enable_module_command):
        raise CommandError(NOT_ALLOWED.format("MODULE", "enable-module-command"))


def _load(server: DataNode, client: Client, source: bytes, settings: list[tuple[str, str]]) -> bytes:
    try:
        server.modules.load(as_text(source), settings)
    except ModuleError as error:
        raise CommandError(f"Error loading the extension: {error}") from None
    return OK


@node_command("module|load", arity=-3, flags=LOADING, since="4.0.0", group="server")
def module_load(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MODULE LOAD path -> OK

    Loads a module from a Python file or an import path.
    Complexity: O(1)
    """
    _require_enabled(client)
    if len(args) > 3:
        raise CommandError("Modules take no arguments. Set their directives with MODULE LOADEX instead.")
    return _load(server, client, args[2], [])


class _LoadOptions(Options):
    settings = repeated("CONFIG", lambda name, value: (as_text(name), as_text(value)), takes=2)


@node_command("module|loadex", arity=-3, flags=LOADING, since="7.0.0", group="server")
def module_loadex(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MODULE LOADEX path [CONFIG name value [CONFIG name value ...]] -> OK

    Loads a module and sets its directives.
    Complexity: O(1)
    """
    _require_enabled(client)
    return _load(server, client, args[2], [*_LoadOptions.parse(args, 3).settings])


@node_command("module|unload", arity=3, flags=LOADING, since="4.0.0", group="server")
def module_unload(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MODULE UNLOAD name -> OK

    Unloads a module that has no value types.
    Complexity: O(1)
    """
    _require_enabled(client)
    try:
        if (loaded := server.modules.find(as_text(args[2]))) is None:
            raise ModuleError("no such module with that name")
        if server.users.has_rule_for(loaded.module.name):
            raise ModuleError("one or more ACL users reference commands from this module")
        if any(loaded.module.name in database.metadata.entries for database in server.keyspace.databases):
            raise ModuleError("the module has metadata")
        server.modules.unload(loaded)
    except ModuleError as error:
        raise CommandError(f"Error unloading module: {error}") from None
    server.observers.close_module(loaded.module.name)
    server.module_tasks.cancel(loaded.module.name)
    for other in server.clients.values():
        if (queued := other.transaction) is not None:
            queued.aborted |= any(each.module == loaded.module.name for each, _ in queued.commands)
    return OK


@command("module|help", arity=2, flags="loading stale", since="5.0.0", group="server")
def module_help(client: Client, args: list[bytes]) -> bytes:
    """MODULE HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
