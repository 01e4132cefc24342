"""The command tables of a data node, a Sentinel and a relay."""

import importlib
import pkgutil
from functools import cache

from ..execution.command import CommandTable, registered

SENTINEL_GROUP = "sentinel"
"""The group of the commands that only a Sentinel has."""
_DATALESS_COMMANDS = frozenset(
    {"acl", "auth", "client", "command", "hello", "info", "ping", "quit", "shutdown"}
    | {"subscribe", "unsubscribe", "psubscribe", "punsubscribe"}
)
_KEYSPACE_SUBCOMMANDS = ("client|no-touch", "client|no-listeners", "client|hold-eviction")

_prebuilt: list[CommandTable] = []


def prebuild_table() -> None:
    """Build the table for the next `discover` call now, before the process forks nodes."""
    _prebuilt.append(discover())


def discover() -> CommandTable:
    """Import all modules under node/commands/ and return a new table of the commands of a data node."""
    if _prebuilt:
        return _prebuilt.pop()
    _import_commands()
    return CommandTable(each for each in registered if each.group != SENTINEL_GROUP)


def discover_dataless(*, is_sentinel: bool, with_debug: bool) -> CommandTable:
    """Return a new table of the commands of a Sentinel or a relay. Tests need DEBUG to inject faults."""
    shared = _DATALESS_COMMANDS | ({"debug"} if with_debug else set())

    def is_shared(name: str) -> bool:
        return name.partition("|")[0] in shared and name not in _KEYSPACE_SUBCOMMANDS

    _import_commands()
    return CommandTable(
        each for each in registered if (is_sentinel and each.group == SENTINEL_GROUP) or is_shared(each.name)
    )


@cache
def _import_commands() -> None:
    package = importlib.import_module(".", __package__)
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)
