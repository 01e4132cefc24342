"""The `import` and `diff` commands."""

import dataclasses
import os
import re
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import click
from pyredis_cluster.node.native.binding import bind
from rich.live import Live

from ..._util.invocation import format_command
from ..._util.terminal import counted
from ...admin.evictions import hold_eviction, require_no_evictions
from ...admin.losses import Risk
from ...backup.layout import Servers
from ...backup.records import DatabaseMap, Snapshot
from ...backup.restore import load_snapshots
from ...diagnostics.render import format_bytes
from ...errors import OperatorError
from ...importer.diff import Comparison
from ...importer.errors import PsyncForbidden
from ...importer.files import is_aof, open_files
from ...importer.indexes import IndexCopier
from ...importer.live import TRIAL_PAUSE_S, LiveImport, ShardStatus, abandon
from ...importer.scan import scan_snapshots
from ...importer.shard import Phase
from ...local.target import Target
from ..options import Endpoint, Operator, allow_options, endpoint_value, with_target
from .backup import loading_bar

STATUS_INTERVAL_S = 5.0
"""How often the progress is printed if the output is not a terminal."""
DIFFERENCES_SHOWN = 100


def source_value(text: str) -> Path | Endpoint:
    """Parse the path of an existing file or directory, or else a server's URL or address."""
    if "://" not in text and (Path(text).is_file() or (Path(text).is_dir() and not text.isdecimal())):
        return Path(text)
    if ":" not in text and not text.isdecimal():
        raise click.BadParameter("expected an existing path, HOST:PORT or a redis:// URL")
    endpoint = endpoint_value(text)
    if endpoint.database:
        raise click.BadParameter("all databases are used, so remove the database from the URL")
    return endpoint


def time_value(text: str) -> int:
    """Parse Unix time in seconds, or an ISO 8601 time, which is local unless it has an offset."""
    if match := re.fullmatch(r"(\d{1,11})(\.\d*)?", text):
        return int(match[1])
    try:
        return int(datetime.fromisoformat(text).astimezone(UTC).timestamp())
    except ValueError, OverflowError:
        raise click.BadParameter("expected a time such as 2026-05-17T09:30:00Z, or Unix time in seconds") from None


def _parse_databases(_context: click.Context, _parameter: click.Parameter, texts: Sequence[str]) -> DatabaseMap:
    matches = [re.fullmatch(r"(\d+):(\d+)", text) for text in texts]
    pairs = {int(match[1]): int(match[2]) for match in matches if match}
    if len(set(pairs.values())) != len(texts):
        raise click.BadParameter("expected FROM:TO, such as 0:1, with each database at most once on each side")
    return DatabaseMap(pairs)


def _source_options(function: Callable[..., None]) -> Callable[..., None]:
    password = click.option(
        "--source-password",
        envvar="PYREDIS_SOURCE_PASSWORD",
        help="Password for SOURCE, if its URL has none (or PYREDIS_SOURCE_PASSWORD).",
    )
    databases = click.option(
        "--map-db",
        "databases",
        multiple=True,
        callback=_parse_databases,
        metavar="FROM:TO",
        help="The source's database FROM is database TO in the cluster. Can be repeated.",
    )
    return password(databases(function))


def _servers_at(source: Endpoint, password: str | None) -> Servers:
    access = dataclasses.replace(source.access, password=source.access.password or password)
    return Servers([source.address], access)


