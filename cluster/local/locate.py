"""Find the local cluster and nodes that a command refers to."""

import os
import shlex
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from .._util.invocation import format_command
from ..errors import LaunchError
from . import registry
from .directory import CONFIG_NAME, DEFAULT_DIRECTORY, DESCRIPTION_NAME
from .launcher import LaunchedCluster, LaunchedNode, NodeCommand

_SUGGESTED_CLUSTERS_MAX = 3
_PORT_DIGITS_MAX = 5


def local_clusters(command: NodeCommand | None = None) -> list[LaunchedCluster]:
    """Return this user's local clusters, running or not, sorted by directory.

    Deleted clusters are unregistered, and unreadable ones are skipped.
    """
    found = []
    for directory in registry.registered():
        if not (directory / DESCRIPTION_NAME).exists():
            registry.unregister(directory)
            continue
        try:
            found.append(LaunchedCluster.load(directory, command))
        except LaunchError, OSError:
            continue
    return found


def find_cluster(
    directory: Path | None, names: Sequence[str] = (), command: NodeCommand | None = None
) -> LaunchedCluster:
    """Return the cluster in `directory`, or raise LaunchError.

    Without a directory, use the project's cluster, or else a registered cluster that has all the ports in `names`.
    """
    if directory is not None:
        return _load_and_register(directory, command)
    ports = [port for name in names if (port := _port_of(name)) is not None]
    here = _load_and_register(nearest, command) if (nearest := _find_project_directory()) else None
    if here is not None and _has_ports(here, ports):
        return here
    others = local_clusters(command)
    if ports and len(ports) == len(names):
        found = [cluster for cluster in others if _has_ports(cluster, ports)]
        found = [cluster for cluster in found if any(node.alive for node in cluster.nodes)] or found
        if len(found) > 1:
            raise LaunchError(
                f"{len(found)} local clusters have a node {' and '.join(names)}. "
                f"Run `{format_command('list')}`, and select one with --dir."
            )
        if found:
            return found[0]
    if here is not None:
        return here
    if ports and others:
        raise LaunchError(
            f"no local cluster has a node {' and '.join(names)}. Run `{format_command('list')}` to see them."
        )
    hint = _suggest_others(others)
    raise LaunchError(f"there is no cluster in this directory. Run `{format_command('create')}` to create one{hint}.")


def _find_project_directory() -> Path | None:
    """Return the default directory of the working directory, or else of the nearest parent that has a cluster.

    A parent's cluster must belong to this user. Anyone can put one in /tmp, and `start` would run its modules.
    The search ends at a cluster that has lost its description, so that a command meant for it reaches no other.
    """
    if _has_cluster(DEFAULT_DIRECTORY):
        return DEFAULT_DIRECTORY
    with suppress(OSError):
        for directory in (parent / DEFAULT_DIRECTORY for parent in Path.cwd().parents):
            if _has_cluster(directory) and directory.lstat().st_uid == os.geteuid():
                return directory
    return None


def _has_cluster(directory: Path) -> bool:
    return os.path.exists(directory / DESCRIPTION_NAME) or any(directory.glob(f"*/{CONFIG_NAME}"))


def _load_and_register(directory: Path, command: NodeCommand | None) -> LaunchedCluster:
    cluster = LaunchedCluster.load(directory, command)
    registry.register(cluster.directory)  # It may have been moved or copied here.
    return cluster


def find_named_node(cluster: LaunchedCluster, name: str) -> LaunchedNode:
    """Find a local node by port, HOST:PORT, ID or ID prefix, or raise LaunchError."""
    port, host = _port_of(name), name.rpartition(":")[0].strip("[]")
    if port is None:
        return cluster.require_node(name)
    if host and not _is_bound_to(cluster, host):
        raise LaunchError(f"the cluster in {cluster.directory} has no local node {name}: it listens on {cluster.bind}")
    return cluster.node_at(port)


def _is_bound_to(cluster: LaunchedCluster, host: str) -> bool:
    """Return whether the nodes listen on a name or address of this machine."""
    bound = {ip for word in cluster.bind.split() for ip in _resolve(word.lstrip("-"))}
    return any(bound & {ip, "::" if ":" in ip else "0.0.0.0"} for ip in _resolve(host))


def _resolve(host: str) -> set[str]:
    try:
        return {str(address[0]) for *_, address in socket.getaddrinfo({"*": "0.0.0.0", "::*": "::"}.get(host, host), 0)}
    except OSError:
        return set()


def _port_of(name: str) -> int | None:
    """Return the port in "7000" or "127.0.0.1:7000", or None for a node ID. A remote host raises LaunchError."""
    host, _, port = name.rpartition(":")
    if not port.isdecimal() or len(port) > _PORT_DIGITS_MAX:
        return None
    if host and not _is_this_machine(host.removeprefix("[").removesuffix("]")):
        raise LaunchError(f"{name} is on another machine. This command works only on nodes that `create` started here.")
    return int(port)


def _is_this_machine(host: str) -> bool:
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def _has_ports(cluster: LaunchedCluster, ports: Sequence[int]) -> bool:
    return {node.port for node in cluster.nodes}.issuperset(ports)


def _suggest_others(clusters: Sequence[LaunchedCluster]) -> str:
    if not clusters:
        return ", or pass the HOST:PORT of a running node"
    shown = " or ".join(
        f"--dir {shlex.quote(str(cluster.directory))}" for cluster in clusters[:_SUGGESTED_CLUSTERS_MAX]
    )
    return f", or select an existing one with {shown}" + (" ..." if len(clusters) > _SUGGESTED_CLUSTERS_MAX else "")
