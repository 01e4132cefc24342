"""The MODULE container: there are no modules here, which MODULE LIST says and the others refuse (Redis: module.c)."""

from __future__ import annotations

from ...dispatch.command import command
from ...dispatch.docs import container_help
from ...errors import CommandError
from ...networking.client import Client
from ...resp.reply import array

LOADING = "admin noscript no_async_loading"


@command("module|list", arity=2, flags="admin noscript", since="4.0.0", group="server")
def module_list(client: Client, args: list[bytes]) -> bytes:
    """MODULE LIST -> array, which is empty

    Returns all loaded modules.
    Complexity: O(1)
    """
    return array([])


def _refused() -> CommandError:
    return CommandError("modules can't be loaded here. A new command is a function in Python.")


@command("module|load", arity=-3, flags=LOADING, since="4.0.0", group="server")
def module_load(client: Client, args: list[bytes]) -> bytes:
    """MODULE LOAD path [arg [arg ...]] -> error

    Loads a module, which this server can't.
    Complexity: O(1)
    """
    raise _refused()


@command("module|loadex", arity=-3, flags=LOADING, since="7.0.0", group="server")
def module_loadex(client: Client, args: list[bytes]) -> bytes:
    """MODULE LOADEX path [CONFIG name value [CONFIG name value ...]] [ARGS arg [arg ...]] -> error

    Loads a module with extended parameters, which this server can't.
    Complexity: O(1)
    """
    raise _refused()


@command("module|unload", arity=3, flags=LOADING, since="4.0.0", group="server")
def module_unload(client: Client, args: list[bytes]) -> bytes:
    """MODULE UNLOAD name -> error

    Unloads a module.
    Complexity: O(1)
    """
    raise CommandError("Error unloading module: no such module with that name")


@command("module|help", arity=2, flags="loading stale", since="5.0.0", group="server")
def module_help(client: Client, args: list[bytes]) -> bytes:
    """MODULE HELP -> array

    Returns a text about the subcommands.
    Complexity: O(1)
    """
    return container_help(client)