@click.command("import", short_help="Copy a running Redis, an RDB file or AOFs into the cluster.")
@click.argument("sources", metavar="[SOURCE]...", type=source_value, nargs=-1)
@click.option("--follow", is_flag=True, help="Keep applying the source's writes until interrupted.")
@click.option("--cutover", is_flag=True, help="Catch up, pause the source's writes, and say when to switch.")
@click.option(
    "--pause",
    "pause_s",
    type=click.IntRange(TRIAL_PAUSE_S),
    default=600,
    show_default=True,
    metavar="SECONDS",
    help="How long the source stays paused after --cutover.",
)
@click.option(
    "--until",
    "until_s",
    type=time_value,
    metavar="TIME",
    help="Replay AOFs through this second, but stop before a FLUSHALL or FLUSHDB in it. ISO 8601 or Unix time.",
)
@click.option(
    "--module", "modules", multiple=True, help="A module's file or import path that the AOFs need. Repeatable."
)
@click.option("--replace", is_flag=True, help="Let an RDB file or AOF overwrite keys, libraries and indexes.")
@click.option("--abandon", "abandons", is_flag=True, help="End an unfinished import, and keep the keys that it wrote.")
@allow_options(Risk.DATA, Risk.EVICTION)
@_source_options
@with_target
def import_command(
    operator: Operator,
    target: Target,
    sources: Sequence[Path | Endpoint],
    follow: bool,
    cutover: bool,
    pause_s: int,
    until_s: int | None,
    modules: Sequence[str],
    replace: bool,
    abandons: bool,
    allowed: frozenset[Risk],
    source_password: str | None,
    databases: DatabaseMap,
) -> None:
    """Copy SOURCE into the cluster: a Redis or Valkey server or cluster, an RDB file, or AOFs.

    Name a server by its URL, and AOFs by one directory or file for each shard. SOURCE can also be a directory from
    `redis-cli --cluster backup`. To resume an interrupted import of a server, run the command again.
    """
    source = sources[0] if sources else None
    aofs = [each for each in sources if isinstance(each, Path) and is_aof(each)]
    if len(sources) > max(1, len(aofs)):
        raise click.UsageError("only AOFs can be imported together")
    if (until_s is not None or modules) and not aofs:
        raise click.UsageError("--until and --module need AOFs as SOURCE")
    if abandons == (source is not None):
        raise click.UsageError("give either SOURCE or --abandon")
    if (follow or cutover) and not isinstance(source, Endpoint):
        raise click.UsageError("--follow and --cutover need a server as SOURCE")
    if replace and not isinstance(source, Path):
        raise click.UsageError("--replace needs an RDB file or AOFs as SOURCE")
    bind()  # The C extension reads snapshots more than twice as fast.
    cluster = Servers(target.running_seeds(), target.access)
    if source is None:
        abandon(cluster)
        operator.console.print("The import has ended. The cluster may lack keys and writes of its source.")
    elif isinstance(source, Path):
        with ExitStack() as stack:
            paths = aofs or [source]
            snapshots = open_files(
                paths, databases, stack, click.echo, until_s=until_s, modules=modules, allowed=allowed
            )
            _load(operator, snapshots, cluster, replace=replace, allowed=allowed)
    else:
        with cluster.read() as layout:
            primaries = layout.primaries
        servers = _servers_at(source, source_password)
        try:
            _replicate(
                operator, target, servers, cluster, databases, follow or cutover, pause_s if cutover else None, allowed
            )
        except PsyncForbidden as error:
            if follow or cutover:
                raise OperatorError(
                    f"{error}. Without PSYNC, writes cannot be followed. Allow PSYNC and REPLCONF, or stop the "
                    "source's writers and import without --follow and --cutover."
                ) from error
            operator.console.print(
                f"{error}. Falling back to SCAN and DUMP. This is not a point-in-time copy: "
                "keys that are written meanwhile may be missing or out of date. Check the result with `diff`.",
                style="yellow",
                markup=False,
            )
            with ExitStack() as stack:
                _load(operator, scan_snapshots(servers, databases, stack), cluster, replace=False, allowed=allowed)
            with cluster.read() as layout:
                hold_eviction(layout.topology, layout.primaries, allows_eviction=Risk.EVICTION in allowed)
                IndexCopier(servers, cluster, databases, partial(operator.console.print, markup=False)).copy()
        if Risk.EVICTION not in allowed:
            require_no_evictions(primaries)


