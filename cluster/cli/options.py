"""Options and context that the commands share: the target cluster, credentials and the console."""

import functools
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import click
from pyredis_cluster.client.transport.options import parse_url
from rich.console import Console
from rich.text import Text

from .._util.terminal import make_console
from ..admin.connections import Access, TlsFiles
from ..admin.losses import Risk
from ..admin.plan import Address
from ..errors import OperatorError
from ..local.directory import DEFAULT_DIRECTORY
from ..local.launcher import LaunchedCluster, NodeCommand
from ..local.locate import find_cluster
from ..local.target import Target

CANCELLED = "cancelled: nothing was changed"
_TLS_URL_OPTIONS = {"ssl_ca_certs", "ssl_certfile", "ssl_keyfile", "ssl_cert_reqs"}
_READABLE = click.Path(exists=True, dir_okay=False)


class FiniteRange(click.FloatRange):
    """Also rejects infinity, and NaN, which passes every bound."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not math.isfinite(number := super().convert(value, param, ctx)):
            self.fail(f"{value} is not a finite number.", param, ctx)
        return number


def address_value(text: str) -> Address:
    """Parse HOST:PORT, or a port on 127.0.0.1."""
    try:
        return Address.parse(f"127.0.0.1:{text}" if text.isdecimal() else text)
    except OperatorError as error:
        raise click.BadParameter(str(error)) from error


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The node that the command line names, with the login and database if it was given as a URL."""

    address: Address
    access: Access = field(default_factory=Access)
    database: int = 0


def endpoint_value(text: str) -> Endpoint:
    """Parse what `address_value` does, or a URL such as `rediss://user:password@host:7000/1?ssl_ca_certs=ca.crt`."""
    if "://" not in text:
        return Endpoint(address_value(text))
    try:
        address, options = parse_url(text)
    except ValueError:
        # The URL may contain a password, and so may the error.
        raise click.BadParameter("expected a URL of the form redis[s]://[USER:PASSWORD@]HOST:PORT[/DB]") from None
    if unsupported := sorted(options.keys() - {"username", "password", "db", "ssl", *_TLS_URL_OPTIONS}):
        raise click.BadParameter(f"the URL option {unsupported[0]} is not supported here")
    if not options.get("ssl") and (unused := sorted(options.keys() & _TLS_URL_OPTIONS)):
        raise click.BadParameter(f"{unused[0]} has no effect without TLS: use a rediss:// URL")
    cacert, cert, key = (options.get(f"ssl_{name}") for name in ("ca_certs", "certfile", "keyfile"))
    files = TlsFiles(cacert, cert, key, options.get("ssl_cert_reqs") == "none") if options.get("ssl") else None
    access = Access(options.get("username", "default"), options.get("password"), tls=files)
    return Endpoint(Address(*address), access, options.get("db", 0))


@dataclass(slots=True)
class Operator:
    """The context of a command: its console, and the command line that starts a node."""

    console: Console = field(default_factory=make_console)
    node_command: NodeCommand = field(default_factory=NodeCommand)

    def show_failures(self, results: Sequence[object]) -> int:
        """Print the errors among the results and return their number."""
        errors = [result for result in results if isinstance(result, OperatorError)]
        for error in errors:
            self.console.print(Text(str(error), "red"))
        return len(errors)


def _pass_operator(function: Callable[..., None]) -> Callable[..., None]:
    """Apply `click.pass_obj`, whose annotations reject the result of `functools.wraps`."""
    return click.pass_obj(function)


def login_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add redis-cli's authentication and TLS options, and pass them to the command as `access`."""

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
        help="Password to log in with (or PYREDIS_CLUSTER_PASSWORD).",
    )
    certificates = [
        click.option("--tls", is_flag=True, help="Use TLS. A local cluster's certificates are found automatically."),
        click.option("--cacert", type=_READABLE, help="CA certificate to trust instead of the system's."),
        click.option("--cert", type=_READABLE, help="Client certificate."),
        click.option("--key", type=_READABLE, help="Private key of the client certificate."),
        click.option("--insecure", is_flag=True, help="Do not verify the nodes' certificates."),
    ]
    return user(password(functools.reduce(lambda command, option: option(command), reversed(certificates), command)))


