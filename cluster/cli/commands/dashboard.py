"""The `dashboard` command."""

from typing import Any

import click

from ...local.target import Target
from ..options import Operator, with_named_target

_READABLE = click.Path(exists=True, dir_okay=False)


@click.command()
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=7800,
    show_default=True,
    help="Port to serve on. 0 picks a free one.",
)
@click.option(
    "--bind",
    default="127.0.0.1",
    show_default=True,
    help="IP address to serve on. Any but loopback needs --https-cert.",
)
@click.option(
    "--allow-host",
    "hosts",
    multiple=True,
    metavar="NAME",
    help="A further host name that browsers use. Can be repeated.",
)
@click.option(
    "--login", "acl_login", is_flag=True, help="Have each person log in as an ACL user, instead of using a token."
)
@click.option("--read-only", is_flag=True, help="Reject all actions, and all commands that are not reads.")
@click.option("--https-cert", type=_READABLE, help="Serve HTTPS with this certificate.")
@click.option("--https-key", type=_READABLE, help="Private key of --https-cert, unless that file contains it.")
@with_named_target
def dashboard(operator: Operator, target: Target, **options: Any) -> None:
    """Serve a web console for the cluster until interrupted."""
    try:
        from ...dashboard.server import Settings, run_dashboard
    except ImportError as error:
        raise click.ClickException(
            f"the dashboard needs the 'dashboard' extra ({error}): pip install 'pyredis-cluster[dashboard]'"
        ) from error

    if options["https_key"] and not options["https_cert"]:
        raise click.UsageError("--https-key needs --https-cert")
    run_dashboard(
        target, Settings(**options), lambda url: click.echo(f"The dashboard is at {url}\nPress Ctrl-C to stop it.")
    )
