"""The `create` command."""

import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from pathlib import Path

import click
from click.core import ParameterSource
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.config.kinds import ConfigError, quote_argument
from pyredis_cluster.node.config.table import SECRET_LINES, is_of_module
from rich.console import Console

from ..._util import interrupts
from ..._util.invocation import format_command
from ..._util.terminal import counted
from ...admin.catalog import set_entries
from ...admin.connections import Access, TlsFiles
from ...admin.durability import DURABILITIES, MIN_REPLICAS, SYNC_SETTINGS, Durability, durability_settings
from ...admin.plan import Address, ShardLayout, choose_replicas, lacks_spare_voter, plan_layout
from ...admin.sentinel import SERVICE_NAME, GroupStatus, read_group, wait_for_group
from ...admin.settings import read_settings
from ...admin.survival import describe_guarantee
from ...admin.topology import Member
from ...apply.create import CreateResult, create_cluster
from ...diagnostics.render import render_layout
from ...diagnostics.sentinel import render_group
from ...errors import LaunchError, OperatorError
from ...local import registry
from ...local.config_file import check_setting, module_directive, read_mode
from ...local.directory import DEFAULT_DIRECTORY, directory_arguments
from ...local.launcher import NODES_MAX, LaunchedCluster, prepare, require_no_cluster
from ...local.locate import local_clusters
from ...local.ports import BUS_PORT_OFFSET, GATEWAY_PORT_OFFSET, PortClaims, PortTaken, used_ports
from ...local.sentinel import REPLICAS, SENTINELS, select_settings
from ..foreground import attached, foreground_option
from ..options import FiniteRange, Operator, address_value, directory_option, local_access, login_options

CLUSTER_PORT, STANDALONE_PORT = 7000, 6379
_LOCAL_ONLY = ("nodes", "witnesses", "port", "gateway_port", "bind", "directory", "settings", "modules", "foreground")
_CLUSTER_ONLY = ("nodes", "witnesses", "gateway_port", "durability")


def setting_value(text: str) -> tuple[str, str]:
    """Parse a NAME=VALUE option into a redis.conf directive."""
    name, separator, value = text.partition("=")
    if not separator or not name:
        raise click.BadParameter(f"'{text}' is not of the form NAME=VALUE")
    return name, value


def _node_address_value(text: str) -> Address:
    if text.isdecimal() and int(text) <= NODES_MAX:
        raise click.BadParameter(f"to start {text} nodes, use `--nodes {text}`. For a port, write 127.0.0.1:{text}.")
    return address_value(text)


