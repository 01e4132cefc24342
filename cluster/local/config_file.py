"""Check, write and read a local node's redis.conf, whose paths must stay valid when the cluster is moved."""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from pyredis_cluster.node.config.kinds import quote_argument
from pyredis_cluster.node.config.table import PATH_LINES
from pyredis_cluster.node.protocol.quoting import split_args

from .._util.files import write_atomically
from ..admin.durability import MODE, Durability
from ..admin.settings import canonical_name
from ..errors import LaunchError
from .directory import (
    CLUSTER_FROM_NODE,
    CONFIG_NAME,
    DEFAULT_DIRECTORY,
    LOG_NAME,
)

# The launcher sets these directives, so a user's settings cannot.
RESERVED_DIRECTIVES = frozenset(
    {
        "port",
        "tls-port",
        "tls-cluster",
        "bind",
        "dir",
        "daemonize",
        "pidfile",
        "include",
        "cluster-enabled",
        "cluster-config-file",
        "cluster-secret-file",
        "cluster-witness",
        "gateway-port",
    }
)


def check_setting(name: str, value: str) -> None:
    """Raise LaunchError if a setting is malformed or reserved."""
    if name.lower() == "dir":
        raise LaunchError(
            "cannot set 'dir': each node gets a new directory. To keep data in your own, "
            "use `pyredis_cluster.EmbeddedServer(directory)`, or `create --dir` on the command line."
        )
    if name.lower() in RESERVED_DIRECTIVES:
        raise LaunchError(f"cannot set '{name}': the launcher sets it for each node")
    if not re.fullmatch(r"[\w.-]+", name):
        raise LaunchError(f"'{name}' is not the name of a directive")
    if "\n" in value or "\r" in value:
        raise LaunchError(f"the value of '{name}' must not contain a line break")


def module_directive(source: str | os.PathLike[str]) -> tuple[str, str]:
    """Return the directive that loads a module from a file or an import path, whatever the node's directory is."""
    is_file = not isinstance(source, str) or source.endswith(".py") or os.sep in source
    return "loadmodule", quote_argument(str(Path(source).absolute() if is_file else source))


def format_config(directives: Iterable[tuple[str, str]]) -> str:
    """Return the text of a redis.conf. The values must already be quoted."""
    return "".join(f"{name} {value}".rstrip(" ") + "\n" for name, value in directives)


def unquote(text: str) -> str:
    """Undo `quote_argument`. Return "" unless the text is exactly one argument."""
    words = split_args(os.fsencode(text)) or []
    return os.fsdecode(words[0]) if len(words) == 1 else ""


def read_mode(settings: Iterable[tuple[str, str]]) -> Durability:
    """Return the mode of a new cluster whose nodes have these directives."""
    values = {name.lower(): unquote(value).lower() for name, value in settings}
    return "async" if values.get(MODE) == "async" else "sync"


def with_values(settings: Sequence[tuple[str, str]], values: Mapping[str, str]) -> list[tuple[str, str]]:
    kept = [(name, value) for name, value in settings if canonical_name(name) not in values]
    return [*kept, *((name, quote_argument(value)) for name, value in values.items())]


def make_movable(name: str, value: str, directory: Path) -> str:
    """Return a directive's value, with a path in the project's folder made relative to a node's directory.

    The project's folder is the parent of the cluster's `directory`. For one such as var/cluster, it is the working
    directory.
    """
    if name.lower() not in PATH_LINES or not os.path.isabs(value):
        return value
    directory, path = directory.resolve(), Path(value).parent.resolve() / Path(value).name
    is_nested = directory.name != DEFAULT_DIRECTORY.name and Path.cwd() in directory.parents[:-1]
    if not path.is_relative_to(Path.cwd() if is_nested else directory.parent):
        return value
    return str(CLUSTER_FROM_NODE / os.path.relpath(path, directory))


def make_setting_movable(name: str, quoted: str, directory: Path) -> tuple[str, str]:
    value = unquote(quoted)
    movable = make_movable(name, value, directory)
    return name, quoted if movable == value else quote_argument(movable)


def find_log(directory: Path) -> Path:
    """Return the regular file that a node's `logfile` names, or else the file that has its output."""
    with suppress(OSError):
        config = {name.lower(): value for name, value in _read_config(directory / CONFIG_NAME)}
        path = directory / unquote(config.get("logfile", LOG_NAME))
        if path.parent != Path("/dev") and path.is_file():
            return path
    return directory / LOG_NAME


def _read_config(path: Path) -> list[tuple[str, str]]:
    return [
        line.partition(" ")[::2]
        for line in path.read_text("utf-8-sig", "surrogateescape").removesuffix("\n").split("\n")
    ]


def unpin_config(path: Path) -> None:
    """Remove the absolute `dir` that CONFIG REWRITE adds, and make the paths that move with it relative."""
    lines = _read_config(path)
    pinned = Path(unquote(dict(lines).get("dir", "")))
    if pinned.name == path.parent.name:
        kept = [make_setting_movable(name, value, pinned.parent) for name, value in lines if name != "dir"]
        write_atomically(path, format_config(kept))
