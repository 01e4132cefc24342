"""The command `create`: a cluster of new local nodes, or of running ones, and what to try next with it."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path

import click
from click.core import ParameterSource

from ..._util import interrupts
from ..._util.invocation import own_command
from ..._util.terminal import counted
from ...admin.bootstrap import Created, create_cluster
from ...admin.connections import Access, TlsFiles
from ...admin.plan import Address, ShardLayout, plan_layout
from ...local import registry
from ...local.launcher import DEFAULT_DIRECTORY, NODES_MAX, LocalCluster, prepare
from ...local.locate import local_clusters
from ...local.ports import PortClaims, PortTaken
from ..options import Operator, address_value, directory_option, local_access, login_options
from ..render import render_layout

# With fewer voters, the loss of one leaves no majority that could elect a replica.
FAILOVER_VOTERS_MIN = 3
_LOCAL_ONLY = ("nodes", "witnesses", "port", "bind", "directory", "settings")


def setting_value(text: str) -> tuple[str, str]:
    """setting_value("NAME=VALUE") -> a directive of redis.conf. click.BadParameter."""
    name, separator, value = text.partition("=")
    if not separator or not name:
        raise click.BadParameter(f"'{text}' is not of the form NAME=VALUE")
    return name, value


@click.command()
@click.argument("addresses", nargs=-1, type=address_value, metavar="[HOST:PORT]...")
@click.option("--nodes", type=click.IntRange(1, NODES_MAX), default=6, show_default=True, help="Nodes to start.")
@click.option(
    "--replicas", type=click.IntRange(0), show_default="1, none for a single node", help="Replicas of each primary."
)
@click.option("--witnesses", type=click.IntRange(0, NODES_MAX), default=0, help="Voters without data, besides.")
@click.option("--port", type=int, default=7000, show_default=True, help="Port of the first node; 0 finds free ones.")
@click.option("--bind", default="127.0.0.1", show_default=True, help="Addresses to listen on.")
@directory_option
@click.option(
    "--set", "settings", metavar="NAME=VALUE", multiple=True, type=setting_value, help="redis.conf for all nodes."
)
@click.option("--wait", "wait_s", type=click.FloatRange(0), help="Seconds that running nodes have to answer.")
@login_options
@click.pass_context
def create(
    ctx: click.Context,
    addresses: tuple[Address, ...],
    nodes: int,
    replicas: int | None,
    witnesses: int,
    port: int,
    bind: str,
    directory: Path | None,
    settings: tuple[tuple[str, str], ...],
    wait_s: float | None,
    access: Access,
) -> None:
    """Make a cluster: of new local nodes, or of running ones named by HOST:PORT.

    With HOST:PORT it may be run again: it finishes what is half made, and leaves a whole cluster as it is.

    New nodes speak TLS alone with --tls: an authority and certificates are made for them.
    """
    operator = ctx.ensure_object(Operator)
    if addresses:
        if any(ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE for name in _LOCAL_ONLY):
            raise click.UsageError("with addresses, no local nodes are started; --replicas and --wait go with them")
        _join_running(operator, addresses, _replicas_or_default(replicas, len(addresses)), access, wait_s or 0.0)
        return
    if wait_s is not None:
        raise click.UsageError("--wait is for running nodes, named by HOST:PORT")
    if access.tls not in (None, TlsFiles()):
        raise click.UsageError("new nodes get certificates made for them: --tls stands alone")
    replicas = _replicas_or_default(replicas, nodes)
    # Refused before anything is started.
    plan_layout([Address("127.0.0.1", number) for number in range(1, nodes + 1)], replicas)
    with PortClaims(bind) as claims:
        ports = _claim_ports(claims, port, nodes + witnesses)
        tls = access.tls is not None
        place = directory or DEFAULT_DIRECTORY
        cluster = prepare(place, ports, bind, settings, operator.node_command, witnesses, tls=tls)
        registry.register(cluster.directory)
        try:
            access = local_access(cluster, access)
            shards = plan_layout(cluster.addresses[:nodes], replicas)
            cluster.lay_out(shards)
            with operator.console.status(f"starting {counted(len(ports), 'node')}"):
                cluster.start(cluster.nodes, access)
                voters = len(cluster.wait_until_whole(access))
        except BaseException:
            with interrupts.held_back():
                cluster.destroy()
            raise
    _report_local(operator, cluster, Created(shards, voters))


def _replicas_or_default(replicas: int | None, nodes: int) -> int:
    return min(1, nodes - 1) if replicas is None else replicas


def _claim_ports(claims: PortClaims, first: int, count: int) -> range:
    if first == 0:
        return claims.choose(count)
    ports = range(first, first + count)
    try:
        claims.claim(ports)
    except PortTaken as error:
        owners = [cluster for cluster in local_clusters() if any(node.port == error.port for node in cluster.nodes)]
        whose = f", by the cluster in {owners[0].directory}" if owners else ""
        raise PortTaken(f"{error}{whose}; `--port 0` finds free ports", error.port) from error
    return ports


def _join(
    operator: Operator, addresses: Sequence[Address], replicas: int, access: Access, answer_timeout_s: float
) -> Created:
    with operator.console.status("joining") as display:
        return create_cluster(addresses, replicas, access, display.update, answer_timeout_s)


def _join_running(
    operator: Operator, addresses: Sequence[Address], replicas: int, access: Access, wait_s: float
) -> None:
    created = _join(operator, addresses, replicas, access, wait_s)
    if created.shards is None:
        count = counted(len(addresses), "node")
        operator.console.print(f"{count}, which are a whole cluster already: nothing was changed")
        return
    operator.console.print(render_layout(created.shards))
    _warn_of_no_majority(operator, created, "A third one with `cluster-witness yes` adds a vote.")


def _warn_of_no_majority(operator: Operator, created: Created, remedy: str) -> None:
    """Two nodes look like a safe pair and aren't: say it before one of them dies."""
    replicated = any(shard.replicas for shard in created.shards or ())
    if replicated and created.voters < FAILOVER_VOTERS_MIN:
        operator.console.print(
            f"\n{created.voters} nodes can't fail over: when one dies, the other is no majority. {remedy}",
            style="yellow",
        )