@click.command(short_help="Create a cluster of new local nodes, or of running nodes.")
@click.argument("addresses", nargs=-1, type=_node_address_value, metavar="[HOST:PORT]...")
@click.option(
    "--nodes", type=click.IntRange(1, NODES_MAX), default=6, show_default=True, help="Number of nodes to start."
)
@click.option(
    "--replicas", type=click.IntRange(0), show_default="1, or 0 for one or three nodes", help="Replicas per primary."
)
@click.option("--standalone", is_flag=True, help="Start one ordinary server without cluster mode instead.")
@click.option("--sentinel", is_flag=True, help="Start a standalone primary, two replicas and three Sentinels instead.")
@click.option(
    "--durability",
    type=click.Choice(DURABILITIES),
    show_default="sync, unless the nodes' settings differ",
    help="With async, as in Redis, a write waits for no replica and no disk, and a failure can lose it.",
)
@click.option(
    "--witnesses",
    type=click.IntRange(0, NODES_MAX),
    show_default="0, or 1 for a primary and a replica in sync mode",
    help="Extra voting nodes without data.",
)
@click.option(
    "--port",
    type=int,
    show_default=f"{CLUSTER_PORT}, or {STANDALONE_PORT} with --standalone",
    help="First port, or 0 to find free ports.",
)
@click.option(
    "--gateway-port",
    type=click.IntRange(1, 65_535),
    show_default="its port + 500",
    help="Port of the first node's gateway, for clients without cluster support.",
)
@click.option("--bind", default="127.0.0.1", show_default=True, help="Addresses to listen on.")
@directory_option
@click.option(
    "--set", "settings", metavar="NAME=VALUE", multiple=True, type=setting_value, help="Config directive for all nodes."
)
@click.option(
    "--module", "modules", metavar="FILE|IMPORT_PATH", multiple=True, help="Python module for all nodes to load."
)
@click.option("--wait", "wait_s", type=FiniteRange(0), help="Seconds to wait for the given nodes to respond.")
@foreground_option
@login_options
@click.pass_context
def create(
    ctx: click.Context,
    addresses: tuple[Address, ...],
    nodes: int,
    replicas: int | None,
    standalone: bool,
    sentinel: bool,
    durability: Durability | None,
    witnesses: int | None,
    port: int | None,
    gateway_port: int | None,
    bind: str,
    directory: Path | None,
    settings: tuple[tuple[str, str], ...],
    modules: tuple[str, ...],
    wait_s: float | None,
    foreground: bool,
    access: Access,
) -> None:
    """Create a cluster of new local nodes, or of the running nodes at HOST:PORT.

    With HOST:PORT, it is safe to run again: it finishes a partly created cluster and leaves a complete one unchanged.
    With --tls, new nodes accept only TLS, and a CA and certificates are generated for them. With --password, they
    require that password.
    """
    operator = ctx.ensure_object(Operator)
    given = {name for name in ctx.params if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    _check_combination(given, access, is_joining=bool(addresses))
    if addresses:
        with operator.console.status("joining") as display:
            created = create_cluster(addresses, replicas, access, display.update, wait_s or 0.0, durability)
        _report_joined(operator, created)
        return
    if port is None:
        port = STANDALONE_PORT if standalone else CLUSTER_PORT
    if standalone:
        nodes = 1
    elif sentinel:
        replicas = REPLICAS if replicas is None else replicas
        nodes = 1 + replicas
    replicas, sentinels = choose_replicas(replicas, nodes), SENTINELS if sentinel else 0
    defaults = {} if standalone or sentinel else _choose_defaults(durability, replicas, settings)
    directives = _list_directives(defaults, settings, access)
    directives += map(module_directive, modules)
    if witnesses is None:
        is_sync = read_mode(directives) == "sync" and not (standalone or sentinel)
        witnesses = int(is_sync and lacks_spare_voter(nodes, replicas))
    place = directory or DEFAULT_DIRECTORY
    _check_settings(select_settings([*settings], is_sentinel=False) if standalone or sentinel else settings, modules)
    require_no_cluster(place, [*_repeat_options(ctx, given - {"directory", "port", "gateway_port"})])
    # Validate the layout before starting anything.
    plan_layout([Address("127.0.0.1", number) for number in range(1, nodes + 1)], replicas)
    with PortClaims(bind, standalone=standalone or sentinel) as claims:
        ports = _claim_ports(claims, port, nodes + witnesses + sentinels, gateway_port)
        cluster = prepare(
            place,
            ports,
            bind,
            directives,
            operator.node_command,
            witnesses,
            standalone=standalone,
            sentinels=sentinels,
            tls=access.tls is not None,
            first_gateway_port=gateway_port,
        )
        report = _start_or_destroy(operator, cluster, access, nodes=nodes, replicas=replicas)
    with attached(cluster) if foreground else nullcontext():
        report()


def _check_combination(given: set[str], access: Access, *, is_joining: bool) -> None:
    """Raise UsageError if the given options contradict each other."""
    if "sentinel" in given and (is_joining or given.intersection(_CLUSTER_ONLY) or access.username != "default"):
        raise click.UsageError(
            "--sentinel cannot be combined with HOST:PORT, --nodes, --witnesses, --gateway-port, --durability or --user"
        )
    if "standalone" in given and (is_joining or given.intersection((*_CLUSTER_ONLY, "replicas", "sentinel"))):
        raise click.UsageError(
            "--standalone starts one server. It cannot be combined with HOST:PORT, --nodes, --replicas, --sentinel, "
            "--witnesses, --gateway-port or --durability"
        )
    if is_joining:
        if given.intersection(_LOCAL_ONLY):
            raise click.UsageError("options for new local nodes cannot be combined with HOST:PORT addresses")
    elif "wait_s" in given:
        raise click.UsageError("--wait requires the HOST:PORT addresses of running nodes")
    elif access.tls not in (None, TlsFiles()):
        raise click.UsageError("certificates are generated for new nodes: use --tls without other TLS options")


def _choose_defaults(
    durability: Durability | None, replicas: int, settings: Sequence[tuple[str, str]]
) -> dict[str, str]:
    defaults = durability_settings(durability or read_mode(settings), replicas)
    if durability is None and read_mode(settings) == "sync":
        del defaults["appendonly"]  # It is the nodes' default, unless `settings` choose their own persistence.
    return defaults


def _list_directives(
    defaults: Mapping[str, str], settings: Sequence[tuple[str, str]], access: Access
) -> list[tuple[str, str]]:
    given = dict(settings)
    kept = [(name, value) for name, value in defaults.items() if name not in given]
    return [*kept, *settings, *_password_directives(access, given)]


def _check_settings(settings: Sequence[tuple[str, str]], modules: Sequence[str]) -> None:
    """Reject an invalid --set here, because a node would blame a line of a file that the user has never seen."""
    for name, value in settings:
        check_setting(name, value)
    config = Config()
    try:
        config.apply_settings([each for each in settings if not is_of_module(each[0])])
        if of_modules := [each for each in settings if is_of_module(each[0])]:
            config.apply_settings([*map(module_directive, modules)])
            _check_module_settings(config, of_modules)
    except ConfigError as error:
        raise click.BadParameter(str(error), param_hint="--set") from None


def _check_module_settings(config: Config, settings: Sequence[tuple[str, str]]) -> None:
    # These imports are slow, and few clusters need them.
    from pyredis_cluster.node.modules.sources import ModuleError
    from pyredis_cluster.node.server.data_node import declare_module_directives

    with suppress(ModuleError):  # The node reports a broken module, with its traceback.
        declare_module_directives(config)
        config.apply_settings(settings)


def _repeat_options(ctx: click.Context, names: set[str]) -> Iterator[object]:
    """Yield these options again for a suggested command, with placeholders for secrets."""
    for option in ctx.command.params:
        if option.name not in names:
            continue
        for value in ctx.params[option.name] if option.multiple else [ctx.params[option.name]]:
            yield option.opts[0]
            if option.name == "settings":
                yield f"{value[0]}={'SECRET' if value[0].lower() in SECRET_LINES else value[1]}"
            elif value is not True:
                yield "PASSWORD" if option.name == "password" else value


def _start_or_destroy(
    operator: Operator, cluster: LaunchedCluster, access: Access, *, nodes: int, replicas: int
) -> Callable[[], None]:
    """Start a new cluster and return the function that reports it. A failure leaves no process and no file."""
    registry.register(cluster.directory)
    with ExitStack() as stack:
        try:
            stack.enter_context(cluster.lock())
            access = local_access(cluster, access)
            with operator.console.status(f"starting {counted(len(cluster.nodes), 'node')}"):
                if cluster.sentinel_addresses:
                    return partial(_report_group, operator, cluster, _start_group(cluster, access))
                if cluster.standalone:
                    cluster.start(cluster.nodes, access)
                    return partial(_report_standalone, operator, cluster)
                return partial(_report_local, operator, cluster, _start_cluster(cluster, access, nodes, replicas))
        except BaseException:
            with interrupts.ignored():
                cluster.destroy()
            raise


def _start_cluster(cluster: LaunchedCluster, access: Access, nodes: int, replicas: int) -> CreateResult:
    shards = plan_layout(cluster.addresses[:nodes], replicas)
    cluster.lay_out(shards)
    cluster.start(cluster.nodes, access)
    members = cluster.wait_until_ready(access)
    if members[0].is_sync:
        with members[0].connection as connection:
            set_entries(members[:1], read_settings(connection, SYNC_SETTINGS))
    return CreateResult(shards, members)


def _start_group(cluster: LaunchedCluster, access: Access) -> GroupStatus:
    cluster.start(cluster.nodes, access)
    wait_for_group(cluster.addresses, access)
    return read_group(cluster.addresses, access)


def _password_directives(access: Access, settings: dict[str, str]) -> list[tuple[str, str]]:
    """Return the directive that makes --password the password of new nodes, unless --set defines the login."""
    if access.username != "default":
        if settings.keys() & {"user", "aclfile"}:
            return []
        raise click.UsageError(f"new nodes have no user '{access.username}'. Omit --user, and add it with `acl apply`.")
    if not access.password or "requirepass" in settings:
        return []
    return [("requirepass", quote_argument(access.password))]


def _claim_ports(claims: PortClaims, first: int, count: int, gateway_port: int | None) -> range:
    ports = range(first, first + count)
    if first and gateway_port in used_ports(ports) - {first + GATEWAY_PORT_OFFSET}:
        raise click.UsageError(f"--gateway-port cannot be {gateway_port}, because the nodes use that port themselves")
    try:
        if first == 0:
            return claims.choose(count, gateway_port)
        claims.claim(ports, gateway_port)
    except PortTaken as error:
        owners = [cluster for cluster in local_clusters() if _is_listening(cluster, error.number)]
        owner_hint = f", by the cluster in {owners[0].directory}" if owners else ""
        remedy = (
            "Choose another --gateway-port" if error.number == gateway_port else "Use `--port 0` to find free ports"
        )
        raise LaunchError(f"{error}{owner_hint}. {remedy}.") from error
    return ports


def _is_listening(cluster: LaunchedCluster, number: int) -> bool:
    return any(
        number in (node.port, node.gateway_port, node.port + BUS_PORT_OFFSET) for node in cluster.nodes if node.alive
    )


def _report_joined(operator: Operator, created: CreateResult) -> None:
    if created.shards is None:
        count = counted(len(created.members), "node")
        operator.console.print(f"the cluster of {count} is already complete: nothing was changed")
        return
    operator.console.print(render_layout(created.shards))
    _warn_of_no_majority(operator, created, "Add a third node with `cluster-witness yes`.")
    _explain_guarantee(operator, created)


def _explain_guarantee(operator: Operator, created: CreateResult) -> None:
    show_guarantee(operator.console, created.members)
    if minimum := max((member.min_sync_replicas for member in created.members if member.is_sync), default=0):
        operator.console.print(
            f"{MIN_REPLICAS} is {minimum}: a shard with fewer replicas in sync rejects writes with NOREPLICAS.",
            highlight=False,
        )


def show_guarantee(console: Console, members: Sequence[Member]) -> None:
    """Print the promise of the default settings, or what these nodes can lose."""
    try:
        console.print(f"\n{describe_guarantee(members)}", highlight=False, soft_wrap=True)
    except OperatorError as error:  # The cluster works, even if this user may not run CONFIG GET.
        console.print(f"\ncannot tell what the nodes keep on disk: {error}", style="yellow")


def _warn_of_no_majority(operator: Operator, created: CreateResult, remedy: str) -> None:
    """Warn that a two-node cluster cannot fail over automatically."""
    if lacks_spare_voter(len(created.members), sum(len(shard.replicas) for shard in created.shards or ())):
        operator.console.print(
            f"\n{len(created.members)} nodes cannot fail over automatically: one survivor is not a majority. {remedy}",
            style="yellow",
        )


def _report_standalone(operator: Operator, cluster: LaunchedCluster) -> None:
    console, where = operator.console, directory_arguments(cluster.directory)
    console.print(f"Started a standalone server, with data and logs in {cluster.directory}.", soft_wrap=True)
    console.print(f"Clients can connect to {cluster.plain_url}\nTry next:\n", highlight=False)
    for command, *args in (("call", "set", "greeting", "hello"), ("open",), ("status",), ("dashboard",), ("stop",)):
        console.print(f"  {format_command(command, *where, *args)}", style="bold", soft_wrap=True)


def _report_group(operator: Operator, cluster: LaunchedCluster, status: GroupStatus) -> None:
    console, where = operator.console, directory_arguments(cluster.directory)
    console.print(render_group(status))
    sentinels = ", ".join(map(str, cluster.sentinel_addresses))
    console.print(f"\nClients can ask for '{SERVICE_NAME}' at {sentinels}.\nTry next:\n", highlight=False)
    for command, *args in (("call", "set", "greeting", "hello"), ("failover", cluster.nodes[0].port), ("status",)):
        console.print(f"  {format_command(command, *where, *args)}", style="bold", soft_wrap=True)


def _report_local(operator: Operator, cluster: LaunchedCluster, created: CreateResult) -> None:
    assert created.shards is not None, "new nodes always get a layout"
    console = operator.console
    console.print(render_layout(created.shards))
    _warn_of_no_majority(operator, created, "Create the cluster with `--witnesses 1` to get a voter without data.")
    _explain_guarantee(operator, created)
    shown = DEFAULT_DIRECTORY if cluster.directory == DEFAULT_DIRECTORY.absolute() else cluster.directory
    count = len(cluster.nodes)
    if witnesses := count - sum(1 + len(shard.replicas) for shard in created.shards):
        console.print(f"\nWitnesses, which vote but have no data: {witnesses}")
    console.print(f"\nStarted {counted(count, 'node')}, with data and logs in {shown}.")
    console.print(f"Clients without cluster support can connect to {cluster.plain_url}", highlight=False)
    console.print("Try next:\n")
    console.print(_next_steps(cluster, created.shards), style="bold", soft_wrap=True)
    if cluster.tls_files is not None:
        files = cluster.tls_files
        console.print("\nTo connect with redis-py (pyredis_cluster.ClusterClient takes the same arguments):\n")
        where = f'host="{created.shards[0].primary.host}", port={created.shards[0].primary.port}, ssl=True'
        named = {"ssl_ca_certs": files.cacert, "ssl_certfile": files.cert, "ssl_keyfile": files.key}
        named |= {} if cluster.password is None else {"password": "PASSWORD"}
        given = "".join(f', {name}="{path}"' for name, path in named.items())
        console.print(f"  RedisCluster({where}{given})", style="bold", soft_wrap=True, highlight=False)


def _next_steps(cluster: LaunchedCluster, shards: Sequence[ShardLayout]) -> str:
    """Return suggested commands that can be pasted into the current shell."""
    where = directory_arguments(cluster.directory)
    first = shards[0].primary
    lines = [format_command("call", *where, "set", "greeting", "hello"), format_command("open", *where)]
    if shutil.which("redis-cli"):
        host = () if first.host == "127.0.0.1" else ("-h", first.host)
        login = () if cluster.password is None else ("--askpass",)
        tls = () if cluster.tls_files is None else cluster.tls_files.arguments
        lines.append(" ".join(map(str, ("redis-cli", "-c", *host, "-p", first.port, *login, *tls))))
    lines += [format_command("status", *where), format_command("dashboard", *where)]
    if len(shards) > 1:
        to = shards[-1].primary.port
        lines.append(format_command("reshard", "--from", "all", "--to", to, "--slots", 100, "--yes", *where))
    return "\n".join(f"  {line}" for line in lines)
