"""MODULE subcommands. Modules are not supported, so the list is always empty and loading fails (Redis: module.c)."""

from __future__ import annotations

from ...dispatch.command import command
from ...dispatch.docs import container_help
from ...errors import CommandError
from ...networking.client import Client
from ...resp.reply import array

LOADING = "admin noscript no_async_loading"


@command("module|list", arity=2, flags="admin noscript", since="4.0.0", group="server")
def module_list(client: Client, args: list[bytes]) -> bytes:
    """MODULE LIST -> an empty array

    Returns all loaded modules.
    Complexity: O(1)
    """
    return array([])


def _unsupported_error() -> CommandError:
    return CommandError("Redis modules are not supported. Implement new commands in Python instead.")


@command("module|load", arity=-3, flags=LOADING, since="4.0.0", group="server")
def module_load(client: Client, args: list[bytes]) -> bytes:
    """MODULE LOAD path [arg [arg ...]] -> error

    Not supported. Always returns an error.
    Complexity: O(1)
    """
    raise _unsupported_error()


@command("module|loadex", arity=-3, flags=LOADING, since="7.0.0", group="server")
def module_loadex(client: Client, args: list[bytes]) -> bytes:
    """MODULE LOADEX path [CONFIG name value [CONFIG name value ...]] [ARGS arg [arg ...]] -> error

    Not supported. Always returns an error.
    Complexity: O(1)
    """
    raise _unsupported_error()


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

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