def _report_local(operator: Operator, cluster: LocalCluster, created: Created) -> None:
    assert created.shards is not None, "new nodes belonged to a cluster"
    console = operator.console
    console.print(render_layout(created.shards))
    _warn_of_no_majority(operator, created, "`--witnesses 1` adds a vote without data.")
    shown = DEFAULT_DIRECTORY if cluster.directory == DEFAULT_DIRECTORY.absolute() else cluster.directory
    count = len(cluster.nodes)
    console.print(f"\n{counted(count, 'node')} run{'s' * (count == 1)}, with data and logs in {shown}.")
    console.print(f"Programs that know no cluster use it as a single server: {cluster.gateway_url}", highlight=False)
    console.print("Try next:\n")
    console.print(_next_steps(cluster, created.shards), style="bold", soft_wrap=True)
    if cluster.tls_files is not None:
        files = cluster.tls_files
        console.print("\nIn redis-py, and in pyredis_cluster.ClusterClient:\n")
        where = f'host="{created.shards[0].primary.host}", port={created.shards[0].primary.port}, ssl=True'
        named = {"ssl_ca_certs": files.cacert, "ssl_certfile": files.cert, "ssl_keyfile": files.key}
        given = "".join(f', {name}="{path}"' for name, path in named.items())
        console.print(f"  RedisCluster({where}{given})", style="bold", soft_wrap=True, highlight=False)


def _next_steps(cluster: LocalCluster, shards: Sequence[ShardLayout]) -> str:
    """Commands that work as they are printed, from this folder."""
    where = () if cluster.directory == DEFAULT_DIRECTORY.absolute() else ("--dir", cluster.directory)
    first = shards[0].primary
    lines = [own_command("call", *where, "set", "greeting", "hello"), own_command("open", *where)]
    if shutil.which("redis-cli"):
        host = () if first.host == "127.0.0.1" else ("-h", first.host)
        login = () if cluster.password is None else ("--askpass",)
        tls = () if cluster.tls_files is None else cluster.tls_files.arguments
        lines.append(" ".join(map(str, ("redis-cli", "-c", *host, "-p", first.port, *login, *tls))))
    lines.append(own_command("status", *where))
    if len(shards) > 1:
        to = shards[-1].primary.port
        lines.append(own_command("reshard", "--from", "all", "--to", to, "--slots", 100, "--yes", *where))
    return "\n".join(f"  {line}" for line in lines)