def _load(
    operator: Operator, snapshots: Sequence[Snapshot], cluster: Servers, *, replace: bool, allowed: frozenset[Risk]
) -> None:
    size_bytes = sum(snapshot.file.seek(0, os.SEEK_END) for snapshot in snapshots)
    with loading_bar(operator, size_bytes, "imported") as on_progress:
        warnings = load_snapshots(snapshots, cluster, replace=replace, on_progress=on_progress, allowed=allowed)
    for warning in warnings:
        operator.console.print(warning, style="yellow", markup=False)


def _replicate(
    operator: Operator,
    target: Target,
    source: Servers,
    cluster: Servers,
    databases: DatabaseMap,
    follows: bool,
    pause_s: int | None,
    allowed: frozenset[Risk],
) -> None:
    def report(text: str) -> None:
        operator.console.print(text, markup=False, soft_wrap=True)

    started = time.monotonic()
    with _status_display(operator) as on_status:
        importer = LiveImport(
            source,
            cluster,
            databases,
            follows=follows,
            pause_s=pause_s,
            report=report,
            on_status=on_status,
            allowed=allowed,
        )
        try:
            cutover = importer.run()
        finally:
            if importer.is_unfinished:
                report(
                    "The import is unfinished, so do not use the cluster yet: its keys do not expire. Run `import` "
                    f"again to resume, or `{format_command('import', '--abandon', *target.where)}` to end it."
                )
    if cutover is None:
        report(f"The import is complete after {time.monotonic() - started:.1f} s.")
    else:
        report(
            f"The cluster has every write, {cutover.took_s:.2f} s after the source was paused.\n"
            f"Switch your clients now. The source accepts writes again in {cutover.remaining_s:.0f} s."
        )


@contextmanager
def _status_display(operator: Operator) -> Iterator[Callable[[Sequence[ShardStatus]], None]]:
    printed_at = time.monotonic()

    def show(shards: Sequence[ShardStatus]) -> None:
        nonlocal printed_at
        text = "\n".join(map(_format_status, shards))
        if operator.console.is_terminal:
            live.update(text, refresh=True)
        elif time.monotonic() - printed_at >= STATUS_INTERVAL_S:
            printed_at = time.monotonic()
            operator.console.print(text)

    with Live(console=operator.console, auto_refresh=False, transient=True) as live:
        yield show


def _format_status(shard: ShardStatus) -> str:
    text = f"{shard.name}: {shard.phase}"
    if shard.phase is Phase.COPYING:
        return f"{text}, {shard.keys_copied:,} of {counted(shard.keys_total, 'key')}"
    return text if shard.lag_bytes is None else f"{text}, {format_bytes(shard.lag_bytes)} behind"


@click.command(short_help="Compare the keys with a running Redis or an RDB file.")
@click.argument("source", type=source_value)
@_source_options
@with_target
def diff(
    operator: Operator, target: Target, source: Path | Endpoint, source_password: str | None, databases: DatabaseMap
) -> None:
    """Compare the type, value and TTL of every key in SOURCE and in the cluster. Exits with 1 if any differ.

    SOURCE is a file or directory that `import` takes, or the URL of a Redis or Valkey server or cluster.
    """
    count = 0
    with ExitStack() as stack:
        comparison = Comparison(stack.enter_context(Servers(target.running_seeds(), target.access).read()))
        if isinstance(source, Path):
            differences = comparison.with_snapshots(open_files([source], databases, stack, click.echo))
        else:
            layout = stack.enter_context(_servers_at(source, source_password).read())
            differences = comparison.with_servers(layout, databases)
        for count, found in enumerate(differences, 1):
            if count <= DIFFERENCES_SHOWN:
                place = "library" if found.database is None else f"db {found.database}: key"
                operator.console.print(f"{place} {repr(found.name)[1:]} {found.problem}", markup=False, soft_wrap=True)
    shown = f" (the first {DIFFERENCES_SHOWN} are shown)" if count > DIFFERENCES_SHOWN else ""
    operator.console.print(
        f"{counted(comparison.keys_compared, 'key')} compared, {counted(count, 'difference')}{shown}"
    )
    if count:
        sys.exit(1)
