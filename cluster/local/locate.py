"""Which local cluster is meant: the one of this folder, of --dir, or the one whose nodes are named."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from pathlib import Path

from .._util.invocation import own_command
from ..errors import LaunchError
from . import registry
from .launcher import DEFAULT_DIRECTORY, DESCRIPTION_NAME, LocalCluster, NodeCommand

_NAMED_MAX = 3
_PORT_DIGITS_MAX = 5


def local_clusters(command: NodeCommand | None = None) -> list[LocalCluster]:
    """local_clusters() -> this user's clusters on this machine, running or not, by directory.

    Those whose directory is gone are forgotten; one that can't be read is left out.
    """
    found = []
    for directory in registry.registered():
        if not (directory / DESCRIPTION_NAME).exists():
            registry.unregister(directory)
            continue
        try:
            found.append(LocalCluster.load(directory, command))
        except (LaunchError, OSError):
            continue
    return found


def find_cluster(directory: Path | None, names: Sequence[str] = (), command: NodeCommand | None = None) -> LocalCluster:
    """find_cluster(--dir or None, nodes named) -> LocalCluster. LaunchError.

    Without --dir it is the cluster of this folder, or one elsewhere that has all the ports named.
    """
    if directory is not None:
        return LocalCluster.load(directory, command)
    ports = [port for name in names if (port := port_of(name)) is not None]
    here = LocalCluster.load(DEFAULT_DIRECTORY, command) if (DEFAULT_DIRECTORY / DESCRIPTION_NAME).exists() else None
    if here is not None and _has(here, ports):
        return here
    others = local_clusters(command)
    if ports and len(ports) == len(names):
        for cluster in others:
            if _has(cluster, ports):
                return cluster
    if here is not None:
        return here
    if ports and others:
        raise LaunchError(f"no local cluster has a node {' and '.join(names)}; `{own_command('list')}` shows them")
    raise LaunchError(f"there is no cluster in this folder: `{own_command('create')}` makes one{_elsewhere(others)}")


def port_of(name: str) -> int | None:
    """port_of("7000" or "127.0.0.1:7000") -> 7000; None for an id. LaunchError where the host is another machine."""
    host, _, port = name.rpartition(":")
    if not port.isdecimal() or len(port) > _PORT_DIGITS_MAX:
        return None
    if host and not _is_this_machine(host.removeprefix("[").removesuffix("]")):
        raise LaunchError(f"{name} is on another machine: this works for nodes that `create` started on this one")
    return int(port)


def _is_this_machine(host: str) -> bool:
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def _has(cluster: LocalCluster, ports: Sequence[int]) -> bool:
    return {node.port for node in cluster.nodes}.issuperset(ports)


def _elsewhere(clusters: Sequence[LocalCluster]) -> str:
    if not clusters:
        return ", a node's HOST:PORT names one elsewhere"
    shown = " or ".join(f"--dir {cluster.directory}" for cluster in clusters[:_NAMED_MAX])
    return f", {shown} names yours" if len(clusters) <= _NAMED_MAX else f", {shown} ... names one of yours"
