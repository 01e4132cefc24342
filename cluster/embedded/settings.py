"""The settings of an embedded server. They are stored by canonical name, with the values as they were given."""

import json
from collections.abc import Mapping
from pathlib import Path

from pyredis_cluster.node.config.kinds import ConfigError
from pyredis_cluster.node.config.table import PATH_LINES, REDIS_MODULE_NAMES, by_name
from pyredis_cluster.node.storage.codecs.versions import check_version

from ..errors import LaunchError
from .files import SETTINGS, SOCKET

VERSION = 1
"""The version of the whole directory. Version 1 is not written down, because 0.4.0 would take it for a setting."""
FIXED = {
    "port": "0",
    "unixsocket": str(SOCKET),  # Relative, so that the length of the directory's path does not matter.
    "unixsocketperm": "600",
    "appendonly": "yes",
    "appendfsync": "always",
    "aof-checksum": "yes",
    "shutdown-on-sigterm": "nosave now force",  # The AOF has every acknowledged write, even if the disk is full.
}
_TABLE = by_name()
RESERVED = frozenset(
    {
        *FIXED,
        *(PATH_LINES & _TABLE.keys()),
        *(name for name in _TABLE if name.startswith(("cluster-", "gateway-", "tls-"))),
        *("dir", "dbfilename", "appenddirname", "appendfilename", "no-appendfsync-on-rewrite", "replicaof"),
        *("bind", "metrics-port", "requirepass", "daemonize", "supervised", "debug-clock-file"),
    }
)
RESERVED_REASON = "an embedded server keeps every write in its own directory, and serves only its private socket"


def validate(settings: Mapping[str, str]) -> dict[str, str]:
    """Return settings as they are stored, or raise LaunchError if one is invalid or reserved."""
    return {_normalize_one(name.lower(), value)[0]: value for name, value in settings.items()}


def normalize(settings: Mapping[str, str]) -> dict[str, str]:
    """Return valid settings as CONFIG GET shows them, so that they can be compared."""
    return dict(_normalize_one(name.lower(), value) for name, value in settings.items())


def _normalize_one(name: str, value: str) -> tuple[str, str]:
    text = "" if value in ("''", '""') else str(value)
    name = REDIS_MODULE_NAMES.get(name, name)
    if "." in name and all(part.isidentifier() for part in name.replace("-", "_").split(".")):
        return name, text  # Only the server knows the directives of its modules.
    if (directive := _TABLE.get(name)) is None:
        raise LaunchError(f"an embedded server has no setting '{name}'")
    if directive.name in RESERVED and text != FIXED.get(directive.name):
        raise LaunchError(f"cannot set '{name}': {RESERVED_REASON}. For another setup, run pyredis-node.")
    try:
        parsed = directive.parse(text.split(" ") if directive.takes_many else [text], directive.default)
    except ConfigError as error:
        raise LaunchError(f"invalid value for '{name}': {error}") from None
    return directive.name, directive.text(parsed)


def read_stored(directory: Path) -> dict[str, str]:
    """Return the settings of the last server that started in a directory, or raise LaunchError."""
    path = directory / SETTINGS
    try:
        stored = {"version": 1, **json.loads(path.read_bytes())}
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError) as error:
        raise _explain_damage(path, error) from None
    check_version(path, stored.pop("version"), VERSION, LaunchError)
    try:
        return validate(stored)
    except LaunchError as error:
        raise _explain_damage(path, error) from None


def _explain_damage(path: Path, error: Exception) -> LaunchError:
    return LaunchError(f"{path} is damaged: {error}. Delete it to return to the default settings.")


def require_same(directory: Path, wanted: Mapping[str, str]) -> None:
    """Raise LaunchError unless the running server was started with these values."""
    defaults = {name: _TABLE[name].text(_TABLE[name].default) for name in wanted if name in _TABLE}
    running = defaults | normalize(read_stored(directory) | FIXED)
    if conflicts := [name for name, value in normalize(wanted).items() if running.get(name) != value]:
        raise LaunchError(
            f"conflicting settings: the server in {directory} is running with another value of {', '.join(conflicts)}. "
            "Omit the setting, or close the directory in all processes first."
        )
