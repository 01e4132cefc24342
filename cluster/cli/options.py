"""What the commands share: where the cluster is, how it is logged in to, and the operator's console."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from .._util.invocation import own_command
from .._util.terminal import counted, make_console
from ..admin.connections import Access, TlsFiles
from ..admin.plan import Address
from ..admin.topology import Topology, read_topology
from ..errors import LaunchError, OperatorError
from ..local.launcher import DEFAULT_DIRECTORY, LocalCluster, NodeCommand
from ..local.locate import find_cluster

_READABLE = click.Path(exists=True, dir_okay=False)


def address_value(text: str) -> Address:
    """address_value("HOST:PORT") -> Address; a lone port is one of this machine. click.BadParameter."""
    try:
        return Address.parse(f"127.0.0.1:{text}" if text.isdecimal() else text)
    except OperatorError as error:
        raise click.BadParameter(str(error)) from error


@dataclass(slots=True)
class Operator:
    """The command line's surroundings: a console, and what is executed as a node."""

    console: Console = field(default_factory=make_console)
    node_command: NodeCommand = field(default_factory=NodeCommand)


@dataclass(slots=True)
class Target:
    """The cluster that a command works on: nodes to ask first, the login, the local cluster if any."""

    seeds: list[Address]
    access: Access
    directory: Path
    local: LocalCluster | None

    def running_seeds(self) -> list[Address]:
        """running_seeds() -> the nodes to ask first, without local ones that don't run. LaunchError if none does."""
        if self.local is None:
            return self.seeds
        self._require_running()
        nodes = zip(self.seeds, self.local.nodes, strict=True)
        return [address for address, node in nodes if node.alive]

    def read(self) -> Topology:
        """read() -> the cluster's topology, to be closed after use. NodeUnreachable."""
        self._require_running()
        return read_topology(self.seeds, self.access)

    def _require_running(self) -> None:
        if self.local is not None and not any(node.alive for node in self.local.nodes):
            raise LaunchError(
                f"the cluster in {self.directory} is stopped ({counted(len(self.local.nodes), 'node')}): "
                f"`{own_command('start', *self.where)}` starts it"
            )

    @property
    def where(self) -> tuple[object, ...]:
        """The options that name this cluster in another command: none for the local one of this folder."""
        if self.local is None:
            return ("--cluster", self.seeds[0])
        return () if self.directory.absolute() == DEFAULT_DIRECTORY.absolute() else ("--dir", self.directory)

    def require_local(self) -> LocalCluster:
        """require_local() -> the local cluster; LaunchError where the nodes were started elsewhere."""
        if self.local is None:
            raise LaunchError("this works on a local cluster only: leave the address out, or give --dir")
        return self.local


def _pass_operator(function: Callable[..., None]) -> Callable[..., None]:
    """click.pass_obj, whose types don't take the result of functools.wraps."""
    return click.pass_obj(function)


def login_options(function: Callable[..., None]) -> Callable[..., None]:
    """Give a command what redis-cli has for logins and TLS, as its argument `access`."""

    @functools.wraps(function)
    def command(
        *args: Any,
        username: str,
        password: str | None,
        tls: bool,
        cacert: str | None,
        cert: str | None,
        key: str | None,
        insecure: bool,
        **others: Any,
    ) -> None:
        files = TlsFiles(cacert, cert, key, insecure) if tls or cacert or cert or insecure else None
        function(*args, access=Access(username, password, tls=files), **others)

    user = click.option(
        "--user",
        "username",
        envvar="PYREDIS_CLUSTER_USER",
        default="default",
        help="User to log in as (or PYREDIS_CLUSTER_USER).",
    )
    password = click.option(
        "--password",
        envvar=["PYREDIS_CLUSTER_PASSWORD", "REDISCLI_AUTH"],
        help="Password of the nodes (or PYREDIS_CLUSTER_PASSWORD).",
    )
    certificates = [
        click.option("--tls", is_flag=True, help="Speak TLS; a local cluster's own files are known."),
        click.option("--cacert", type=_READABLE, help="Authority to trust, instead of the system's."),
        click.option("--cert", type=_READABLE, help="Certificate to show to the nodes."),
        click.option("--key", type=_READABLE, help="Its private key."),
        click.option("--insecure", is_flag=True, help="Accept any certificate."),
    ]
    return user(password(functools.reduce(lambda command, option: option(command), reversed(certificates), command)))


def directory_option(function: Callable[..., None]) -> Callable[..., None]:
    """--dir, the local cluster's directory; None where it isn't given."""
    return click.option(
        "--dir",
        "directory",
        type=click.Path(path_type=Path, file_okay=False),
        show_default=str(DEFAULT_DIRECTORY),
        help="Directory of the local cluster.",
    )(function)


def with_target(function: Callable[..., None]) -> Callable[..., None]:
    """Give a command --cluster, --dir and the login options; it gets (operator, target, **its own)."""

    @functools.wraps(function)
    def command(
        operator: Operator,
        address: Address | None,
        directory: Path | None,
        access: Access,
        node_address: Address | None = None,
        **own: Any,
    ) -> None:
        target = resolve_target(operator, node_address or address, directory, access)
        function(operator, target, **own)

    option = click.option("--cluster", "address", type=address_value, help="A node of the cluster, instead of --dir.")
    return option(directory_option(login_options(_pass_operator(command))))


def with_named_target(function: Callable[..., None]) -> Callable[..., None]:
    """As `with_target`; the node may also be named by an argument, for commands that take no other."""
    argument = click.argument("node_address", required=False, type=address_value, metavar="[HOST:PORT]")
    return argument(with_target(function))


def with_local(function: Callable[..., None]) -> Callable[..., None]:
    """Give a command --dir and the login options; it gets (operator, local cluster, access, **its own).

    Where it takes `nodes`, these say which cluster is meant, from any folder.
    """

    @functools.wraps(function)
    def command(operator: Operator, directory: Path | None, access: Access, **own: Any) -> None:
        cluster = find_cluster(directory, own.get("nodes", ()), operator.node_command)
        function(operator, cluster, local_access(cluster, access), **own)

    return directory_option(login_options(_pass_operator(command)))


def resolve_target(operator: Operator, address: Address | None, directory: Path | None, access: Access) -> Target:
    """resolve_target(...) -> Target. LaunchError where neither an address nor a local cluster is there."""
    if address is not None:
        return Target([address], access, directory or DEFAULT_DIRECTORY, None)
    local = find_cluster(directory, (), operator.node_command)
    return Target(local.addresses, local_access(local, access), local.directory, local)


def local_access(local: LocalCluster, access: Access) -> Access:
    """local_access(local, access) -> Access; with the cluster's own password and files where none are given."""
    password = local.password if access.password is None and access.username == "default" else access.password
    tls = local.tls_files if access.tls in (None, TlsFiles()) else access.tls
    return replace(access, password=password, tls=tls)


def confirm(question: str, yes: bool) -> None:
    """confirm(question, yes): ask, unless `yes`. OperatorError where the answer is no, or nobody is there to ask."""
    if yes:
        return
    try:
        agreed = click.confirm(question)
    except click.Abort as error:
        # Click gives the same exception for Ctrl-C and for the end of the input.
        if isinstance(error.__context__, KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise OperatorError("nobody answered, so nothing was done; --yes goes without asking") from None
    if not agreed:
        raise OperatorError("nothing was done")