def allow_options(*risks: Risk) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Add the flag of each risk, and pass the risks whose flags are given to the command as `allowed`."""
    by_name = {f"allows_{risk.name.lower()}": risk for risk in risks}

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def command(*args: Any, **options: Any) -> None:
            allowed = frozenset(risk for name, risk in by_name.items() if options.pop(name))
            function(*args, allowed=allowed, **options)

        for name, risk in reversed(by_name.items()):
            click.option(risk.flag, name, is_flag=True, help=risk.help_text)(command)
        return command

    return decorate


def directory_option(function: Callable[..., None]) -> Callable[..., None]:
    """Add --dir. Its value is None if it is not given."""
    return click.option(
        "--dir",
        "directory",
        type=click.Path(path_type=Path, file_okay=False),
        show_default=str(DEFAULT_DIRECTORY),
        help="Directory of the local cluster.",
    )(function)


def with_target(function: Callable[..., None]) -> Callable[..., None]:
    """Add --cluster, --dir and the login options, and call the command with (operator, target, **options)."""

    @functools.wraps(function)
    def command(
        operator: Operator,
        endpoint: Endpoint | None,
        directory: Path | None,
        access: Access,
        named: Endpoint | None = None,
        **own: Any,
    ) -> None:
        target = resolve_target(operator, named or endpoint, directory, access)
        function(operator, target, **own)

    option = click.option(
        "--cluster",
        "endpoint",
        type=endpoint_value,
        metavar="ADDRESS",
        help="HOST:PORT or redis:// URL of any node, instead of --dir.",
    )
    return option(directory_option(login_options(_pass_operator(command))))


def with_named_target(function: Callable[..., None]) -> Callable[..., None]:
    """Like `with_target`, but also accept the node's address as a positional argument."""
    argument = click.argument("named", required=False, type=endpoint_value, metavar="[HOST:PORT|URL]")
    return argument(with_target(function))


def with_local(function: Callable[..., None]) -> Callable[..., None]:
    """Add --dir, and call the command with (operator, cluster, **options).

    If the command has a `nodes` argument, those ports can select a cluster in another directory.
    """

    @functools.wraps(function)
    def command(operator: Operator, directory: Path | None, **own: Any) -> None:
        function(operator, find_cluster(directory, own.get("nodes", ()), operator.node_command), **own)

    return directory_option(_pass_operator(command))


def with_local_login(function: Callable[..., None]) -> Callable[..., None]:
    """Like `with_local`, but add the login options too, and pass `access` after the cluster."""

    @functools.wraps(function)
    def command(operator: Operator, cluster: LaunchedCluster, access: Access, **own: Any) -> None:
        function(operator, cluster, local_access(cluster, access), **own)

    return with_local(login_options(command))


def resolve_target(operator: Operator, endpoint: Endpoint | None, directory: Path | None, access: Access) -> Target:
    """Return the cluster at `endpoint`, or else the local one. Raise LaunchError if there is none."""
    if endpoint is not None:
        access = _merge_access(endpoint.access, access)
        return Target([endpoint.address], access, directory or DEFAULT_DIRECTORY, None, endpoint.database)
    local = find_cluster(directory, (), operator.node_command)
    return Target(local.addresses, local_access(local, access), local.directory, local)


def _merge_access(of_url: Access, of_options: Access) -> Access:
    """Return the URL's login and TLS files, and take what it lacks from the options and the environment."""
    return Access(
        of_options.username if of_url.username == "default" else of_url.username,
        of_url.password or of_options.password,
        tls=of_url.tls if of_options.tls in (None, TlsFiles()) and of_url.tls else of_options.tls,
    )


def local_access(local: LaunchedCluster, access: Access) -> Access:
    """Fill in a local cluster's own password and TLS files where the user gave none."""
    password = local.password if access.password is None and access.username == "default" else access.password
    tls = local.tls_files if access.tls in (None, TlsFiles()) else access.tls
    return replace(access, password=password, tls=tls)


def confirm(question: str, yes: bool) -> None:
    """Ask for confirmation unless `yes` is set. Raise OperatorError if the answer is no or stdin is closed."""
    if yes:
        return
    with prompting("no confirmation received, so nothing was changed. Use --yes to skip it."):
        if not click.confirm(question):
            raise OperatorError(CANCELLED)


@contextmanager
def prompting(eof_message: str = CANCELLED) -> Iterator[None]:
    """Turn Click's Abort into KeyboardInterrupt after Ctrl-C, and into OperatorError at the end of the input."""
    try:
        yield
    except click.Abort as error:
        if isinstance(error.__context__, KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise OperatorError(eof_message) from None
